"""Compares a provider's request log with the payments on its account.

A call is one hold, whose ID the hub sends as the request ID. It belongs to the period in which its
hold was created, so that both sides agree on calls at the period's boundaries. A log line of the
period is judged even if its hold belongs to another one, because the hub chooses the ID. A line
without a time takes that of its hold.

A hub pays for a stopped stream only as far as its customer received it, which no provider can see,
and for its prompt only as far as the server has confirmed it. Such a payment is therefore compared
with a lower bound.
"""

from collections import Counter, defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Final

from tallystick.prices.meters import BY_LABEL, SAME_AS, Group, Meter
from tallystick.prices.usage import Usage
from tallystick.reading.whole_calls import whole_calls
from tallystick.statements.reconciliation.evidence import Context, Evidence, Hold, PriceLine
from tallystick.statements.reconciliation.period_log import PeriodLog
from tallystick.statements.reconciliation.request_log import Request, tokens
from tallystick_ledger import pricing
from tallystick_ledger.ids import NameId
from tallystick_ledger.records import Capture

_PLAIN: Final = {Group.INPUT_TOKENS: Meter.INPUT, Group.OUTPUT_TOKENS: Meter.OUTPUT}
_MAX_CLOCK_SKEW_NS: Final = 300 * 10**9  # between the log and the ledger
_MAX_PENDING_NS: Final = 3_600 * 10**9  # a hub captures within seconds of a response
_MAX_COUNTING_REQUESTS: Final = 8  # of one hold, to tokenize its prompt and its output
_MAX_UNDELIVERED_EVENTS: Final = 512  # what a fast server sends while a hub waits for its usage
_STOPS_PER_LATE_STOP: Final = 20  # a late stop needs a stream that ends within one round trip
_REUSED: Final = "logged long after its hold was paid: a reused ID, or the wrong --zone"
_HUB_COUNT: Final = "the hub charged its own count: it recounted the call, or the call was cut off"
_OPEN_CLAIM: Final = "the payer still owes the call's claim"
NO_COUNTS: Final = "the log has no token counts"
_ENDINGS: Final = {
    "released": "hold released without payment: the call failed at the hub, or the hub kept it",
    "expired": "hold expired without payment",
    "captured": "hold captured without payment",
}


class Status(StrEnum):
    """The result of comparing one call, most serious first."""

    UNPAID = "unpaid"
    UNDERPAID = "underpaid"
    UNPRICED = "unpriced"  # the hold has no prices for the logged tokens
    OVERPAID = "overpaid"
    MISCOUNTED = "miscounted"  # different counts at the same price
    NOT_CHECKED = "not_checked"
    NOT_IN_LOG = "not_in_log"
    PENDING = "pending"
    STOPPED = "stopped"  # paid at least its lower bound
    REFUNDED = "refunded"
    MATCHED = "matched"
    NOT_OWED = "not_owed"


FAULTS: Final = (Status.UNPAID, Status.UNDERPAID, Status.UNPRICED)


@dataclass(slots=True)
class Call:
    """One call according to the log and the ledger, with amounts in minor units.

    `expected` is the price of `logged`. It and the usages are None where unknown. `doubt` says what
    the log leaves unchecked. `is_of_period` is false if another period counts the payment.
    `minimum` is the lowest price of a hold's only call, supposing that the call was stopped.
    `late_minimum` is the same if the hub then read on to the usage, or None if it had no reason to.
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
    doubt: str = ""
    is_of_period: bool = True
    minimum: int | None = None
    late_minimum: int | None = None
    open_claim: int = 0
    waived: int = 0

    @property
    def settled(self) -> int:
        """What was paid or waived. A waiver counts like a payment that was refunded."""
        return self.paid + self.waived

    @property
    def owed(self) -> list[Request]:
        return [request for request in self.requests if request.is_owed]

    @property
    def is_interrupted(self) -> bool:
        return self.minimum is not None and self.owed[0].is_interrupted

    @property
    def covers_minimum(self) -> bool:
        return self.minimum is not None and self.settled >= self.minimum

    @property
    def is_estimate(self) -> bool:
        return self.capture is not None and self.capture.source.is_estimate

    @property
    def shortfall(self) -> int | None:
        """What is missing from the payment. Negative if the call still costs too much.

        Refunds can offset an overpayment, but never cause a shortfall. It is None if the price is
        unknown. An interrupted call with a `doubt` is compared only with its `minimum`, and has
        None if it has paid that.
        """
        if self.is_interrupted and self.doubt:
            return max(0, (self.minimum or 0) - self.settled) or None
        if self.expected is None:
            return None
        if self.expected > self.settled:
            return self.expected - self.settled
        return min(0, self.expected - (self.paid - self.refunded + self.open_claim))


def reconcile_calls(evidence: Evidence, log: PeriodLog) -> list[Call]:
    """Compares the calls and log lines of the log's period, in `Status` order."""
    context, paid, period = evidence.context, _paid_calls(evidence), log.period
    by_hold: dict[bytes, list[Request]] = defaultdict(list)
    calls = []
    holds = context.holds.keys() | paid.keys()
    for request in log.lines(holds):
        if request.hold in holds:
            by_hold[request.hold].append(request)
        else:
            calls.append(_unmatched_call(request, context))
    for hold_id in dict.fromkeys((*by_hold, *paid)):
        call, paid_ns = paid.get(hold_id) or (Call(hold_id), 0)
        hold = context.holds.get(hold_id) or Hold(paid_ns, state="captured")
        call.is_of_period = hold.created_ns in period
        if call.is_of_period or any(_time_ns(each, hold) in period for each in by_hold[hold_id]):
            call.requests = _with_owed_probes(by_hold[hold_id], call, hold, context)
            if hold.state == "open":
                calls += _judge_open_hold(call, hold, context)
            else:
                calls += _judge_ended_hold(call, hold, context, paid_ns, period)
    _accept_late_stops(calls)
    order = list(Status)
    return sorted(calls, key=lambda call: order.index(call.status))


def _time_ns(request: Request, hold: Hold) -> int:
    return hold.created_ns if request.time_ns is None else request.time_ns


def _is_overdue(request: Request, hold: Hold, read_at_ns: int) -> bool:
    return _time_ns(request, hold) < read_at_ns - _MAX_PENDING_NS


def _judge(call: Call, hold: Hold, context: Context) -> Call:
    _count_and_price(call, hold, context)
    call.status, call.reason = _classify_call(call, hold, context.read_at_ns)
    if call.reason == _OPEN_CLAIM and not context.has_claims:
        call.reason = "this evidence cannot show whether the claim was paid: save it again"
    return call


def _judge_open_hold(call: Call, hold: Hold, context: Context) -> list[Call]:
    """Judges overdue lines apart from recent lines, which must not keep them pending."""
    overdue = [each for each in call.requests if _is_overdue(each, hold, context.read_at_ns)]
    recent = [each for each in call.requests if not _is_overdue(each, hold, context.read_at_ns)]
    parts = [replace(call, requests=overdue), Call(call.hold, recent)]
    if not all(part.owed for part in parts):
        parts = [call]
    return [_judge(part, hold, context) for part in parts if part.owed or part.is_of_period]


def _judge_ended_hold(
    call: Call, hold: Hold, context: Context, paid_ns: int, period: range
) -> list[Call]:
    """Judges a call, and returns it unless a payment of another period surely covers its lines.

    `paid_ns` is the time of the last capture, or 0. A log line that is much later may have reused
    the hold's ID. The call is then not checked, or is unpaid if another period counts the payment.
    """
    if _judge(call, hold, context).status in FAULTS:
        return [call]
    times = [_time_ns(request, hold) for request in call.owed]
    if paid_ns and any(each in period and each > paid_ns + _MAX_CLOCK_SKEW_NS for each in times):
        if call.is_of_period:
            return [replace(call, status=Status.NOT_CHECKED, reason=_REUSED)]
        return [
            replace(call, status=Status.UNPAID, reason=_REUSED, paid=0, waived=0, captured=None)
        ]
    return [call] if call.is_of_period or call.status is Status.NOT_CHECKED else []


def _accept_late_stops(calls: Sequence[Call]) -> None:
    """Accepts estimates for stopped calls that the server completed.

    A hub that has read on to the usage pays at least for the uncached prompt. It pays less only if
    a stream ends just as it disconnects, so only a few such streams are believed.
    """
    late, raced = list[Call](), list[Call]()
    for call in calls:
        if call.status is Status.UNDERPAID and call.is_estimate and call.late_minimum is not None:
            if call.settled >= call.late_minimum:
                late.append(call)
            elif call.owed[0].min_output_tokens is not None and call.covers_minimum:
                raced.append(call)
    stops = len(late) + sum(call.status is Status.STOPPED for call in calls)
    if len(raced) <= (stops + _STOPS_PER_LATE_STOP - 1) // _STOPS_PER_LATE_STOP:
        late += raced
    for call in late:
        call.status, call.reason = Status.STOPPED, "the server completed the call after its stop"


def _with_owed_probes(
    requests: Sequence[Request], call: Call, hold: Hold, context: Context
) -> list[Request]:
    """Marks as owed the probes that a hub had no need for. It needs one, with the call's own
    prompt, and only for a model that generates.
    """
    if not any(request.is_probe for request in requests):
        return [*requests]
    meters = _meters(call, _price_lines(hold, hold.model, context), context)
    usages = [each.usage for each in requests if each.is_owed] + [_captured_usage(call, meters)]
    prompt = max((tokens(each, Group.INPUT_TOKENS) for each in usages if each), default=0)
    probes_left = int(any(meter.group is Group.OUTPUT_TOKENS for meter in meters))
    counting_left, marked = _MAX_COUNTING_REQUESTS, []
    for each in requests:
        is_free = True
        if each.is_probe and (each.usage or each.events):
            is_free = probes_left > 0 and max(1, _prompt_tokens(each)) <= prompt
            probes_left -= is_free
        elif each.is_probe:
            is_free, counting_left = counting_left > 0, counting_left - 1
        marked.append(each if is_free else replace(each, is_probe=False, is_owed=True))
    return marked


def _paid_calls(evidence: Evidence) -> dict[bytes, tuple[Call, int]]:
    """Returns each captured hold's payment and refunds, with the time of its last capture."""
    calls: dict[bytes, tuple[Call, int]] = {}
    for hold, whole in whole_calls(evidence.payments, evidence.context.account).items():
        if isinstance(record := whole.charge.record, Capture):
            call = Call(hold, capture=record, sequence=whole.charge.sequence)
            call.paid, call.refunded = whole.paid, whole.refunded
            call.open_claim, call.waived = whole.owed, whole.waived
            calls[hold] = call, whole.charge.timestamp_ns
    return calls


def _unmatched_call(request: Request, context: Context) -> Call:
    call = Call(b"", [request], Status.UNPAID, "no hold has this ID", logged=request.usage)
    if not (request.is_owed or (request.is_probe and (request.usage or request.events))):
        return replace(call, status=Status.NOT_OWED, reason="")
    if not (request.usage or request.events):  # perhaps a health check
        return replace(call, status=Status.NOT_CHECKED, reason=f"{call.reason}; {NO_COUNTS}")
    if (request.time_ns or 0) > context.read_at_ns:
        return replace(call, status=Status.PENDING, reason="logged after the ledger was read")
    return call


def _price_lines(hold: Hold, model: NameId, context: Context) -> list[PriceLine]:
    prices = context.prices.get(hold.card)
    return [line for line in prices.lines if line.model == model] if prices else []


def _meters(call: Call, lines: Sequence[PriceLine], context: Context) -> dict[Meter, NameId]:
    """Returns the IDs of the meters that are priced or captured."""
    served = call.capture.usage if call.capture else None
    ids = [line.meter for line in lines] + [meter for meter, _ in (served.lines if served else ())]
    return {BY_LABEL[text]: each for each in ids if (text := context.names.get(each)) in BY_LABEL}


def _captured_usage(call: Call, meters: dict[Meter, NameId]) -> Usage | None:
    if call.capture is None or call.capture.usage is None:
        return None
    counts = dict(call.capture.usage.lines)
    return Usage({meter: counts.get(each, 0) for meter, each in meters.items()})


def _served_model(call: Call, hold: Hold, context: Context) -> NameId:
    """Returns the hold's model, unless the log names another one on the same rate card."""
    prices = context.prices.get(hold.card)
    others = {each.model for each in call.requests} - {"", context.names.get(hold.model)}
    lines = prices.lines if prices and others else ()
    return next((x.model for x in lines if context.names.get(x.model) in others), hold.model)


def _count_and_price(call: Call, hold: Hold, context: Context) -> None:
    """Sets a call's captured usage, and the usage and price of its lines that have counts."""
    model = _served_model(call, hold, context)
    lines = _price_lines(hold, model, context)
    meters = _meters(call, lines, context)
    call.captured = _captured_usage(call, meters)
    owed = call.owed
    if len(owed) == 1:
        _set_lower_bounds(call, hold, context, set(meters))
    counted = [request for request in owed if request.usage is not None]
    call.doubt = NO_COUNTS if len(counted) < len(owed) else ""
    if call.is_interrupted and lines and not any(line.price for line in lines):
        call.expected, call.doubt = 0, ""  # a free model needs no counts
        return
    if not counted:
        return
    known = set(meters) if lines else {*meters, *_PLAIN.values()}
    call.logged = _billable_usage(counted, call.captured or Usage({}), known)
    is_stated = any(Group.INPUT_TOKENS in request.detailed for request in counted)
    if call.logged[Meter.CACHE_READ] and not is_stated:
        call.doubt = call.doubt or "the log does not state cached tokens"
    if Meter.OUTPUT in meters and not all(request.has_output_count for request in counted):
        call.doubt = call.doubt or "the log does not state output tokens"
    if call.capture and call.logged == call.captured and model == hold.model:
        call.expected = call.capture.amount
    else:
        call.expected = _price(call.logged, call, hold, context)


def _price(usage: Usage, call: Call, hold: Hold, context: Context) -> int | None:
    """Returns the price of a usage under a call's hold, or None if the hold has none."""
    model = _served_model(call, hold, context)
    if not (lines := _price_lines(hold, model, context)):
        return None
    meters = _meters(call, lines, context)
    place = (call.capture.usage if call.capture else None) or hold
    circumstances = pricing.Served(model, place.tier, place.region, hold.created_ns)
    quantities = {meters[meter]: count for meter, count in usage}
    length_meters = context.prices[hold.card].length_meters
    try:
        return pricing.price(lines, length_meters, quantities, circumstances)
    except pricing.UnpricedError:
        return None


def _prompt_tokens(request: Request) -> int:
    return tokens(request.usage or Usage({}), Group.INPUT_TOKENS)


def _set_lower_bounds(call: Call, hold: Hold, context: Context, priced: set[Meter]) -> None:
    """Sets the least that an honest hub pays for a hold's only call if that was stopped.

    The prompt and the output do not add up, because a hub that reads on gets as much unpaid output
    as the prompt is worth. Only `min_output_tokens` shows that it has received the server's counts.
    """
    (request,) = call.owed

    def price(meter: Meter, count: int) -> int | None:
        line = replace(request, usage=Usage({meter: count}))
        return _price(_billable_usage([line], Usage({}), priced), call, hold, context)

    prompt, output = _prompt_tokens(request), request.min_output_tokens
    if output is None:
        counted = tokens(request.usage or Usage({}), Group.OUTPUT_TOKENS) * request.is_interrupted
        output = max(0, (request.events or counted) - _MAX_UNDELIVERED_EVENTS) // 2
    least = price(Meter.OUTPUT, output) if output else 0
    cached, uncached = price(Meter.CACHE_READ, prompt), price(Meter.INPUT, prompt)
    if least is None or cached is None or uncached is None:
        return
    is_confirmed = request.is_interrupted and request.min_output_tokens
    call.minimum = max(least, min(cached, uncached)) if is_confirmed else least
    # Without a stream, a customer that has left gets no output, and pays for none.
    is_stream = request.events or request.min_output_tokens is not None
    has_paid_output = tokens(call.captured or Usage({}), Group.OUTPUT_TOKENS)
    if not request.is_interrupted and (is_stream or (cached < uncached and not has_paid_output)):
        call.late_minimum = max(least, uncached)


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


def _classify_call(call: Call, hold: Hold, read_at_ns: int) -> tuple[Status, str]:
    owed = len(call.owed)
    if hold.state == "open" and (owed or call.paid):
        return _classify_open(call, hold, read_at_ns)
    if not call.settled:
        return _classify_unpaid(call, hold)
    if not owed:
        has_failed = not all(request.is_probe for request in call.requests)
        is_returned = call.refunded == call.paid and not call.open_claim
        failure = (
            Status.REFUNDED if is_returned else Status.OVERPAID,
            "the request failed without output",
        )
        return failure if has_failed else (Status.NOT_IN_LOG, "")
    status, reason = _classify_payment(call)
    if call.is_interrupted and (call.doubt or status is Status.UNDERPAID):
        status = Status.STOPPED if call.covers_minimum else Status.UNDERPAID
        reason = "" if call.covers_minimum else "stopped, and paid less than its lower bound"
    elif call.doubt and status not in FAULTS:
        return Status.NOT_CHECKED, call.doubt
    if owed > 1 and status in {Status.UNDERPAID, Status.OVERPAID, Status.MISCOUNTED}:
        reason = f"{owed} log lines have this ID"
    return status, reason


def _classify_unpaid(call: Call, hold: Hold) -> tuple[Status, str]:
    if not call.owed or (call.expected == 0 and not call.doubt):
        return Status.NOT_OWED, ""
    if call.is_interrupted and call.covers_minimum and not call.open_claim:
        return Status.STOPPED, ""
    return Status.UNPAID, _OPEN_CLAIM if call.open_claim else _ENDINGS[hold.state]


def _classify_open(call: Call, hold: Hold, read_at_ns: int) -> tuple[Status, str]:
    """An open hold covers only its amount, and only while its capture can be expected."""
    if call.expected is None and call.logged is not None:
        return Status.UNPRICED, "the hold is open, and has no prices for these tokens"
    if hold.maximum is not None and (call.expected or 0) > hold.maximum:
        return Status.UNDERPAID, "the hold is open, but smaller than the price"
    is_due = not call.paid or (call.shortfall or 0) > 0
    if is_due and any(_is_overdue(each, hold, read_at_ns) for each in call.owed):
        return Status.UNPAID, "the hold is still open more than an hour after the call"
    if call.doubt and not call.is_interrupted:
        return Status.NOT_CHECKED, call.doubt
    return Status.PENDING, "the hold is open"


def _classify_payment(call: Call) -> tuple[Status, str]:
    logged, captured, shortfall = call.logged, call.captured, call.shortfall
    if logged is None:
        return Status.NOT_CHECKED, NO_COUNTS
    if shortfall is None:
        return Status.UNPRICED, "the hold has no prices for these tokens"
    # More than the expected price was charged, and refunds or a waiver have returned the excess.
    if shortfall == 0 and call.settled + call.open_claim != call.expected:
        return Status.REFUNDED, "an overcharge was corrected"
    if call.open_claim:
        reason = _OPEN_CLAIM
    elif logged != captured:
        reason = _HUB_COUNT if call.is_estimate else ""
    elif call.capture and call.capture.amount != call.expected:
        reason = "charged at the prices of another model"
    elif shortfall:
        reason = "capped at the hold's maximum"
    else:
        return Status.REFUNDED if call.refunded or call.waived else Status.MATCHED, ""
    if shortfall == 0:
        return Status.MISCOUNTED, reason
    return Status.UNDERPAID if shortfall > 0 else Status.OVERPAID, reason
