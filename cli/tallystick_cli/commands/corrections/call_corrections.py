"""Lowers the cost of a whole call, for `refund --call` and `reprice --call`.

A correction waives the open claim and refunds the newest payments first, in one atomic envelope
unless the call has very many payments. It sends REFUND records, because a REPRICE knows only one
capture and its time. Each refund has an idempotency key that follows from the request and from what
is already done, so that a repeated, resumed or concurrent run cannot refund twice.
"""

from collections.abc import Iterator
from dataclasses import dataclass, replace
from itertools import chain, count, islice, takewhile
from typing import Final

from tallystick import limits
from tallystick.building.references import reference_number
from tallystick.errors import AccountRefused, InvalidArgument, TallystickError
from tallystick.reading.whole_calls import Correction, WholeCall, call_id, spread_refund
from tallystick.resources._call_search import FoundCall
from tallystick.results import Receipt
from tallystick_cli.commands.corrections.cited_call import check_payer, find_call
from tallystick_cli.support.session import Session
from tallystick_ledger.ids import AccountId, ClaimId, EnvelopeId, HoldId
from tallystick_ledger.limits import MAX_CITED_RECORDS
from tallystick_ledger.records import ClaimOperation, CorrectionReason, PayClaim, Refund

# Leaves room in a block for the corrections of others.
_MAX_REFUNDS_AT_ONCE: Final = MAX_CITED_RECORDS // 2


@dataclass(frozen=True, slots=True)
class LowerTo:
    """A request that a call cost at most `cost`."""

    cost: int

    def remaining(self, call: WholeCall) -> int:
        """Returns how much further this request must lower the cost, or 0 if it is done."""
        return max(0, call.cost - self.cost)

    def keys(self, call: WholeCall) -> Iterator[int]:
        """Yields the idempotency keys of the next refunds."""
        used = _refunds_by_key(call)
        return (key for key in _derived_keys(call, "reprice") if key not in used)


@dataclass(frozen=True, slots=True)
class LowerBy:
    """A request to lower a call's cost by `amount`, or None for all of it, once.

    The request is identified by the user's idempotency key `own_key`, or if that is 0, by `amount`.
    `sent` has the envelopes of this run.
    """

    amount: int | None
    own_key: int
    sent: frozenset[EnvelopeId] = frozenset()

    def remaining(self, call: WholeCall) -> int:
        """Returns how much further this request must lower the cost, or 0 if it is done.

        Raises:
            InvalidArgument: The user's key has refunded another amount, or cannot protect this
                request, because the request would only waive the claim.
        """
        keys_used, done = self._progress(call)
        amount = done + call.cost if self.amount is None else self.amount
        # An earlier run of the same request can have stopped short of `amount` only after a full
        # envelope of refunds. Any other number of used keys means that it had another amount.
        if self.own_key and not self.sent and done != amount and keys_used % _MAX_REFUNDS_AT_ONCE:
            raise InvalidArgument(
                "This idempotency key has already refunded another amount of the call.",
                advice="Use a new key for a new refund.",
            )
        if self.own_key and not done and self.amount == call.owed:
            raise InvalidArgument(
                "This refund would only waive the claim, and a waiver has no idempotency key.",
                advice="Do not repeat this command, which would refund more after a waiver. "
                f"Instead, run: tallystick claim waive {call_id(call.charge).hex()}",
            )
        return max(0, amount - done)

    def keys(self, call: WholeCall) -> Iterator[int]:
        return islice(self._all_keys(call), self._progress(call)[0], None)

    def _all_keys(self, call: WholeCall) -> Iterator[int]:
        if self.own_key:
            return chain([self.own_key], _derived_keys(call, f"key {self.own_key}"))
        return _derived_keys(call, f"amount {self.amount}")

    def _progress(self, call: WholeCall) -> tuple[int, int]:
        """Returns how many keys this request has used, and how far it has lowered the cost.

        The request uses its idempotency keys in order, so its refunds end at the first unused key.
        A waiver has no key, and counts if it shares an envelope with one of these refunds. A waiver
        that the request has sent alone also counts, and takes the place of the first key.
        """
        by_key, waiver = _refunds_by_key(call), self._waiver_without_refunds(call)
        skipped = int(waiver is not None)
        keys = islice(self._all_keys(call), skipped, None)
        refunds = [by_key[key] for key in takewhile(lambda key: key in by_key, keys)]
        envelopes = {each.entry.envelope_id for each in refunds}
        waivers = [x for x in call.waivers if x is waiver or x.entry.envelope_id in envelopes]
        return skipped + len(refunds), sum(each.amount for each in refunds + waivers)

    def _waiver_without_refunds(self, call: WholeCall) -> Correction | None:
        """Returns the waiver that was this request's whole first envelope, if any.

        A waiver has no idempotency key. It counts as this request's if it has the requested amount,
        or if this run has sent it. If the payer had just paid a part of the claim, the waiver is
        smaller than requested. The refund of the rest then uses the request's second key and leaves
        the first unused, by which a later run recognizes the waiver.
        """
        by_key, (first, second) = _refunds_by_key(call), islice(self._all_keys(call), 2)
        # `remaining` refuses a request with the user's key that only waives. If a refund has the
        # first key, the request's first envelope had more than a waiver.
        if self.own_key or first in by_key:
            return None
        with_refunds = {each.entry.envelope_id for each in call.refunds}
        for each in reversed(call.waivers):
            envelope = each.entry.envelope_id
            is_own = each.amount == self.amount or envelope in self.sent or second in by_key
            if is_own and envelope not in with_refunds:
                return each
        return None


def _derived_keys(call: WholeCall, request: str) -> Iterator[int]:
    name = f"call {call_id(call.charge).hex()} {request}"
    return (reference_number(f"{name} {position}") for position in count())


def _refunds_by_key(call: WholeCall) -> dict[int, Correction]:
    return {getattr(each.entry.record, "reference", 0): each for each in call.refunds}


def call_to_correct(
    opened: Session, cited: int, account: AccountId | None, payer: AccountId | None
) -> FoundCall:
    """Returns a record's call, after checking that the signer can correct it.

    Raises:
        InvalidArgument: The record belongs to no call, the signer is not the call's payee, `payer`
            is wrong or required, or the call's hold is still open.
        LookupFailed: Some of the call's records may be missing.
    """
    found = find_call(opened, cited, account, limits.MAX_CALL_SEARCH_RECORDS)
    if found.account != found.payee:
        raise InvalidArgument(
            "Only the payee can correct a call.",
            advice=f"To request a refund: tallystick dispute open {cited} AMOUNT",
        )
    check_payer(opened, cited, payer, found)
    # `made` is the ID of the hold that a RESERVE created. A metered payment has no hold.
    row = opened.client.holds.get([HoldId(found.id)])[0] if found.start.made else None
    if row is not None and row.is_open and row.expires_at_ns > opened.client.now_ns():
        raise InvalidArgument(
            f"The call of record {cited} has no final cost, because its hold is still open.",
            advice=f"Wait until it ends, or end it: tallystick release {found.id.hex()}",
        )
    if row is not None and row.ended_at_ns > found.call.charge.timestamp_ns:
        # The hold may have ended during the search, which may then have missed its last capture.
        return _read_again(opened, found)
    return found


def _read_again(opened: Session, found: FoundCall) -> FoundCall:
    return find_call(opened, found.start.sequence, found.account, limits.MAX_CALL_SEARCH_RECORDS)


def correct_call(
    opened: Session, found: FoundCall, request: LowerTo | LowerBy, reason: CorrectionReason
) -> tuple[FoundCall, list[Receipt]]:
    """Does what remains of a request. Returns the call afterwards, and the envelopes' receipts.

    Raises:
        InvalidArgument: The request exceeds the call's cost, or would waive a part of its claim.
        RecordRefused: The ledger rejected an envelope.
    """
    receipts: list[Receipt] = []
    try:
        while amount := request.remaining(call := found.call):
            _check_amount(opened, found, amount)
            draft, keys = opened.client.draft(), request.keys(call)
            parts = spread_refund(amount - call.owed, reversed(call.payments))
            for cited, part in parts[:_MAX_REFUNDS_AT_ONCE]:
                draft.add(Refund(cited, part, reason, next(keys), unique=True))
            if call.owed:
                draft.add(PayClaim(ClaimOperation.WAIVE, ClaimId(found.id)))
            receipt = opened.client.submit(draft.seal(atomic=True))
            if receipt.ok:
                receipts.append(receipt)
                if isinstance(request, LowerBy):
                    request = replace(request, sent=request.sent | {receipt.envelope_id})
            found = _read_again(opened, found)
            # If the call has changed, a concurrent correction may have caused a rejection, so the
            # loop goes on with what remains.
            if found.call == call:
                receipt.require_ok()
    except TallystickError as error:
        if receipts:
            error.details += f" The correction at record {receipts[-1].sequence} has taken effect."
            error.advice = "Repeat this command to finish it. Nothing is refunded twice."
        elif isinstance(error, AccountRefused):
            # One refused account fails the whole atomic envelope. Payments that do not involve
            # that account can still be refunded.
            numbers = ", ".join(str(x.sequence) for x in found.call.payments if x.refundable)
            error.advice += f" Or refund single payments without --call: {numbers}."
        raise
    return found, receipts


def _check_amount(opened: Session, found: FoundCall, amount: int) -> None:
    """Raises InvalidArgument unless the call's cost can be lowered by `amount`.

    The open claim, `call.owed`, is waived first, and only whole. The payee refunds the rest from
    its available funds.
    """

    def money(steps: int) -> str:
        return opened.format_for(steps, found.payee)

    call = found.call
    if amount > call.cost:
        raise InvalidArgument(
            f"Cannot refund {money(amount)}: the call costs {money(call.cost)}.",
            advice="To refund all of it, omit AMOUNT.",
        )
    if amount < call.owed:
        raise InvalidArgument(
            f"Cannot lower the call's cost from {money(call.cost)} to {money(call.cost - amount)}: "
            f"{money(call.cost - call.owed)} is paid, and the claim of {money(call.owed)} can only "
            "be waived whole.",
            advice=f"Repeat this command after the payer has paid {money(call.owed - amount)} of "
            f"claim {found.id.hex()}.",
        )
    row, needed = opened.fetch_account(found.payee), amount - call.owed
    if row is not None and row.available < needed:
        raise InvalidArgument(
            f"{opened.book.account_name(found.payee)} has {money(row.available)} available, "
            f"{money(needed)} is needed.",
            advice=f"Transfer {money(needed - row.available)} to it, and repeat this command.",
        )
