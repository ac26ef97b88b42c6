"""Reads a principal's bills for a period from the projection's sums."""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cached_property

from tallystick.reading.posting import Side
from tallystick.statements import reports
from tallystick.statements._figures import (
    Figures,
    Group,
    Payer,
    Payers,
    Sum,
    classify_payer,
    compute_figures,
)
from tallystick.statements._sales import read_payers
from tallystick.statements.bills import NO_MODEL, Bill, _bill_of_sales
from tallystick.statements.cache import _corrections, _sums
from tallystick.statements.cache._tables import Tables
from tallystick.statements.cache.sqlite_projection import Projection
from tallystick.statements.exports.export_rows import Exported
from tallystick.statements.reports import Dimension, EntryKind, Selection, _billed_sums
from tallystick_ledger.ids import AccountId, UnitId, issuance_account

_Unit = tuple[str, int]  # symbol and decimals
Bills = dict[tuple[bytes, _Unit], Bill]


@dataclass(frozen=True)
class CachedBills:
    """Use it within one snapshot.

    `exported` has the principal's accounts, and those of its grants that paid other sellers.
    `unread` are its other accounts, which have sold nothing and dealt only with exported ones.
    """

    projection: Projection
    exported: Sequence[Exported]
    from_ns: int
    to_ns: int
    unread: Collection[bytes] = frozenset()

    @cached_property
    def grants(self) -> set[AccountId]:
        return {grant for of in self.exported for grant in self.projection.given(of.account)}

    @cached_property
    def accounts(self) -> dict[AccountId, Exported]:
        """The principal's accounts, without those of its grants."""
        return {of.account: of for of in self.exported if of.account not in self.grants}

    @cached_property
    def own_accounts(self) -> dict[bytes | None, set[AccountId]]:
        """For each account, the accounts and grants of its owner. An export can have several."""
        owned = defaultdict[bytes, set[AccountId]](set)
        for of in self.accounts.values():
            owned[of.owner] |= {of.account, *self.projection.given(of.account)}
        return {of.account: owned[of.owner] for of in self.accounts.values()}

    def is_own(self, account: bytes | None) -> bool:
        return account in self.grants or account in self.accounts or account in self.unread

    def sales(
        self,
        accounts: Collection[AccountId],
        customers: Collection[bytes] | None,
        *,
        by_model: bool,
    ) -> Bills:
        """Returns what these accounts have sold, as one bill for each customer and unit.

        `customers` limits the result to those payer accounts. None means all.
        """
        by = [Dimension.MODEL] if by_model else []
        sales = defaultdict[tuple[bytes, _Unit], list[tuple[Group, Sum]]](list)
        for of in map(self.accounts.__getitem__, accounts):
            for group, made in self._sold(of.account, customers, *by).items():
                sales[group.customer or b"", (of.unit, of.exponent)].append((group, made))
        return {key: _bill_of_sales(lines, self._payers) for key, lines in sales.items()}

    def purchases(self, accounts: Collection[AccountId], *, by_model: bool) -> Bills:
        """Returns what these accounts have bought, as one bill for each account.

        It leaves out what the principal's grants have paid, and so also the refunds of that. A
        purchase from the same owner counts only as a sale.
        """
        by = [Dimension.MODEL] if by_model else []
        bills = defaultdict[tuple[bytes, _Unit], Bill](Bill)
        for of in map(self.accounts.__getitem__, accounts):
            for group, made in self._bought(of.account, *by).items():
                if classify_payer(group, self._payers) is Payer.CUSTOMER:
                    bill, model = bills[of.account, (of.unit, of.exponent)], group.model or NO_MODEL
                    bill.models.setdefault(model, Sum()).add(made)
                    bill.purchases.setdefault((group.provider or b"", model), Sum()).add(made)
        return dict(bills)

    def sponsored(self, pools: Collection[AccountId]) -> dict[_Unit, int]:
        """Returns what the grants that these accounts funded paid other sellers, less refunds."""
        tracked, totals = {of.account for of in self.exported}, Counter[_Unit]()
        for pool in pools:
            # The pool itself is a source because it receives the refunds for its ended grants.
            # A grant that is not exported has paid no other seller.
            sources = [pool, *self.projection.given(pool) & tracked]
            paid = (line for source in sources for line in self._paid(source).items())
            of = self.accounts[pool]
            totals[of.unit, of.exponent] += compute_figures(paid, self._payers).paid_by_sponsors
        return {unit: amount for unit, amount in totals.items() if amount}

    def by_key(
        self, account: AccountId, side: Side, customers: Collection[bytes] | None
    ) -> dict[tuple[bytes, bytes], tuple[int, Figures]]:
        """Returns the number of charges and the figures for each customer and end user.

        `side` is CREDIT for the account's sales, or DEBIT for its purchases. The customer of a
        purchase is `account` itself, so a `customers` filter without it matches no purchase.
        What the principal's grants paid the principal (`Payer.SELLER`) is left out.
        """
        if side is Side.CREDIT:
            sums = self._sold(account, customers, Dimension.END_USER)
        elif customers is None or account in customers:
            sums = self._bought(account, Dimension.END_USER)
        else:
            return {}
        lines = defaultdict[tuple[bytes, bytes], list[tuple[Group, Sum]]](list)
        for group, made in sums.items():
            if classify_payer(group, self._payers) is not Payer.SELLER:
                lines[group.customer or account, group.end_user or b""].append((group, made))
        return {
            key: (sum(made.charges for _, made in own), compute_figures(own, self._payers))
            for key, own in lines.items()
        }

    @cached_property
    def _payers(self) -> Payers:
        found = read_payers(self.projection, Selection(self.accounts, self.from_ns, self.to_ns))
        return replace(found, own_accounts=self.own_accounts)

    def _sold(
        self, account: AccountId, customers: Collection[bytes] | None, *by: Dimension
    ) -> dict[Group, Sum]:
        selection = Selection([account], self.from_ns, self.to_ns, customers=customers)
        return _billed_sums(self.projection, selection, *by)

    def _bought(self, account: AccountId, *by: Dimension) -> dict[Group, Sum]:
        own = self.own_accounts.get(account, ())
        return {x: made for x, made in self._paid(account, *by).items() if x.provider not in own}

    def _paid(self, account: AccountId, *by: Dimension) -> dict[Group, Sum]:
        """Returns an account's payments as its sellers see them, with it as the counterparty.

        A sponsor's cache does not know for whom a grant paid, so those sums have no customer.
        """
        period, is_grant = (self.from_ns, self.to_ns), account in self.grants
        sums = _billed_sums(self.projection, Selection([account], *period, Side.DEBIT), *by)
        found = {
            group._replace(customer=None if is_grant else account, counterparty=account): made
            for group, made in sums.items()
        }
        # The sums mix the refunds for ended grants with the account's own lines without a model.
        to_pool = Counter[tuple[bytes | None, bytes | None]]()
        with self.projection.snapshot() as db:
            # Only a pool receives such refunds, and a grant is not a pool.
            refunds = () if is_grant else _corrections.refunds_to_pool(Tables(db, account), *period)
            for seller, end_user, amount in refunds:
                to_pool[seller, end_user if Dimension.END_USER in by else None] += amount
        # Move those refunds to lines without a customer, like the grants' payments.
        for group, made in [*found.items()]:
            amount = 0 if group.model else to_pool[group.provider, group.end_user]
            if amount:
                made.given_back -= amount
                found[group._replace(customer=None)] = Sum(given_back=amount)
        return {group: made for group, made in found.items() if made != Sum()}

    def transfers(self, payers: Collection[bytes] | None) -> dict[UnitId, int]:
        """Returns what others have transferred to the principal, less what it has returned.

        The cache books every credit that is not a sale as a transfer. This leaves out exchanges,
        netting, newly issued money, and moves between the principal's own accounts and grants.
        `payers` limits the result to those accounts. None means all.
        """
        period, kinds = (self.from_ns, self.to_ns), [EntryKind.TRANSFER]
        selection = Selection(self.accounts, *period, counterparties=payers, kinds=kinds)
        received = reports.net_amounts(self.projection, selection, Dimension.COUNTERPARTY)
        # `_swaps` only lowers amounts in `received`, so its queries are skipped if there are none.
        for unit, payer, amount in self._swaps() if received else ():
            if (unit, payer) in received:
                received[unit, payer] -= amount
        totals = Counter[UnitId]()
        for (unit, payer), amount in received.items():
            if not self.is_own(payer) and payer != issuance_account(unit):
                totals[unit] += amount
        return {unit: amount for unit, amount in totals.items() if amount}

    def _swaps(self) -> Iterator[tuple[UnitId, bytes, int]]:
        """Yields the unit, payer and amount of each credit by an exchange or by netting.

        The cache lacks a row's cause, but only these records also debit an account in another unit.
        """
        states = [state for each in self.accounts if (state := self.projection.followed(each))]
        with self.projection.snapshot() as db:
            keys = {each.account: Tables(db, each.account).key for each in states}
            in_other_units = {
                unit: [keys[each.account] for each in states if each.unit != unit]
                for unit in {each.unit for each in states}
            }
            for state in states:
                if others := in_other_units[state.unit]:
                    tables, period = Tables(db, state.account), (self.from_ns, self.to_ns)
                    for payer, amount in _sums.credits_beside_debits(tables, others, *period):
                        yield state.unit, payer, amount
