"""Compares a provider's request log with the payments on its account.

A call is one hold, whose ID the hub sends as the request ID. It belongs to the period in which its
hold was created, so that both sides agree on calls at the period's boundaries.
"""

from collections import Counter, defaultdict
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import Final

from tallystick.prices.meters import BY_LABEL, SAME_AS, Group, Meter
from tallystick.prices.usage import Usage
from tallystick.statements._charges import moved_amounts
from tallystick.statements._evidence import Context, Evidence, Hold
from tallystick.statements._request_log import Request, tokens
from tallystick.statements.commission import Totals, cited_by
from tallystick_ledger import pricing
from tallystick_ledger.ids import CardId
from tallystick_ledger.records import Capture, Kind
from tallystick_ledger.results import Cause

_PLAIN: Final = {Group.INPUT_TOKENS: Meter.INPUT, Group.OUTPUT_TOKENS: Meter.OUTPUT}


class Status(StrEnum):
    """The result of comparing one call, most serious first."""

    UNPAID = "unpaid"
    UNDERPAID = "underpaid"
    OVERPAID = "overpaid"
    MISCOUNTED = "miscounted"  # different counts at the same price
    NOT_IN_LOG = "not_in_log"
    PENDING = "pending"
    REFUNDED = "refunded"
    MATCHED = "matched"
    NOT_OWED = "not_owed"


@dataclass(slots=True)
class Call:
    """One call according to the log and the ledger, with amounts in minor units.

    `expected` is the price of `logged`. It and the usages are None where unknown.
    """

    hold: bytes
    requests: Sequence[Request] = ()
    status: Status = Status.MATCHED
    reason: str = ""
    capture: Capture | None = None
    sequence: int | None = None
    paid: int = 0
    refunded: int = 0
    logged: Usage | None = None
    captured: Usage | None = None
    expected: int | None = None

    @property
    def is_estimate(self) -> bool:
        return self.capture is not None and self.capture.source.is_estimate

    @property
    def shortfall(self) -> int | None:
        """What is missing from the payment. Negative if too much was paid."""
        return None if self.expected is None else self.expected - self.paid


@dataclass(slots=True)
class Commission:
    """The hub's commission since the account was opened, in minor units.

    Attributes:
        rate: The latest rate in millionths, or None if the account has no fee card.
        accrued: The commission on all captures, less refunds.
        collected: What the hub has charged.
        overcollections: For each charge that took `collected` above the highest `accrued` until
            then, its sequence number and the excess.
    """

    rate: int | None = None
    accrued: int = 0
    collected: int = 0
    overcollections: list[tuple[int, int]] = field(default_factory=list)


def compute_commission(evidence: Evidence, until_ns: int) -> Commission:
    """Replays the commission. Each fee card has its own running total, of the payments from its
    mandate until the next card's. The first card also covers earlier payments.
    """
    context, result, highest = evidence.context, Commission(), 0
    if not context.fees:
        return result
    rates = {fee.card: fee.rate for fee in context.fees}
    totals = dict.fromkeys(rates, Totals())
    captures = {entry.sequence for entry in evidence.payments if entry.kind is Kind.CAPTURE}

    def card_at(at_ns: int) -> CardId:
        begun = (fee for fee in reversed(context.fees) if fee.since_ns <= at_ns)
        return next(begun, context.fees[0]).card

    for entry in evidence.payments:
        if entry.timestamp_ns >= until_ns:
            break
        charged = (each.card for each in entry.effects if each.cause is Cause.METER)
        card = next((each for each in charged if each in rates), card_at(entry.timestamp_ns))
        cites_capture = cited_by(entry) in captures
        totals[card] = totals[card].after(entry, context.account, card, cites_capture=cites_capture)
        collected = sum(each.collected for each in totals.values())
        result.accrued = collected + sum(totals[each].due(rate) for each, rate in rates.items())
        highest = max(highest, result.accrued)
        if collected > max(highest, result.collected):
            result.overcollections.append((entry.sequence, collected - highest))
        result.collected = collected
    result.rate = rates[card_at(until_ns)]
    return result


def reconcile_calls(evidence: Evidence, log: Sequence[Request], period: range) -> list[Call]:
    """Compares each call that began in a period of Unix nanoseconds, in the order of `Status`."""
    context, paid = evidence.context, _paid_calls(evidence)
    by_hold: dict[bytes, list[Request]] = defaultdict(list)
    calls = []
    for request in log:
        if request.hold in context.holds or request.hold in paid:
            by_hold[request.hold].append(request)
        elif request.time_ns is None or request.time_ns in period:
            calls.append(_unmatched_call(request, context))
    for hold_id in dict.fromkeys((*by_hold, *paid)):
        call, created_ns = paid.get(hold_id) or (Call(hold_id), 0)
        hold = context.holds.get(hold_id) or Hold(created_ns, state="captured")
        if hold.created_ns in period:
            call.requests = by_hold[hold_id]
            _count_and_price(call, hold, context)
            call.status, call.reason = _classify_call(call, hold)
            calls.append(call)
    order = list(Status)
    return sorted(calls, key=lambda call: order.index(call.status))


def _paid_calls(evidence: Evidence) -> dict[bytes, tuple[Call, int]]:
    """Returns each captured hold's payment and refunds, with the time of its first capture."""
    account = evidence.context.account
    calls: dict[bytes, tuple[Call, int]] = {}
    by_sequence: dict[int, Call] = {}
    for entry in evidence.payments:
        if isinstance(record := entry.record, Capture):
            # A repeated capture has no effects, and the ledger does not check its usage.
            if amount := moved_amounts(entry, account).earned:
                call, _ = calls.setdefault(record.hold, (Call(record.hold), entry.timestamp_ns))
                call.capture, call.sequence, call.paid = record, entry.sequence, call.paid + amount
                by_sequence[entry.sequence] = call
        elif (cited := cited_by(entry)) in by_sequence:
            by_sequence[cited].refunded += moved_amounts(entry, account).refunded
    return calls


def _unmatched_call(request: Request, context: Context) -> Call:
    call = Call(b"", [request], Status.UNPAID, "no hold has this ID", logged=request.usage)
    if not request.usage or not (request.is_owed or request.is_probe):
        return replace(call, status=Status.NOT_OWED, reason="")  # such as a health check
    if (request.time_ns or 0) > context.read_at_ns:
        return replace(call, status=Status.PENDING, reason="logged after the ledger was read")
    return call


def _count_and_price(call: Call, hold: Hold, context: Context) -> None:
    """Sets a call's captured usage, and its logged usage and price in the hold's meters."""
    served = call.capture.usage if call.capture else None
    prices = context.prices.get(hold.card)
    lines = [line for line in prices.lines if line.model == hold.model] if prices else []
    ids = [line.meter for line in lines] + [meter for meter, _ in (served.lines if served else ())]
    meters = {BY_LABEL[text]: each for each in ids if (text := context.names.get(each)) in BY_LABEL}
    if served is not None:
        counts = dict(served.lines)
        call.captured = Usage({meter: counts.get(each, 0) for meter, each in meters.items()})
    owed = [request for request in call.requests if request.is_owed]
    if not owed or any(request.usage is None for request in owed):
        return
    known = set(meters) if lines else {*meters, *_PLAIN.values()}
    call.logged = _billable_usage(owed, call.captured or Usage({}), known)
    if call.capture and call.logged == call.captured:
        call.expected = call.capture.amount
    elif prices and lines:
        place = served or hold
        circumstances = pricing.Served(hold.model, place.tier, place.region, hold.created_ns)
        quantities = {meters[meter]: count for meter, count in call.logged}
        with suppress(pricing.UnpricedError):
            call.expected = pricing.price(lines, prices.length_meters, quantities, circumstances)


def _billable_usage(requests: Sequence[Request], captured: Usage, priced: set[Meter]) -> Usage:
    """Sums the requests' usage, moving the count of each unpriced meter to its parent.

    Where the log does not state cached or reasoning tokens, the capture's are accepted.
    """
    counts = Counter({Meter.REQUEST: len(requests)} if Meter.REQUEST in priced else {})
    for request in requests:
        for logged, count in request.usage or ():
            meter = logged
            while meter not in priced and meter in SAME_AS:
                meter = SAME_AS[meter][0]
            if meter in priced:
                counts[meter] += count
    for meter, count in captured:
        plain = _PLAIN.get(meter.group)
        if plain and not counts[meter] and not any(meter.group in r.detailed for r in requests):
            moved = min(count, counts[plain])
            counts[plain] -= moved
            counts[meter] += moved
    return Usage(counts)


def _classify_call(call: Call, hold: Hold) -> tuple[Status, str]:
    owed = sum(request.is_owed for request in call.requests)
    if hold.state == "open" and (owed or call.paid):
        return Status.PENDING, "the hold is open"
    if not call.paid:
        if not owed or call.expected == 0:
            return Status.NOT_OWED, ""
        return Status.UNPAID, f"hold {hold.state} without payment"
    if not owed:
        if all(request.is_probe for request in call.requests):
            return Status.NOT_IN_LOG, ""
        return Status.OVERPAID, "the request failed without output"
    return _classify_payment(call, owed)


def _classify_payment(call: Call, line_count: int) -> tuple[Status, str]:
    if call.logged is not None and call.captured is not None and call.logged != call.captured:
        reason = f"{line_count} log lines have this ID" if line_count > 1 else ""
        return _classify_difference(call.shortfall, call.logged, call.captured), reason
    if call.shortfall:
        return Status.UNDERPAID, "capped at the hold's maximum"
    return Status.REFUNDED if call.refunded else Status.MATCHED, ""


def _classify_difference(shortfall: int | None, logged: Usage, captured: Usage) -> Status:
    if shortfall is None:
        is_short = any(tokens(logged, group) > tokens(captured, group) for group in Group)
        return Status.UNDERPAID if is_short else Status.MISCOUNTED
    if shortfall == 0:
        return Status.MISCOUNTED
    return Status.UNDERPAID if shortfall > 0 else Status.OVERPAID
