"""The relayer's transfers on the payee's ledger.

Each hold's ID is used as an idempotency key there, so only one of two transfers can succeed:

- the payment to the payee, or
- the *mark*, one minor unit to the relayer's spare account, which ensures that the hold is never
  paid.

Anyone can put any reference on a transfer to the relayer, so only transfers from the relayer's
account count, and only once two nodes confirm them.
"""

from collections.abc import Collection, Mapping, Sequence
from contextlib import aclosing
from dataclasses import dataclass, field

from tallystick import (
    AccountId,
    Code,
    Destination,
    HistoryFilter,
    HoldId,
    Kind,
    Transfer,
    reference_of,
)
from tallystick_bridge import limits
from tallystick_bridge.ledger_connections import decoded_record
from tallystick_bridge.routes import Route


@dataclass(frozen=True, slots=True)
class ConfirmedTransfer:
    """A confirmed transfer on the payee's ledger for one hold: either the payment, or a
    cancellation that blocks the payment.
    """

    sequence: int
    account: AccountId
    amount: int
    is_mark: bool

    def pays(self, destination: Destination) -> bool:
        """Whether this transfer pays `destination` its exact amount."""
        wanted = destination.account, destination.amount
        return not self.is_mark and (self.account, self.amount) == wanted


@dataclass(slots=True)
class FoundTransfers:
    """The confirmed transfers on the payee's ledger, and the result code of the latest rejected
    payment, for each hold.
    """

    done: dict[HoldId, ConfirmedTransfer] = field(default_factory=dict)
    refused: dict[HoldId, Code] = field(default_factory=dict)


def referenced_hold(route: Route, record: object) -> HoldId | None:
    """Returns the ID of the hold that a transfer on this route pays or cancels, or None."""
    if not isinstance(record, Transfer) or not record.unique:
        return None
    is_own = record.debit_account == route.target.account
    return HoldId(record.reference.to_bytes(16, "little")) if is_own else None


def build_payment(route: Route, hold: HoldId, destination: Destination) -> Transfer:
    """Builds the transfer that pays a hold's destination, with the hold's ID as the idempotency
    key.
    """
    source = route.target.account
    return Transfer(
        source, destination.account, destination.amount, reference_of(hold), unique=True
    )


def build_cancellation(route: Route, hold: HoldId) -> Transfer:
    """Builds a cancellation: a minimal transfer that uses up a hold's idempotency key, so that the
    payee can never be paid for the hold.
    """
    return Transfer(route.target.account, route.spare, 1, reference_of(hold), unique=True)


async def confirm(route: Route, sequences: Mapping[HoldId, int]) -> dict[HoldId, ConfirmedTransfer]:
    """Returns the transfers at the given sequence numbers, keyed by hold, if two nodes confirm
    them.
    """
    records = await route.target.ledger.client.confirmed.records(list(sequences.values()))
    return {
        hold: ConfirmedTransfer(
            sequence, record.credit_account, record.amount, record.credit_account == route.spare
        )
        for (hold, sequence), record in zip(sequences.items(), records, strict=True)
        if isinstance(record, Transfer) and referenced_hold(route, record) == hold
    }


async def find_payments(route: Route, holds: Sequence[HoldId]) -> dict[HoldId, ConfirmedTransfer]:
    """Returns the payments whose idempotency keys the payee's ledger still retains.

    The other holds need `look_up`: their keys may have expired, and only the history has the reason
    for a mark.
    """
    there, found = route.target.ledger, {}
    keys = [reference_of(hold) for hold in holds]
    uses = await there.client.payments.find_many(keys, signer=there.spender)
    for hold, use in zip(holds, uses, strict=True):
        record = use.record
        is_own = referenced_hold(route, record) == hold
        if is_own and isinstance(record, Transfer) and record.credit_account != route.spare:
            paid = use.sequence, record.credit_account, record.amount
            found[hold] = ConfirmedTransfer(*paid, is_mark=False)
    return found


async def look_up(
    route: Route, holds: Collection[HoldId], *, made_ns: int, since_ns: int = 0, until_ns: int = 0
) -> FoundTransfers:
    """Searches the payee ledger's history for the transfers of the given holds.

    Reads backward until every hold has a transfer, or no transfer can be older.

    Args:
        route: The holds' route.
        holds: The holds to look for.
        made_ns: When the oldest hold was created, in the payer ledger's time.
        since_ns: Skip transfers before this time on the payee's ledger.
        until_ns: Skip transfers from this time on, or 0 for no limit.
    """
    there, found, sequences = route.target.ledger, FoundTransfers(), dict[HoldId, int]()
    since_ns = max(since_ns, there.time_of(made_ns, route.source.ledger))
    if not holds or 0 < until_ns <= since_ns:
        return found
    wanted = HistoryFilter((Kind.TRANSFER,), since_ns=since_ns, until_ns=until_ns)
    size = min(limits.ROUND_PAYMENTS, 50 + 2 * len(holds))
    history = there.client.history(route.target.account, wanted=wanted, page_size=size)
    further = 0  # keep reading: the rejection that led to a mark comes shortly before it
    async with aclosing(history) as entries:
        async for entry in entries:
            record, further = decoded_record(entry), further - 1
            if (
                isinstance(record, Transfer)
                and (hold := referenced_hold(route, record)) in holds
                and hold
            ):
                is_mark = record.credit_account == route.spare
                if entry.ok:
                    sequences[hold] = entry.sequence
                    if is_mark:
                        further = max(further, 2 * limits.ROUND_PAYMENTS)
                elif not is_mark and entry.code is not Code.REFERENCE_USED:
                    found.refused.setdefault(hold, entry.code)
            if len(sequences) == len(holds) and (further <= 0 or found.refused.keys() >= {*holds}):
                break
    found.done = await confirm(route, sequences)
    return found
