"""What the agent has done for a hold on the payee's ledger.

Each hold has one reference there, its id, and UNIQUE lets one transfer use it:

- the payment, to the payee; or
- the mark, one step to the agent's spare account. It says that the hold will never be paid.

Strangers can put any reference on transfers to the agent. Only transfers from the agent's account
count, and those only once two nodes confirm them.
"""

from collections.abc import Collection, Mapping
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
from tallystick_bridge.ledgers import record_of
from tallystick_bridge.routes import Route


@dataclass(frozen=True, slots=True)
class Done:
    """The transfer that used a hold's reference."""

    sequence: int
    account: AccountId
    amount: int
    is_mark: bool

    def pays(self, destination: Destination) -> bool:
        """Whether it is the payment that the payer has asked for."""
        wanted = destination.account, destination.amount
        return not self.is_mark and (self.account, self.amount) == wanted


@dataclass(slots=True)
class Found:
    """What the history has about some holds.

    Attributes:
        done: The transfers that took effect.
        refused: Why the latest attempt to pay was refused, if one was.
    """

    done: dict[HoldId, Done] = field(default_factory=dict)
    refused: dict[HoldId, Code] = field(default_factory=dict)


def hold_of(route: Route, record: object) -> HoldId | None:
    """Returns the hold that a record pays or marks; None for other records."""
    if not isinstance(record, Transfer) or not record.unique:
        return None
    is_own = record.debit_account == route.target.account
    return HoldId(record.reference.to_bytes(16, "little")) if is_own else None


def payment(route: Route, hold: HoldId, destination: Destination) -> Transfer:
    """Returns the transfer that pays a hold's payee."""
    source = route.target.account
    return Transfer(
        source, destination.account, destination.amount, reference_of(hold), unique=True
    )


def mark(route: Route, hold: HoldId) -> Transfer:
    """Returns the transfer that uses up a hold's reference, so that nobody pays it any more."""
    return Transfer(route.target.account, route.spare, 1, reference_of(hold), unique=True)


async def confirm(route: Route, sequences: Mapping[HoldId, int]) -> dict[HoldId, Done]:
    """Returns those of the transfers, by hold and sequence number, that two nodes confirm."""
    records = await route.target.ledger.client.confirmed.records(list(sequences.values()))
    return {
        hold: Done(
            sequence, record.credit_account, record.amount, record.credit_account == route.spare
        )
        for (hold, sequence), record in zip(sequences.items(), records, strict=True)
        if isinstance(record, Transfer) and hold_of(route, record) == hold
    }


async def look_up(
    route: Route, holds: Collection[HoldId], *, made_ns: int, since_ns: int = 0, until_ns: int = 0
) -> Found:
    """Reads the history backwards until it has a transfer for each hold, or none can be older.

    Args:
        route: Of the holds.
        holds: What to look for.
        made_ns: When the oldest of them was made, by the time of the payer's ledger.
        since_ns: Leave out transfers before that time of the payee's ledger.
        until_ns: Leave out transfers from then on; 0 for none.
    """
    there, found, sequences = route.target.ledger, Found(), dict[HoldId, int]()
    since_ns = max(since_ns, there.time_of(made_ns, route.source.ledger))
    if not holds or 0 < until_ns <= since_ns:
        return found
    wanted = HistoryFilter((Kind.TRANSFER,), since_ns=since_ns, until_ns=until_ns)
    size = min(limits.ROUND_PAYMENTS, 50 + 2 * len(holds))
    history = there.client.history(route.target.account, wanted=wanted, page_size=size)
    further = 0  # the refusal that led to a mark stands shortly before it
    async with aclosing(history) as entries:
        async for entry in entries:
            record, further = record_of(entry), further - 1
            if isinstance(record, Transfer) and (hold := hold_of(route, record)) in holds and hold:
                is_mark = record.credit_account == route.spare
                if entry.ok:
                    sequences[hold] = entry.sequence
                    further = max(further, 2 * limits.ROUND_PAYMENTS * is_mark)
                elif not is_mark and entry.code is not Code.REFERENCE_USED:
                    found.refused.setdefault(hold, entry.code)
            if len(sequences) == len(holds) and (further <= 0 or found.refused.keys() >= {*holds}):
                break
    found.done = await confirm(route, sequences)
    return found
