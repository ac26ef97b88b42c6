"""Reports what grants paid to providers, and what those providers paid back to each grant's
recipient.

A grant's account shows every charge that it subsidized, the payee, and any refunds. Refunds after
the grant ended go to its pool, tagged with the grant's ID.

A provider could kick back part of a subsidy to the grantee. The ledger cannot know a transfer's
purpose, so the report only lists all payments from providers to the grantee since the grant began,
next to what the grant paid them. Reading providers' accounts requires an AUDIT key, and unreadable
accounts are reported as unread.

Source: docs/guides/statements.md. Only functions with a `client` read the ledger.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final

from tallystick.client import Client
from tallystick.reading.posting import CHARGES, GIVES_BACK, Posting, Side
from tallystick.resources.grants import GrantState
from tallystick.statements.cache.projection_sync import Compared, catch_up, compare
from tallystick.statements.cache.sqlite_projection import Projection
from tallystick.statements.statement import Columns
from tallystick_ledger.ids import AccountId, PrincipalId, grant_account
from tallystick_ledger.limits import RATIO_UNITS

_CHARGES: Final = frozenset({"CAPTURE", "METER"})
_RETURNS: Final = frozenset({"GRANT_RETURN", "CLAW_BACK"})
_END_NS: Final = 2**63 - 1

Owners = Mapping[AccountId, PrincipalId]
_Call = bytes | int  # a hold, or the sequence number of a METER


@dataclass(frozen=True, slots=True)
class Paid:
    """What one grant paid to one account.

    `charged` is the grant's share of the `charges` that it subsidized. `given_back` was refunded to
    the grant or its pool, including disputes and repricings.
    """

    account: AccountId
    charges: int = 0
    charged: int = 0
    given_back: int = 0

    @property
    def kept(self) -> int:
        """The amount charged minus refunds."""
        return self.charged - self.given_back


@dataclass(frozen=True, slots=True)
class Passed:
    """Payments from a provider that a grant paid to the grant's recipient, totaled by accounts and
    cause.

    `cause` is the kind of payment, such as TRANSFER or CAPTURE.
    """

    debit_account: AccountId
    credit_account: AccountId
    cause: str
    count: int = 0
    amount: int = 0


@dataclass(frozen=True, slots=True)
class GrantReport:
    """A summary of where one grant's funds went.

    Attributes:
        grant: The grant's terms, and its balance according to the ledger.
        columns: The balances of the grant's account in the projection.
        paid: The totals per payee account, sorted by ID.
        returned: Unspent funds returned to the pool when the grant ended or holds closed later.
        back_to_pool: Refunds paid to the pool after the grant ended. Included in `given_back`.
        passed: Payments from the grant's payees to the grantee, among the tracked accounts.
        unread: Payee accounts whose history could not be read.
        share_millionths: What the grant paid of its calls, before refunds, or None if it has no
            calls, or with `unread` accounts.
    """

    grant: GrantState
    columns: Columns
    paid: tuple[Paid, ...]
    returned: int
    back_to_pool: int
    passed: tuple[Passed, ...] = ()
    unread: tuple[AccountId, ...] = ()
    share_millionths: int | None = None

    @property
    def kept(self) -> int:
        """The total paid to all payees, net of refunds."""
        return sum(each.kept for each in self.paid)

    @property
    def passed_on(self) -> int:
        """The total that the providers paid by the grant have in turn paid to the grant's
        recipient.
        """
        return sum(each.amount for each in self.passed)

    @property
    def adds_up(self) -> bool:
        """Whether the reported amounts reconcile with the grant account's balance."""
        gone = self.kept + self.back_to_pool + self.returned
        return self.grant.terms.amount - gone == self.columns.balance

    def as_json(self, owners: Owners) -> dict[str, Any]:
        return {
            "grant": self.grant.terms.grant.hex(),
            "sponsor": self.grant.sponsor.hex(),
            "grantee": self.grant.terms.grantee.hex(),
            "unit": self.grant.account.unit.hex(),
            "status": self.grant.terms.status.name,
            "set_aside": str(self.grant.terms.amount),
            "kept": str(self.kept),
            "share_millionths": self.share_millionths,
            "returned": str(self.returned),
            "back_to_pool": str(self.back_to_pool),
            "held": str(self.columns.debits_pending),
            "left": str(self.columns.balance - self.columns.debits_pending),
            "adds_up": self.adds_up,
            "paid": [
                {
                    "account": each.account.hex(),
                    "owner": owners[each.account].hex() if each.account in owners else None,
                    "charges": each.charges,
                    "charged": str(each.charged),
                    "given_back": str(each.given_back),
                    "kept": str(each.kept),
                }
                for each in self.paid
            ],
            "passed_on": str(self.passed_on),
            "passed": [
                {
                    "debit_account": each.debit_account.hex(),
                    "credit_account": each.credit_account.hex(),
                    "cause": each.cause,
                    "count": each.count,
                    "amount": str(each.amount),
                }
                for each in self.passed
            ],
            "unread": [account.hex() for account in self.unread],
        }


@dataclass(frozen=True, slots=True)
class Gathered:
    """The reports for several grants, and the result of checking them against the ledger.

    Attributes:
        reports: The reports, in the requested order.
        owners: The owner of each readable account.
        compared: The comparison of the grant and pool accounts with the ledger.
    """

    reports: tuple[GrantReport, ...]
    owners: Owners
    compared: Compared

    @property
    def is_right(self) -> bool:
        """Whether all grant reports reconcile and the local cache of postings matches the
        ledger.
        """
        return all(each.adds_up for each in self.reports) and not self.compared.differing


def report_of(
    grant: GrantState, columns: Columns, own: Iterable[Posting], of_pool: Iterable[Posting]
) -> GrantReport:
    """Builds a grant's report from the postings of the grant's account and of the account that
    funded it.

    `own` must be complete, and `of_pool` must reach back to when the grant began.
    """
    paid: dict[AccountId, Paid] = {}
    returned = back_to_pool = 0

    def at(account: bytes) -> Paid:
        return paid.get(AccountId(account), Paid(AccountId(account)))

    for posting in own:
        row = at(posting.counterparty)
        if posting.cause in _CHARGES:
            charged = row.charged + posting.amount
            paid[row.account] = replace(row, charges=row.charges + 1, charged=charged)
        elif posting.cause in GIVES_BACK:
            paid[row.account] = replace(row, given_back=row.given_back + posting.amount)
        elif posting.cause in _RETURNS:
            returned += posting.amount
    for posting in of_pool:
        is_back = posting.cause in GIVES_BACK and posting.side is Side.CREDIT
        if is_back and posting.grant == grant.terms.grant:
            row = at(posting.counterparty)
            paid[row.account] = replace(row, given_back=row.given_back + posting.amount)
            back_to_pool += posting.amount
    rows = tuple(paid[account] for account in sorted(paid))
    return GrantReport(grant, columns, rows, returned, back_to_pool)


def with_passed(
    report: GrantReport, books: Mapping[AccountId, Sequence[Posting]], owners: Owners
) -> GrantReport:
    """Returns the grant's report, extended with the payments that the grant's payees made to its
    recipient.

    Refunds are not counted as payments. `owners` covers the tracked accounts in `books` and their
    counterparties, where known.
    """
    providers = {owners[each.account] for each in report.paid if each.account in owners}
    grantee, begin_ns = report.grant.terms.grantee, report.grant.terms.created_at_ns
    found: dict[tuple[AccountId, AccountId, str], Passed] = {}
    for account, other, posting in _movements(books):
        if posting.side is Side.DEBIT:
            debit, credit = account, other
        else:
            debit, credit = other, account
        is_passed = owners.get(debit) in providers and owners.get(credit) == grantee
        if is_passed and posting.timestamp_ns >= begin_ns:
            key = debit, credit, posting.cause
            row = found.get(key, Passed(*key))
            amount = row.amount + posting.amount
            found[key] = replace(row, count=row.count + 1, amount=amount)
    unread = tuple(each.account for each in report.paid if each.account not in books)
    return replace(report, passed=tuple(found[key] for key in sorted(found)), unread=unread)


def _movements(
    books: Mapping[AccountId, Sequence[Posting]],
) -> Iterator[tuple[AccountId, AccountId, Posting]]:
    """Yields each posted payment once, with its two accounts, excluding refunds."""
    for account, postings in books.items():
        for posting in postings:
            other = AccountId(posting.counterparty)
            is_told = posting.side is Side.CREDIT and other in books
            if posting.posted and posting.cause not in GIVES_BACK and not is_told:
                yield account, other, posting


def gather(
    client: Client,
    projection: Projection,
    grants: Sequence[GrantState],
    accounts: Sequence[AccountId] = (),
) -> Gathered:
    """Updates the local cache of postings and builds a report for each grant.

    Args:
        client: A client with the sponsor's key, or with an AUDIT key to detect kickbacks.
        projection: The projection that stores the postings.
        grants: The grants to report on.
        accounts: More provider or grantee accounts to check for kickbacks. Readable accounts that a
            grant paid are included automatically.

    Raises:
        InvalidArgument: The key cannot read a grant's account or one of `accounts`.
        TallystickError: A read failed.
    """
    own = [grant_account(each.terms.grant) for each in grants]
    pools = [each.terms.pool_account for each in grants]
    compared = compare(client, projection, list(dict.fromkeys([*own, *pools])))
    with projection.snapshot():
        reports = [
            report_of(
                each,
                _columns(projection, account),
                _all_postings(projection, account),
                _all_postings(projection, pool),
            )
            for each, account, pool in zip(grants, own, pools, strict=True)
        ]
    paid_to = dict.fromkeys(row.account for report in reports for row in report.paid)
    owners = dict(_account_owners(client, list(paid_to)))
    followed = list(dict.fromkeys([*owners, *accounts]))
    catch_up(client, projection, followed)
    books = {account: _all_postings(projection, account) for account in followed}
    opposite = {AccountId(posting.counterparty) for each in books.values() for posting in each}
    owners.update(
        _account_owners(client, sorted({*followed, *opposite} - {*owners, AccountId(b"")}))
    )
    charges = _charges_by_call((x for each in books.values() for x in each), Side.CREDIT)
    for index, account in enumerate(own):
        report = with_passed(reports[index], books, owners)
        # Only a call's payee has its whole cost in its history.
        share = None if report.unread else _share(_all_postings(projection, account), charges)
        reports[index] = replace(report, share_millionths=share)
    return Gathered(tuple(reports), owners, compared)


def _charges_by_call(postings: Iterable[Posting], side: Side) -> Counter[_Call]:
    """Totals the charges on one side by call: by their hold, or a METER by its sequence number."""
    charges = Counter[_Call]()
    for each in postings:
        if each.cause in CHARGES and each.side is side:
            charges[each.sequence if each.cause == "METER" else each.origin] += each.amount
    return charges


def _share(own: Sequence[Posting], costs: Counter[_Call]) -> int | None:
    """Returns what a grant paid of the calls that it funded, in millionths, rounded down.

    `own` are the postings of the grant's account, and `costs` has each call's whole cost, whoever
    paid it. A call counts even if the grant only reserved a share (PIN), but not if `costs` lacks
    it. Returns None if no call counts.
    """
    paid = _charges_by_call(own, Side.DEBIT)
    calls = [x for x in {*paid, *(x.origin for x in own if x.cause == "PIN")} if costs[x]]
    if not calls:
        return None
    return RATIO_UNITS * sum(paid[x] for x in calls) // sum(costs[x] for x in calls)


def _all_postings(projection: Projection, account: AccountId) -> list[Posting]:
    return list(projection.postings(account, 0, _END_NS))


def _columns(projection: Projection, account: AccountId) -> Columns:
    followed = projection.followed(account)
    return Columns() if followed is None else followed.columns


def _account_owners(
    client: Client, accounts: Sequence[AccountId]
) -> Iterator[tuple[AccountId, PrincipalId]]:
    for account, row in zip(accounts, client.accounts.get_many(accounts), strict=True):
        if row is not None:
            yield account, row.owner
