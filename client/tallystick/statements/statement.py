"""Account statements: opening balances, movements and closing balances.

Movements are broken down in several ways, and each must reconcile exactly from opening to closing.
Opening and closing come from stored running balances, and movements from the postings, so a
mismatch means that the projection is corrupt. This module does no I/O.
"""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, Final, Self

from tallystick.reading.posting import Posting, Side
from tallystick.statements.usage import Usage
from tallystick_ledger.ids import AccountId, PrincipalId, UnitId


@dataclass(frozen=True, slots=True)
class Columns:
    """An account's pending and posted debits and credits, in minor units."""

    debits_pending: int = 0
    debits_posted: int = 0
    credits_pending: int = 0
    credits_posted: int = 0

    @property
    def balance(self) -> int:
        """Posted credits minus posted debits."""
        return self.credits_posted - self.debits_posted

    def after(self, posting: Posting) -> Self:
        pending, posted = posting.pending * posting.amount, posting.posted * posting.amount
        if posting.side is Side.DEBIT:
            debits = self.debits_pending + pending, self.debits_posted + posted
            return type(self)(*debits, self.credits_pending, self.credits_posted)
        credits_ = self.credits_pending + pending, self.credits_posted + posted
        return type(self)(self.debits_pending, self.debits_posted, *credits_)

    def plus(self, other: Self) -> Self:
        return type(self)(
            self.debits_pending + other.debits_pending,
            self.debits_posted + other.debits_posted,
            self.credits_pending + other.credits_pending,
            self.credits_posted + other.credits_posted,
        )

    def as_json(self) -> dict[str, str]:
        return {
            "debits_pending": str(self.debits_pending),
            "debits_posted": str(self.debits_posted),
            "credits_pending": str(self.credits_pending),
            "credits_posted": str(self.credits_posted),
        }


@dataclass(frozen=True, slots=True)
class Flow:
    """The count and the combined balance change of a group of postings.

    The pending amounts in `change` can be negative.
    """

    count: int = 0
    change: Columns = field(default_factory=Columns)

    def plus(self, other: Self) -> Self:
        return type(self)(self.count + other.count, self.change.plus(other.change))

    def as_json(self) -> dict[str, Any]:
        return {"count": self.count, **self.change.as_json()}


@dataclass(frozen=True, slots=True)
class Consumed:
    """The total usage of one model and meter.

    Attributes:
        count: The number of charges.
        debit: The quantity that the account paid for.
        credit: The quantity that the account was paid for.
    """

    count: int = 0
    debit: int = 0
    credit: int = 0

    def after(self, usage: Usage, count: int = 1) -> Self:
        """Adds a usage, which is the total of `count` charges."""
        debit, credit = self.debit, self.credit
        if usage.side is Side.DEBIT:
            debit += usage.quantity
        else:
            credit += usage.quantity
        return type(self)(self.count + count, debit, credit)


# A statement's groupings. A posting without a value is grouped under "".
BREAKDOWNS: Final[Mapping[str, Callable[[Posting], str]]] = {
    "cause": lambda posting: posting.cause,
    "counterparty": lambda posting: posting.counterparty.hex(),
    "authority": lambda posting: posting.authority.value,
    "source": lambda posting: posting.source,
    "end_state": lambda posting: posting.end_state,
    "card": lambda posting: posting.card.hex(),
    "grant": lambda posting: posting.grant.hex(),
    "model": lambda posting: posting.model.hex(),
}


@dataclass(frozen=True, slots=True)
class Statement:
    """An account's balances and movements over `[from_ns, to_ns)`.

    `is_final` means that log time has passed `to_ns`, so the period can no longer change. `closing`
    holds the stored balances. `flows` is keyed by `BREAKDOWNS` name and then by key, sorted by key.
    `usage` is keyed by model (empty if unknown) and meter, sorted by ID.
    """

    account: AccountId
    owner: PrincipalId
    unit: UnitId
    from_ns: int
    to_ns: int
    is_final: bool
    opening: Columns
    closing: Columns
    flows: Mapping[str, Mapping[str, Flow]]
    usage: Mapping[tuple[bytes, bytes], Consumed] = field(default_factory=dict)

    @property
    def movements(self) -> Flow:
        """The total of all postings in the period."""
        flows = self.flows["cause"].values()
        total = Columns()
        for flow in flows:
            total = total.plus(flow.change)
        return Flow(sum(flow.count for flow in flows), total)

    @property
    def adds_up(self) -> bool:
        """Whether the opening balance plus the movements equals the closing balance, however the
        movements are grouped.
        """
        for flows in self.flows.values():
            total = self.opening
            for flow in flows.values():
                total = total.plus(flow.change)
            if total != self.closing:
                return False
        return True

    def as_json(self) -> dict[str, Any]:
        """Returns the statement as a JSON object, with hex IDs and amounts as strings."""
        return {
            "account": self.account.hex(),
            "owner": self.owner.hex(),
            "unit": self.unit.hex(),
            "from_ns": self.from_ns,
            "to_ns": self.to_ns,
            "is_final": self.is_final,
            "adds_up": self.adds_up,
            "opening": self.opening.as_json(),
            "movements": self.movements.as_json(),
            "closing": self.closing.as_json(),
            **{
                f"by_{name}": {key: flow.as_json() for key, flow in flows.items()}
                for name, flows in self.flows.items()
            },
            "usage": [
                {
                    "model": model.hex(),
                    "meter": meter.hex(),
                    "count": each.count,
                    "debit_quantity": str(each.debit),
                    "credit_quantity": str(each.credit),
                }
                for (model, meter), each in self.usage.items()
            ],
        }


def break_down(groups: Iterable[tuple[int, Posting]]) -> dict[str, dict[str, Flow]]:
    """Adds up groups of like postings. Each is a count, and a posting with their total amount."""
    found: dict[str, dict[str, Flow]] = {name: {} for name in BREAKDOWNS}
    for count, total in groups:
        flow = Flow(count, Columns().after(total))
        for name, key_of in BREAKDOWNS.items():
            key, flows = key_of(total), found[name]
            flows[key] = flows[key].plus(flow) if key in flows else flow
    return {name: dict(sorted(flows.items())) for name, flows in found.items()}


def sum_up(groups: Iterable[tuple[int, Usage]]) -> dict[tuple[bytes, bytes], Consumed]:
    """Adds up groups of like usage. Each is a count, and a usage with their total quantity."""
    found: dict[tuple[bytes, bytes], Consumed] = {}
    for count, total in groups:
        key = total.model, total.meter
        found[key] = found.get(key, Consumed()).after(total, count)
    return dict(sorted(found.items()))
