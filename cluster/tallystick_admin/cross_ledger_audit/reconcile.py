"""Compares two logs: all that left one ledger through an agent arrived on the other, or came back.

Theory of operation. A hold *here* has a destination *there*. The transfers there that have the
hold's id as their reference are its candidates.

Who the agent is. Anybody can put any reference on a transfer, so a candidate alone says nothing
about the agent. The agent there is the owner of an account whose fitting transfer one of the
agent's own captures cites. Only that owner's transfers count as payments. A transfer between two
accounts of one owner is a mark, which pays nobody, unless the capture cites it.

Where the logs end. The clocks of two ledgers differ, so no verdict depends on a time. The agent's
own payments order the two logs instead: a hold comes before its transfer, and the transfer before
its capture.

- A capture that cites a record beyond the end of the other log cannot be judged. It is a fault if
  that log has the agent's transfer for a hold that was made after this capture.
- An agent's transfer whose reference is no hold here cannot be judged. It is other business if
  this log has the capture of a later transfer of that agent.

Source: docs/guides/proofs.md.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum
from typing import Final

from tallystick_admin.cross_ledger_audit.extract import Extract, Filed, Held
from tallystick_ledger.ids import AccountId, HoldId, LedgerId, PrincipalId, UnitId
from tallystick_ledger.proofs.cross_ledger import misfit
from tallystick_ledger.records import Transfer
from tallystick_ledger.state_rows import HoldStatus

# The id of a hold is a hash. A reference below this is somebody's own count.
_LEAST_HOLD_REFERENCE: Final = 1 << 64


class Verdict(Enum):
    """What became of a payment."""

    ARRIVED = "arrived"
    CAME_BACK = "came back"
    UNDER_WAY = "under way"
    NOT_JUDGED = "cannot be judged yet"
    FAULT = "went wrong"


class Fault(Enum):
    """What an agent did wrong. The payer bears the first; the agent bears the others."""

    NOT_DELIVERED = "captured without a fitting transfer"
    PAID_TWICE = "paid twice"
    PAID_AND_RETURNED = "paid and given back"
    PAID_AND_EXPIRED = "paid and expired"
    PAID_WRONGLY = "paid wrongly"


@dataclass(frozen=True, slots=True)
class Paid:
    """A transfer on the payee's ledger whose reference may be a hold.

    Attributes:
        hold: Its reference.
        sequence: Its sequence number.
        timestamp_ns: By that ledger's clock.
        owner: Of the account that paid.
        unit: Of that account.
        amount: In the smallest steps of that unit.
        is_mark: Whether both accounts have one owner.
        misfit: Why it is not what the hold asks for; empty if it is, or if there is no such hold.
    """

    hold: HoldId
    sequence: int
    timestamp_ns: int
    owner: PrincipalId
    unit: UnitId
    amount: int
    is_mark: bool
    misfit: str


@dataclass(frozen=True, slots=True)
class Payment:
    """A hold with a destination, and the verdict.

    Attributes:
        held: What the payer's ledger says.
        verdict: What became of it.
        fault: Which, with the verdict FAULT.
        paid: The agent's transfers for it.
        unit: Of the payee's account; None if the other log has no such account.
        refunded_there: What the payee gave back to the agent, in the payee's steps.
        refunded_here: What the agent gave back to the payer, in the payer's steps.
    """

    held: Held
    verdict: Verdict
    fault: Fault | None
    paid: tuple[Paid, ...]
    unit: UnitId | None
    refunded_there: int
    refunded_here: int

    @property
    def refund_due(self) -> int:
        """What the agent has yet to pass on to the payer, in the payer's steps."""
        share = self.held.charged * self.refunded_there // self.held.destination.amount
        return max(0, share - self.refunded_here)


@dataclass(slots=True)
class Total:
    """Payments added up.

    Attributes:
        count: How many.
        held: What their holds held, in the payer's steps.
        charged: What the agent took of that.
        amounts: What the payees were to get, by unit; None for accounts that do not exist.
    """

    count: int = 0
    held: int = 0
    charged: int = 0
    amounts: Counter[UnitId | None] = field(default_factory=Counter)

    def add(self, payment: Payment) -> None:
        """Counts one more."""
        self.count += 1
        self.held += payment.held.maximum
        self.charged += payment.held.charged
        self.amounts[payment.unit] += payment.held.destination.amount


@dataclass(slots=True)
class RelayerAccount:
    """All that went through one account of an agent.

    Attributes:
        account: On the payers' ledger.
        owner: Of that account.
        unit: Of that account.
        sent: All payments.
        totals: The same payments, by verdict.
    """

    account: AccountId
    owner: PrincipalId
    unit: UnitId
    sent: Total = field(default_factory=Total)
    totals: dict[Verdict, Total] = field(
        default_factory=lambda: {verdict: Total() for verdict in Verdict}
    )


@dataclass(frozen=True, slots=True)
class Direction:
    """The payments from one ledger to the other.

    Attributes:
        from_ledger: The payers'.
        to_ledger: The payees'.
        payments: In the order of their holds.
        agents: The sums, by the agent's account on the payers' ledger.
        without_hold: Agents' transfers that may be for holds beyond the end of the payers' log.
        by_others: Fitting transfers from accounts that no capture ties to the hold's agent.
        units: Symbol and decimal places of the units of both ledgers.
    """

    from_ledger: LedgerId
    to_ledger: LedgerId
    payments: Sequence[Payment]
    agents: Mapping[AccountId, RelayerAccount]
    without_hold: Sequence[Paid]
    by_others: Sequence[Paid]
    units: Mapping[UnitId, tuple[str, int]]

    def having(self, verdict: Verdict) -> list[Payment]:
        """Returns the payments with a verdict."""
        return [each for each in self.payments if each.verdict is verdict]

    @property
    def faults(self) -> list[Payment]:
        """The payments that went wrong."""
        return self.having(Verdict.FAULT)

    @property
    def refunds_due(self) -> list[Payment]:
        """The payments that the payee has refunded, and the agent not yet."""
        return [each for each in self.payments if each.refund_due]

    @property
    def not_judged_count(self) -> int:
        """How many captures and transfers need a longer log of the other ledger."""
        return len(self.having(Verdict.NOT_JUDGED)) + len(self.without_hold)


def judge(here: Extract, there: Extract) -> Direction:
    """Returns what became of each payment from the first ledger to the second."""
    comparison = _Comparison(here, there)
    payments = [comparison.payment(held) for held in comparison.holds.values()]
    agents: dict[AccountId, RelayerAccount] = {}
    for payment in payments:
        account = payment.held.agent_account
        if account not in agents:
            agents[account] = RelayerAccount(account, *here.accounts[account])
        agents[account].sent.add(payment)
        agents[account].totals[payment.verdict].add(payment)
    return Direction(
        here.ledger_id,
        there.ledger_id,
        payments,
        agents,
        list(comparison.without_hold()),
        list(comparison.by_others()),
        here.units | there.units,
    )


class _Comparison:
    """The holds of one log beside the transfers of the other."""

    def __init__(self, here: Extract, there: Extract) -> None:
        self._here, self._there = here, there
        self.holds = {
            hold: held
            for hold, held in here.holds.items()
            if held.destination.is_on(there.ledger_id)
        }
        self._candidates: defaultdict[HoldId, list[Paid]] = defaultdict(list)
        for filed in there.transfers() if self.holds else ():
            if filed.hold in self.holds:
                self._candidates[filed.hold].append(
                    self._paid(filed, Transfer.decode(filed.record))
                )
        # Of each agent here: who it is there, and its newest hold that both logs show as paid.
        self._owners: defaultdict[PrincipalId, set[PrincipalId]] = defaultdict(set)
        self._newest_hold: dict[PrincipalId, int] = {}
        # Of each agent there: its newest transfer that a capture here cites.
        self._newest_cited: Counter[PrincipalId] = Counter()
        for held in self.holds.values():
            cited = self._cited(held)
            if cited is not None and not cited.misfit:
                self._owners[self._agent(held)].add(cited.owner)
                self._newest_hold[self._agent(held)] = held.sequence
                newest = max(cited.sequence, self._newest_cited[cited.owner])
                self._newest_cited[cited.owner] = newest

    def payment(self, held: Held) -> Payment:
        """Judges a hold."""
        cited, owners = self._cited(held), self._owners[self._agent(held)]
        paid = tuple(
            each
            for each in self._candidates.get(held.hold, ())
            if each is cited or (each.owner in owners and not each.is_mark)
        )
        found = self._verdict(held, cited, paid)
        payee = self._there.accounts.get(held.destination.account)
        return Payment(
            held,
            Verdict.FAULT if isinstance(found, Fault) else found,
            found if isinstance(found, Fault) else None,
            paid,
            None if payee is None else payee.unit,
            0 if cited is None or cited.misfit else self._there.refunded[cited.sequence],
            self._here.refunded[held.ended_at],
        )

    def without_hold(self) -> Iterator[Paid]:
        """Yields the agents' transfers that this log is too short to explain."""
        newest = self._newest_cited
        oldest = min(newest.values(), default=0)
        for filed in self._there.transfers() if newest else ():
            if filed.sequence <= oldest or filed.hold in self._here.holds:
                continue
            transfer = Transfer.decode(filed.record)
            if transfer.unique and transfer.reference >= _LEAST_HOLD_REFERENCE:
                paid = self._paid(filed, transfer)
                if 0 < newest[paid.owner] < paid.sequence and not paid.is_mark:
                    yield paid

    def by_others(self) -> Iterator[Paid]:
        """Yields the transfers that paid a payee and cannot be held against the agent."""
        for hold, candidates in self._candidates.items():
            owners = self._owners[self._agent(self.holds[hold])]
            for each in candidates:
                if not (each.misfit or each.is_mark or each.owner in owners):
                    yield each

    def _verdict(self, held: Held, cited: Paid | None, paid: Sequence[Paid]) -> Verdict | Fault:
        if held.status is HoldStatus.CAPTURED:
            if held.delivered > self._there.last_sequence and not paid:
                is_passed = self._newest_hold.get(self._agent(held), 0) > held.ended_at
                return Fault.NOT_DELIVERED if is_passed else Verdict.NOT_JUDGED
            if cited is None or cited.misfit:
                return Fault.NOT_DELIVERED
            return Verdict.ARRIVED if len(paid) == 1 else Fault.PAID_TWICE
        if not paid:
            return Verdict.UNDER_WAY if held.status is HoldStatus.OPEN else Verdict.CAME_BACK
        if len(paid) > 1:
            return Fault.PAID_TWICE
        return {
            HoldStatus.OPEN: Fault.PAID_WRONGLY if paid[0].misfit else Verdict.UNDER_WAY,
            HoldStatus.RELEASED: Fault.PAID_AND_RETURNED,
            HoldStatus.EXPIRED: Fault.PAID_AND_EXPIRED,
        }[held.status]

    def _agent(self, held: Held) -> PrincipalId:
        return self._here.accounts[held.agent_account].owner

    def _cited(self, held: Held) -> Paid | None:
        candidates = self._candidates.get(held.hold, ())
        return next((each for each in candidates if each.sequence == held.delivered), None)

    def _paid(self, filed: Filed, transfer: Transfer) -> Paid:
        owner, unit = self._there.accounts[transfer.debit_account]
        is_mark = self._there.accounts[transfer.credit_account].owner == owner
        held = self.holds.get(filed.hold)
        differs = "" if held is None else misfit(transfer, held.hold, held.destination)
        at = filed.sequence, filed.timestamp_ns
        return Paid(filed.hold, *at, owner, unit, transfer.amount, is_mark, differs)
