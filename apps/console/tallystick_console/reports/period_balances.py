"""Customers' balances at the start and the end of a period.

Nodes keep only the present balance. An earlier balance is the sum of the account's transfers, which
nodes find by index, less its charges, which the projection has. That counts only if the two also
account for everything that the ledger has posted until now. Otherwise the account is also used
outside the gateway, and its whole history is read.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from enum import StrEnum
from itertools import islice
from typing import Final, NamedTuple

from tallystick import (
    AccessDenied,
    AccountId,
    AccountRow,
    ArchiveUnavailable,
    Client,
    HistoryFilter,
    Kind,
    Outcome,
    Signer,
)
from tallystick.reading.posting import CHARGES, GIVES_BACK, Posting, Side, postings_of
from tallystick.statements import reports
from tallystick.statements.exports.invoice import Sum
from tallystick.statements.internal import Payer, Payers, classify_payer
from tallystick.statements.reports import Dimension, Group, Selection
from tallystick_console import limits
from tallystick_console.reports.projection_sync import ProjectionSync

_TRANSFERS: Final = HistoryFilter(
    (Kind.TRANSFER, Kind.ISSUE, Kind.BURN, Kind.REFUND, Kind.DISPUTE_ANSWER), Outcome.EXECUTED
)
_OF_GRANTS: Final = frozenset({"GRANT", "GRANT_RETURN", "CLAW_BACK"})  # a sponsor's own money


class MovementKind(StrEnum):
    TOP_UP = "top_up"  # from the float or the issuer
    SALE = "sale"  # a charge by one of the gateway's providers, or its refund
    ELSEWHERE = "elsewhere"  # any other charge, or its refund
    TRANSFER = "transfer"  # all the rest, such as a debit or a refunded top-up


class Movement(NamedTuple):
    """A change of a balance. The amount is negative if money has left the account.

    `is_with_bank` is whether it is a top-up, a return, or the refund of either. `outsider` is the
    other account, unless that is the seller's bank, a provider, a customer or a grant.
    """

    time_ns: int
    kind: MovementKind
    amount: int
    sequence: int
    is_with_bank: bool = False
    outsider: bytes | None = None
    is_refund: bool = False


@dataclass(frozen=True, slots=True)
class Counterparties:
    """What the gateway's database knows about the other sides of its customers' transfers.

    Attributes:
        floats: The hexadecimal IDs of the accounts that pay top-ups.
        debits: The sequence number of each recorded debit, or 0 if that is unknown, by the
            customer's account and the transfer's idempotency key.
        is_customer: Whether an account belongs to a customer, who is invoiced for what it pays.
    """

    floats: Collection[str]
    debits: Mapping[tuple[bytes, int], int]
    is_customer: Callable[[bytes], bool]


class _Funding:
    """Follows where an account's money has come from, given its movements, oldest first."""

    def __init__(self) -> None:
        self._funded = 0  # all that has come from others than outsiders, except refunds of sales
        self._since_funded = 0  # what outsiders have added since the last such movement
        self._transferred = Counter[bytes]()  # by each outsider, net

    def add(self, movement: Movement) -> int:
        """Returns the new money that an outsider adds, which excludes what it only gives back."""
        if movement.outsider is None:
            if movement.amount > 0 and movement.kind is not MovementKind.SALE:
                self._funded += movement.amount
                self._since_funded = 0
            return 0
        # The account's own money is with this outsider if it has sent more than it has received,
        # both there and in all.
        parked = max(0, -max(self._transferred[movement.outsider], self._transferred.total()))
        new = 0 if movement.is_refund else max(0, movement.amount - parked)
        self._since_funded += min(new, movement.amount)
        if movement.kind is MovementKind.TRANSFER:
            self._transferred[movement.outsider] += movement.amount
        return new

    def from_outsiders(self, balance: int) -> int:
        """Returns the part of the present balance that can only have come from outsiders."""
        return max(0, balance if balance <= self._since_funded else balance - self._funded)


@dataclass(slots=True)
class PeriodBalances:
    """`usage` and `refunds` exclude grants' shares. `transfers` includes the top-ups.

    `added_by_outsiders` is the period's new money from outsiders, less what has gone to them. The
    other two amounts `from_outsiders` are parts of the opening and the closing balance.
    """

    opening: int = 0
    usage: int = 0
    refunds: int = 0
    elsewhere: int = 0
    transfers: list[Movement] = field(default_factory=list)
    added_by_outsiders: int = 0
    opening_from_outsiders: int = 0
    closing_from_outsiders: int = 0

    @property
    def top_ups(self) -> int:
        return sum(each.amount for each in self.transfers if each.kind is MovementKind.TOP_UP)

    @property
    def other(self) -> int:
        return self.elsewhere + sum(each.amount for each in self.transfers) - self.top_ups

    @property
    def closing(self) -> int:
        return self.opening + self.top_ups - self.usage + self.refunds + self.other

    def redeemed(self, redemptions: Collection[int]) -> int:
        return sum(each.amount for each in self.transfers if each.sequence in redemptions)

    def to_invoice(self, redemptions: Collection[int]) -> int | None:
        """Returns a customer's top-ups less its returns, plus the growth of its debt.

        That is a prepaid customer's net payment, and the net usage of a customer on credit. So it
        needs no customer type, which may have changed since. Nobody was invoiced for money from
        outsiders, so that is added when it is spent or pays a debt, and subtracted when a refund
        restores it. The result is None if a customer has spent both such money and prepaid credit,
        because it then has no single type.

        `redemptions` are the sequence numbers of redeemed codes, which were invoiced when sold.
        """
        paid = sum(each.amount for each in self.transfers if each.is_with_bank)
        new_debt = max(0, -self.closing) - max(0, -self.opening)
        brought = self.opening_from_outsiders
        available = brought + self.added_by_outsiders
        # Money from outsiders counts as spent last.
        spent = max(0, available - max(0, self.closing))
        if spent and self.opening - brought + paid > 0:
            return None
        restored = 0
        if self.closing == self.closing_from_outsiders:  # or else refunds restore prepaid credit
            restored = max(0, min(self.closing - available, self.refunds - self.usage))
        return paid - self.redeemed(redemptions) + new_debt + spent - restored


class _HistoryTooLongError(Exception):
    pass


def own_payments(sums: Mapping[Group, Sum]) -> defaultdict[bytes | None, Sum]:
    """Returns what each customer paid from its own account, given sums by customer and payer.

    Claims that its other accounts paid did not change this account's balance, so they are left out.
    """
    # An empty `Payers` knows no other accounts, so only the customer's own counts as CUSTOMER.
    by_customer, no_other_accounts = defaultdict[bytes | None, Sum](Sum), Payers()
    for group, total in sums.items():
        if classify_payer(group, no_other_accounts) is Payer.CUSTOMER:
            by_customer[group.customer].add(total)
    return by_customer


def read_own_payments(follower: ProjectionSync, sales: Selection) -> defaultdict[bytes | None, Sum]:
    by = Dimension.CUSTOMER, Dimension.COUNTERPARTY
    return own_payments(follower.read(lambda x: reports.sums(x, sales, *by)))


def _unexplained(row: AccountRow, movements: list[Movement], paid: Sum) -> tuple[int, int]:
    """Returns the credits and the debits that an account has beyond the known amounts."""
    return (
        row.credits_posted - paid.given_back - sum(max(0, each.amount) for each in movements),
        row.debits_posted - paid.charged - sum(max(0, -each.amount) for each in movements),
    )


class BalanceReader:
    """Reads the balances of the customers in `sales`, for its period. Threads can share it."""

    def __init__(
        self, client: Client, follower: ProjectionSync, sales: Selection, known: Counterparties
    ) -> None:
        self._client = client
        self._follower = follower
        self._sales = sales
        self._known = known
        # What each customer has paid in all is checked against its account's totals. What it paid
        # before the period goes into its opening balance.
        ever = Selection(sales.accounts, customers=sales.customers)
        self._paid_ever = read_own_payments(follower, ever)
        self._paid_before = read_own_payments(follower, replace(ever, to_ns=sales.from_ns))

    def read(
        self, account: AccountId, signers: Iterable[Signer], paid: Sum, max_records: int | None
    ) -> PeriodBalances | None:
        """Returns the balances of an account that has `paid` the providers in the period.

        Returns None if no signer can read the account, or if that takes an unreachable archive or
        more than `max_records`.
        """
        with suppress(ArchiveUnavailable, _HistoryTooLongError):
            for signer in signers:
                # A key may have been revoked, and then the next one is tried.
                with suppress(AccessDenied):
                    return self._read(account, signer, paid, max_records)
        return None

    def _read(
        self, account: AccountId, signer: Signer, paid: Sum, max_records: int | None
    ) -> PeriodBalances:
        """Combines the projection's sales with the account's other movements if those are complete.

        Otherwise it computes everything from the account's history up to the end of the period.
        """
        movements = self._all_but_sales(account, signer, max_records)
        if movements is not None:
            before = self._paid_before[account]
            # The arguments are the sales' part of the opening balance, the usage and the refunds.
            sold = PeriodBalances(before.given_back - before.charged, paid.charged, paid.given_back)
            return self._add(sold, movements)
        everything = HistoryFilter(until_ns=self._sales.to_ns)
        history = self._movements(account, signer, everything, max_records)
        return self._add(PeriodBalances(), history)

    def _add(self, balances: PeriodBalances, movements: Iterable[Movement]) -> PeriodBalances:
        """Adds movements to `balances` in place, and returns it. They must be oldest first.

        Those before the period go into the opening balance, and those after it are ignored.
        """
        funding, new, net = _Funding(), 0, 0
        for each in movements:
            if each.time_ns >= self._sales.to_ns:
                break
            added = funding.add(each)
            if each.time_ns < self._sales.from_ns:
                balances.opening += each.amount
                balances.opening_from_outsiders = funding.from_outsiders(balances.opening)
                continue
            if each.outsider is not None:
                new, net = new + added, net + each.amount
            if each.kind is MovementKind.SALE:
                balances.usage += max(0, -each.amount)
                balances.refunds += max(0, each.amount)
            elif each.kind is MovementKind.ELSEWHERE:
                balances.elsewhere += each.amount
            else:
                balances.transfers.append(each)
        balances.added_by_outsiders = min(new, net)
        balances.closing_from_outsiders = funding.from_outsiders(balances.closing)
        return balances

    def _all_but_sales(
        self, account: AccountId, signer: Signer, max_records: int | None
    ) -> list[Movement] | None:
        """Returns an account's movements other than sales, or None if the index may miss some.

        They are complete if, with the projection's sales, they explain the account's posted totals.
        If they do not at first, both are read again, which also updates `_paid_before`.
        """

        def read_indexed() -> list[Movement]:
            found = self._movements(account, signer, _TRANSFERS, max_records)
            return [each for each in found if each.kind is not MovementKind.SALE]

        movements, row = read_indexed(), self._client.accounts.get(account, signer=signer)
        # An account that the key cannot see has no `row`, and so no totals to check against.
        if row is None or not any(_unexplained(row, movements, self._paid_ever[account])):
            return movements
        # The account may have changed since the sums were read, so compare again up to `read_ns`.
        # That cutoff keeps later calls from hiding a payment elsewhere. It is moved past the newest
        # record, because the ledger's clock may be ahead of ours.
        read_ns = self._client.now_ns()
        for newest in islice(self._client.history(account, page_size=1, signer=signer), 1):
            read_ns = max(read_ns, newest.timestamp_ns + 1)
        so_far = Selection(self._sales.accounts, to_ns=read_ns, customers=[account])
        if self._follower.incomplete_reason(so_far):
            return None
        movements = [each for each in read_indexed() if each.time_ns < read_ns]
        paid = read_own_payments(self._follower, so_far)[account]
        before = read_own_payments(self._follower, replace(so_far, to_ns=self._sales.from_ns))
        self._paid_before[account] = before[account]  # the projection may have been behind
        # Calls since the read of `row` explain a surplus of debits. A surplus of credits can be a
        # returned transfer, which the sums of an early release count as a refund.
        extra_credits, extra_debits = _unexplained(row, movements, paid)
        return movements if extra_credits == 0 and extra_debits <= 0 else None

    def _movements(
        self, account: AccountId, signer: Signer, wanted: HistoryFilter, max_records: int | None
    ) -> Iterator[Movement]:
        """Yields the changes of an account's posted balance that match `wanted`, oldest first.

        Raises:
            _HistoryTooLongError: More than `max_records` records match.
        """
        # A refund that cites one of these returns a transfer, and is no refund of usage.
        transfers = set[int]()
        debits = set[int]()  # those that the gateway has recorded
        page_size = limits.EXPORT_PAGE_ROWS
        entries = self._client.history(
            account, wanted=wanted, oldest_first=True, page_size=page_size, signer=signer
        )
        for count, entry in enumerate(entries):
            if count == max_records:
                raise _HistoryTooLongError
            if entry.kind is Kind.TRANSFER:
                transfers.add(entry.sequence)
            # Origins only add a hold's or channel's labels, which a balance does not need.
            for each in postings_of(entry, account, origins={}).postings:
                if self._is_recorded_debit(account, each):
                    debits.add(each.sequence)
                if each.posted_change:
                    yield self._movement(each, transfers, debits)

    def _is_recorded_debit(self, account: AccountId, posting: Posting) -> bool:
        """Whether the gateway has taken this money back. Without a float, it went to a provider."""
        sequence = self._known.debits.get((account, posting.reference))
        return posting.side is Side.DEBIT and sequence in {0, posting.sequence}

    def _movement(
        self, posting: Posting, transfers: Collection[int], debits: Collection[int]
    ) -> Movement:
        """`debits` has the sequence numbers of those `transfers` that are recorded debits."""
        other, kind = posting.counterparty, self._kind(posting, transfers)
        is_debit = posting.sequence in debits or posting.cited in debits
        is_with_bank = is_debit or self._is_with_bank(posting)
        is_of_grant = bool(posting.grant) or posting.cause in _OF_GRANTS
        is_known = is_with_bank or is_of_grant or other in self._sales.accounts
        return Movement(
            posting.timestamp_ns,
            kind,
            posting.posted_change,
            posting.sequence,
            is_with_bank,
            outsider=None if is_known or self._known.is_customer(other) else other,
            is_refund=posting.cause in GIVES_BACK,
        )

    def _is_with_bank(self, posting: Posting) -> bool:
        is_with_issuer = posting.cause in {Kind.ISSUE.name, Kind.BURN.name}
        return is_with_issuer or posting.counterparty.hex() in self._known.floats

    def _kind(self, posting: Posting, transfers: Collection[int]) -> MovementKind:
        """Classifies a posting. `transfers` has the sequence numbers of the account's transfers."""
        is_credit, is_refund = posting.side is Side.CREDIT, posting.cause in GIVES_BACK
        # A correction that cites a transfer returns that transfer, and is no refund of usage. A
        # posting with a grant moves a sponsor's money: even its refund belongs to another
        # customer's call, whose share the sponsor once transferred.
        if posting.cited in transfers or posting.grant:
            return MovementKind.TRANSFER
        if is_refund or posting.cause in CHARGES:
            # A buyer is debited for a charge, and credited for a refund.
            is_buyer = is_credit == is_refund
            is_sale = is_buyer and posting.counterparty in self._sales.accounts
            return MovementKind.SALE if is_sale else MovementKind.ELSEWHERE
        is_top_up = is_credit and self._is_with_bank(posting)
        return MovementKind.TOP_UP if is_top_up else MovementKind.TRANSFER
