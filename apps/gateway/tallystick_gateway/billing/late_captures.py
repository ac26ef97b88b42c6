"""Reads what a capture after its hold's expiry has charged. Source: semantics.md, "CAPTURE".

Expiry returns a hold's funds to the payer and to its grants. A late capture then takes its cost
from the grants that can still pay, and from the payer's balance. What is missing there becomes a
claim. Everything is read from the payee's history, which outlasts the hold's row.
"""

from collections.abc import AsyncGenerator, Callable, Iterable
from contextlib import aclosing
from dataclasses import dataclass, replace
from math import inf
from typing import Final

from tallystick import (
    AccountId,
    AsyncClient,
    Cause,
    ClaimRow,
    HistoryFilter,
    HistoryRecord,
    HoldId,
    Kind,
    Outcome,
    Receipt,
    Reserve,
)
from tallystick.reading.whole_calls import Payment, call_id, whole_calls
from tallystick_gateway import limits
from tallystick_gateway.billing.overcharges import read_refunds
from tallystick_gateway.billing.payer import Payee
from tallystick_ledger.ids import NS_PER_S

_RESERVES: Final = HistoryFilter((Kind.RESERVE,), Outcome.EXECUTED)
_CAPTURES: Final = HistoryFilter((Kind.CAPTURE,), Outcome.EXECUTED)
_CLAIM_PAYMENTS: Final = HistoryFilter((Kind.PAY_CLAIM,), Outcome.EXECUTED)
_CHARGES: Final = frozenset({Cause.CAPTURE, Cause.CLAIM})
# Most searches start at the record that they want, and each late capture needs several.
_FIRST_PAGE_RECORDS: Final = 4
_PAGE_RECORDS: Final = 100


@dataclass(frozen=True, slots=True)
class LateCapture:
    """A late capture by the gateway, with amounts in minor units.

    Attributes:
        hold: The hold's ID, which is also that of its claim.
        payer: The customer's account.
        payee: The provider's account.
        time_ns: The capture's timestamp.
        cost: What it has charged in all.
        owed: The part that has become a claim.
        share: The part that grants would have paid, and that the gateway returns. It is 0 if a
            grant has paid, and for a joined provider, whose money the gateway must not give away.
    """

    hold: HoldId
    payer: AccountId
    payee: AccountId
    time_ns: int
    cost: int
    owed: int
    share: int


def may_be_late(until_ns: int, receipt: Receipt) -> bool:
    """Rules out most captures without a read. Even an x402 hold lasts half the usual lifetime."""
    half_life_ns = int(limits.HOLD_LIFE_S / 2 * NS_PER_S)
    return receipt.timestamp_ns >= _earliest_reserve_ns(until_ns) + half_life_ns


def _earliest_reserve_ns(until_ns: int) -> int:
    return max(0, until_ns - int((limits.RESERVE_VALID_S + 2 * limits.CLOCK_MARGIN_S) * NS_PER_S))


async def find_late_capture(
    client: AsyncClient, hold: HoldId, payee: Payee, until_ns: int, receipt: Receipt | None
) -> LateCapture | None:
    """Returns the gateway's own late capture of a hold, if it has left a claim or a share.

    Returns None otherwise. `until_ns` is the journal's latest time for the hold's RESERVE.
    `receipt` belongs to the gateway's last attempt to capture. That may be a repeated capture,
    which has no effects, so the history is searched. It is None if the ledger refused the attempt.
    """
    (row,) = await client.holds.get([hold], signer=payee.signer)
    # A hold without a row has been pruned, so only the history can tell whether it expired.
    if row is not None and not row.has_expired:
        return None
    # A joined provider knows the hub's key too. Only a receipt shows that the amount is the hub's.
    if receipt is None and not payee.is_own:
        return None
    # First find the hold's RESERVE. Without a row, the journal's time bounds when it was executed.
    first_ns, last_ns = (
        (row.created_at_ns,) * 2 if row else (_earliest_reserve_ns(until_ns), until_ns)
    )
    creation = await find_reserve(client, payee, hold, first_ns, last_ns)
    if creation is None or not isinstance(reserve := creation.record, Reserve):
        return None
    # Then find the capture that has charged: backwards from the receipt, or else forwards from the
    # RESERVE. A filter's `until_ns` is exclusive, and 0 means no end.
    search = replace(
        _CAPTURES,
        counterparty=reserve.payer_account,
        since_ns=creation.timestamp_ns,
        until_ns=receipt.timestamp_ns + 1 if receipt else 0,
    )
    captures = _records(client, payee, search, hold, oldest_first=receipt is None)
    capture = await _first(captures, _has_charged)
    if capture is None or capture.signer != payee.signer.public_key:
        return None
    # The hold's expiry, with its grants' effects, can come with the same record.
    charges = [x for x in capture.effects if x.origin == hold and x.cause in _CHARGES]
    owed = sum(each.amount for each in charges if each.cause is Cause.CLAIM)
    # `beyond` is what came from unreserved funds. Both sums are 0 for a capture before expiry.
    cost = owed + sum(each.beyond for each in charges)
    # A PIN effect is the part of the hold that a grant reserved, unless its grant ID is all zeros.
    pins = [x.amount for x in creation.effects if x.cause is Cause.PIN and any(x.grant)]
    is_owed = payee.is_own and not any(any(each.grant) for each in charges)
    share = grants_share(cost, pins, reserve.maximum) if is_owed else 0
    if not (owed or share):
        return None
    accounts = reserve.payer_account, payee.account
    return LateCapture(hold, *accounts, capture.timestamp_ns, cost, owed, share)


async def find_reserve(
    client: AsyncClient, payee: Payee, hold: HoldId, first_ns: int, last_ns: int
) -> HistoryRecord | None:
    """Returns the record that has created a hold between two times, both included."""
    search = replace(_RESERVES, since_ns=first_ns, until_ns=last_ns + 1)
    return await _first(_records(client, payee, search, hold, oldest_first=True))


def grants_share(cost: int, reserved: Iterable[int], whole: int) -> int:
    """Returns the part of a cost that is in proportion to what grants had reserved of its hold.

    `reserved` has each grant's part of the hold's first amount, `whole`.
    """
    left = subsidized = min(cost, whole)
    for part in reserved:
        left, whole = left - left * part // whole, whole - part
    return subsidized - left


async def read_payments(
    client: AsyncClient, late: LateCapture, payee: Payee, claim: ClaimRow | None
) -> list[Payment]:
    """Returns the records that have paid for a late capture's call, with their refunds. There are
    none if a restore of the ledger has lost the capture.

    `claim` is the capture's ended claim, or None if it has left none or the ledger has pruned it.
    """
    at_capture = replace(_CAPTURES, since_ns=late.time_ns, until_ns=late.time_ns + 1)
    entries = [x async for x in _records(client, payee, at_capture, late.hold, oldest_first=True)]
    if late.owed and (claim is None or claim.paid):
        entries += await _claim_payments(client, late, payee, claim)
    call = whole_calls(entries, payee.account).get(late.hold)
    payments = call.payments if call else []
    await read_refunds(client, payments, payee)
    return payments


async def _claim_payments(
    client: AsyncClient, late: LateCapture, payee: Payee, claim: ClaimRow | None
) -> list[HistoryRecord]:
    """Returns the records that have paid a claim, oldest first.

    The payee's history also has the payments of all other claims. So the search goes backwards
    from the claim's end, until it has found what was paid. Without a row, it reads all of them.
    """
    until_ns, missing = (claim.ended_at_ns + 1, claim.paid) if claim else (0, inf)
    search, found = replace(_CLAIM_PAYMENTS, since_ns=late.time_ns, until_ns=until_ns), []
    async with aclosing(_records(client, payee, search, late.hold, oldest_first=False)) as records:
        async for each in records:
            found.append(each)
            missing -= sum(x.amount for x in each.effects if x.cause is Cause.PAY_CLAIM)
            if missing <= 0:
                break
    return found[::-1]


async def _records(
    client: AsyncClient, payee: Payee, wanted: HistoryFilter, hold: HoldId, *, oldest_first: bool
) -> AsyncGenerator[HistoryRecord, None]:
    """Yields the records of the payee's history that match `wanted` and belong to a hold's call."""
    token = b""
    while True:
        page = await client.history.page(
            payee.account,
            wanted=wanted,
            oldest_first=oldest_first,
            page_size=_PAGE_RECORDS if token else _FIRST_PAGE_RECORDS,
            page_token=token,
            with_conts=wanted.kinds == _RESERVES.kinds,  # which have a hold's terms
            signer=payee.signer,
        )
        for each in page.records:
            if call_id(each) == hold:
                yield each
        if not (token := page.page_token):
            return


async def _first(
    records: AsyncGenerator[HistoryRecord, None], matches: Callable[[HistoryRecord], bool] = bool
) -> HistoryRecord | None:
    """Returns the first record that `matches`, by default any, or None. Closes the generator."""
    async with aclosing(records):
        async for each in records:
            if matches(each):
                return each
    return None


def _has_charged(capture: HistoryRecord) -> bool:
    """A repeated capture has no effects, but its record can come with those of an expiry."""
    return any(each.cause in _CHARGES for each in capture.effects)
