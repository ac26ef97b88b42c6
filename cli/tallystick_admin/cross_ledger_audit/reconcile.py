"""Matches the holds on one ledger with the transfers on another.

A hold *here* has a destination *there*. Its candidates are the transfers there whose reference is
the hold's ID.

Identifying the relayer: anyone can put any reference on a transfer, so a candidate alone proves
nothing. The relayer's identity there is the owner of an account whose matching transfer is cited by
one of the relayer's captures. Only that owner's transfers count as payments. A transfer between two
accounts of one owner is a *mark* and pays nobody, unless the capture cites it.

Handling the ends of the logs: the ledgers' clocks differ, so no verdict depends on time. The
relayer's own payments order the logs instead: a hold precedes its transfer, which precedes its
capture.

- A capture that cites a record beyond the end of the other log cannot be judged. It is a fault if
  that log contains the relayer's transfer for a hold created after the capture.
- A relayer's transfer whose reference matches no hold here cannot be judged. It is unrelated if
  this log contains the capture of a later transfer by that relayer.

Source: docs/guides/cross-ledger.md.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum
from typing import Final

from tallystick_admin.cross_ledger_audit.extract import Extract, FundingHold, StoredTransfer
from tallystick_ledger.ids import AccountId, HoldId, LedgerId, PrincipalId, UnitId
from tallystick_ledger.proofs.cross_ledger import misfit
from tallystick_ledger.records import Transfer
from tallystick_ledger.state_rows import HoldStatus

# Hold IDs are hashes. A reference below this value is just a user's counter.
_MIN_HOLD_REFERENCE: Final = 1 << 64


class Verdict(Enum):
    ARRIVED = "arrived"
    CAME_BACK = "came back"
    UNDER_WAY = "under way"
    NOT_JUDGED = "cannot be judged yet"
    FAULT = "went wrong"


class Fault(Enum):
    """A mistake by a relayer. NOT_DELIVERED costs the payer money, and all other faults cost the
    relayer.
    """

    NOT_DELIVERED = "captured without a fitting transfer"
    PAID_TWICE = "paid twice"
    PAID_AND_RETURNED = "paid and given back"
    PAID_AND_EXPIRED = "paid and expired"
    PAID_WRONGLY = "paid wrongly"


@dataclass(frozen=True, slots=True)
class DestinationTransfer:
    """A transfer on the destination ledger. Its reference, `hold`, may be the ID of a hold on the
    source ledger.

    `owner` and `unit` are the debited account's, and `amount` is in minor units. `is_mark` means
    both accounts have the same owner. `misfit` says how it differs from the hold's destination, and
    is empty if it matches or there is no such hold.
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
    """A cross-ledger payment: its hold, the relayer's transfers and the audit's verdict on it.

    `fault` is set if the verdict is FAULT. `unit` is the payee account's, or None if the other log
    lacks it. `refunded_there` is from payee to relayer and `refunded_here` from relayer to payer,
    each in that ledger's minor units.
    """

    held: FundingHold
    verdict: Verdict
    fault: Fault | None
    paid: tuple[DestinationTransfer, ...]
    unit: UnitId | None
    refunded_there: int
    refunded_here: int

    @property
    def refund_due(self) -> int:
        """The refund that the relayer still owes the payer, in the payer's minor units."""
        share = self.held.charged * self.refunded_there // self.held.destination.amount
        return max(0, share - self.refunded_here)


@dataclass(slots=True)
class PaymentTotals:
    """The count and total amounts of a group of payments. `held` and `charged` are in the payer's
    minor units.

    `amounts` are due to payees, by unit, with None for unknown accounts.
    """

    count: int = 0
    held: int = 0
    charged: int = 0
    amounts: Counter[UnitId | None] = field(default_factory=Counter)

    def add(self, payment: Payment) -> None:
        self.count += 1
        self.held += payment.held.maximum
        self.charged += payment.held.charged
        self.amounts[payment.unit] += payment.held.destination.amount


@dataclass(slots=True)
class RelayerAccount:
    """A relayer's account on the source ledger, with its payment totals grouped by the audit's
    verdict.

    `sent` totals all payments, and `totals` breaks them down by verdict.
    """

    account: AccountId
    owner: PrincipalId
    unit: UnitId
    sent: PaymentTotals = field(default_factory=PaymentTotals)
    totals: dict[Verdict, PaymentTotals] = field(
        default_factory=lambda: {verdict: PaymentTotals() for verdict in Verdict}
    )


@dataclass(frozen=True, slots=True)
class ReconciledDirection:
    """The reconciled payments from one ledger to another.

    Attributes:
        from_ledger: The payers' ledger.
        to_ledger: The payees' ledger.
        payments: The payments, in the order of their holds.
        agents: The totals, by the relayer's account on the payers' ledger.
        without_hold: Relayer transfers whose holds may lie beyond the end of the payers' log.
        by_others: Matching transfers from accounts that no capture links to the hold's relayer.
        units: The symbol and decimal places of each unit on both ledgers.
    """

    from_ledger: LedgerId
    to_ledger: LedgerId
    payments: Sequence[Payment]
    agents: Mapping[AccountId, RelayerAccount]
    without_hold: Sequence[DestinationTransfer]
    by_others: Sequence[DestinationTransfer]
    units: Mapping[UnitId, tuple[str, int]]

    def with_verdict(self, verdict: Verdict) -> list[Payment]:
        return [each for each in self.payments if each.verdict is verdict]

    @property
    def faults(self) -> list[Payment]:
        return self.with_verdict(Verdict.FAULT)

    @property
    def refunds_due(self) -> list[Payment]:
        return [each for each in self.payments if each.refund_due]

    @property
    def not_judged_count(self) -> int:
        """The number of payments and transfers that cannot be audited because one ledger's log ends
        too early.
        """
        return len(self.with_verdict(Verdict.NOT_JUDGED)) + len(self.without_hold)


def reconcile_direction(here: Extract, there: Extract) -> ReconciledDirection:
    comparison = _PaymentMatcher(here, there)
    payments = [comparison.payment(held) for held in comparison.holds.values()]
    agents: dict[AccountId, RelayerAccount] = {}
    for payment in payments:
        account = payment.held.agent_account
        if account not in agents:
            agents[account] = RelayerAccount(account, *here.accounts[account])
        agents[account].sent.add(payment)
        agents[account].totals[payment.verdict].add(payment)
    return ReconciledDirection(
        here.ledger_id,
        there.ledger_id,
        payments,
        agents,
        list(comparison.without_hold()),
        list(comparison.by_others()),
        here.units | there.units,
    )


class _PaymentMatcher:
    """Indexes the holds and transfers of one direction for matching."""

    def __init__(self, here: Extract, there: Extract) -> None:
        self._here, self._there = here, there
        self.holds = {
            hold: held
            for hold, held in here.holds.items()
            if held.destination.is_on(there.ledger_id)
        }
        self._candidates: defaultdict[HoldId, list[DestinationTransfer]] = defaultdict(list)
        for filed in there.transfers() if self.holds else ():
            if filed.hold in self.holds:
                self._candidates[filed.hold].append(
                    self._paid(filed, Transfer.decode(filed.record))
                )
        # For each relayer here: its principals there, and its newest hold that both logs show as
        # paid.
        self._owners: defaultdict[PrincipalId, set[PrincipalId]] = defaultdict(set)
        self._newest_hold: dict[PrincipalId, int] = {}
        # For each relayer there: its newest transfer that a capture here cites.
        self._newest_cited: Counter[PrincipalId] = Counter()
        for held in self.holds.values():
            cited = self._cited_transfer(held)
            if cited is not None and not cited.misfit:
                self._owners[self._relayer(held)].add(cited.owner)
                self._newest_hold[self._relayer(held)] = held.sequence
                newest = max(cited.sequence, self._newest_cited[cited.owner])
                self._newest_cited[cited.owner] = newest

    def payment(self, held: FundingHold) -> Payment:
        cited, owners = self._cited_transfer(held), self._owners[self._relayer(held)]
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

    def without_hold(self) -> Iterator[DestinationTransfer]:
        """Yields relayer transfers whose hold is missing from the source ledger's log."""
        newest = self._newest_cited
        oldest = min(newest.values(), default=0)
        for filed in self._there.transfers() if newest else ():
            if filed.sequence <= oldest or filed.hold in self._here.holds:
                continue
            transfer = Transfer.decode(filed.record)
            if transfer.unique and transfer.reference >= _MIN_HOLD_REFERENCE:
                paid = self._paid(filed, transfer)
                if 0 < newest[paid.owner] < paid.sequence and not paid.is_mark:
                    yield paid

    def by_others(self) -> Iterator[DestinationTransfer]:
        """Yields transfers that match a hold but whose sender is not a known relayer."""
        for hold, candidates in self._candidates.items():
            owners = self._owners[self._relayer(self.holds[hold])]
            for each in candidates:
                if not (each.misfit or each.is_mark or each.owner in owners):
                    yield each

    def _verdict(
        self,
        held: FundingHold,
        cited: DestinationTransfer | None,
        paid: Sequence[DestinationTransfer],
    ) -> Verdict | Fault:
        if held.status is HoldStatus.CAPTURED:
            if held.delivered > self._there.last_sequence and not paid:
                is_passed = self._newest_hold.get(self._relayer(held), 0) > held.ended_at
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

    def _relayer(self, held: FundingHold) -> PrincipalId:
        return self._here.accounts[held.agent_account].owner

    def _cited_transfer(self, held: FundingHold) -> DestinationTransfer | None:
        candidates = self._candidates.get(held.hold, ())
        return next((each for each in candidates if each.sequence == held.delivered), None)

    def _paid(self, filed: StoredTransfer, transfer: Transfer) -> DestinationTransfer:
        owner, unit = self._there.accounts[transfer.debit_account]
        is_mark = self._there.accounts[transfer.credit_account].owner == owner
        held = self.holds.get(filed.hold)
        differs = "" if held is None else misfit(transfer, held.hold, held.destination)
        at = filed.sequence, filed.timestamp_ns
        return DestinationTransfer(filed.hold, *at, owner, unit, transfer.amount, is_mark, differs)
