"""Updates the cache for the accounts that a principal's bill needs."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import Final

from tallystick.statements.internal import CachedBills
from tallystick.statements.reports import Dimension, EntryKind, Selection, sums
from tallystick.texts.timestamps import LAST_NS
from tallystick_cli.commands.bill.trading_accounts import (
    busiest_first,
    unexplained,
    with_open_claims,
)
from tallystick_cli.support.history_cache import caches_for_bills, current_projection
from tallystick_cli.support.output import CommandFailed
from tallystick_cli.support.report_period import Period, accounts_of, iter_exports
from tallystick_cli.support.session import Session
from tallystick_cli.support.sponsored_grants import sponsored_grants
from tallystick_ledger.ids import AccountId
from tallystick_ledger.state_rows import AccountRow

# So many accounts are read without asking whether the bill needs them.
FEW_ACCOUNTS: Final = 32
_GROWTH: Final = 8


@contextmanager
def current_bills(
    opened: Session, period: Period, *, rebuild: bool
) -> Iterator[tuple[CachedBills, int]]:
    """Yields the signer's bills within one snapshot, and the time before which they are complete.

    The cache is first updated for the signer's busiest accounts. It is updated again with more
    accounts while others have dealings that it does not show, and finally with the accounts of the
    grants that have paid other sellers.

    Raises:
        CommandFailed: The cache does not match the ledger.
    """
    own = accounts_of(opened, opened.client.principal, None)
    read, waiting = _first_accounts(opened, own)
    complete_ns = LAST_NS
    while True:
        with _updated(opened, read, period, rebuild=rebuild) as (found, log_time_ns):
            bills = replace(found, unread={row.account for row in own} - {*read})
            complete_ns = min(complete_ns, log_time_ns)
            needed = unexplained(opened, bills, waiting) if waiting else set()
            waiting = [each for each in waiting if each in needed]
            grants = [] if waiting else _grants_that_paid_others(opened, bills)
            if not (waiting or grants):
                yield bills, complete_ns
                return
        if grants:
            break
        count = _GROWTH * len(read)
        read, waiting = [*read, *waiting[:count]], waiting[count:]
    with _updated(opened, [*read, *grants], period, rebuild=rebuild) as (with_grants, _):
        yield replace(with_grants, unread=bills.unread), complete_ns


def _first_accounts(
    opened: Session, own: list[AccountRow]
) -> tuple[list[AccountId], list[AccountId]]:
    """Returns the accounts to read in any case, and the others."""
    if len(own) <= FEW_ACCOUNTS:
        return [row.account for row in own], []
    accounts = busiest_first(opened, own)
    first = {*accounts[:FEW_ACCOUNTS]} | with_open_claims(opened)
    return [x for x in accounts if x in first], [x for x in accounts if x not in first]


@contextmanager
def _updated(
    opened: Session, accounts: list[AccountId], period: Period, *, rebuild: bool
) -> Iterator[tuple[CachedBills, int]]:
    """Updates the local history cache for `accounts`, and yields their bills from one snapshot.

    It also yields the log time before which the bills are complete.

    Raises:
        CommandFailed: A balance in the cache differs from the ledger's.
    """
    caches = caches_for_bills(opened, accounts)
    current = current_projection(opened, accounts, period.from_ns, caches, rebuild=rebuild)
    with current as (cache, compared), cache.snapshot():
        if compared.differing:
            raise CommandFailed(
                "The local history cache does not match the ledger.",
                advice="Rebuild it with --rebuild.",
            )
        exported = [*iter_exports(opened, cache, accounts, period)]
        yield CachedBills(cache, exported, period.from_ns, period.to_ns), compared.log_time_ns


def _grants_that_paid_others(opened: Session, bills: CachedBills) -> list[AccountId]:
    """Returns the period's grants that have spent more than their sponsor has received from them.

    Such a grant has paid another seller, which only the grant's own history shows. The histories of
    the other grants are not read, because there can be many: a shop that gives trial credit has a
    grant for each customer.
    """
    if not bills.grants:
        return []
    # `debits_posted` covers a grant's whole life, including funds that it has returned to its pool.
    # So it is compared with the sponsor's credits of all times and kinds.
    all_credits = Selection(bills.accounts, kinds=list(EntryKind))
    by_source = sums(bills.projection, all_credits, Dimension.COUNTERPARTY)
    received = {group.counterparty: total.charged for group, total in by_source.items()}
    rows = opened.client.accounts.get_many([*bills.grants])
    spenders = {
        row.account for row in rows if row and row.debits_posted > received.get(row.account, 0)
    }
    if not spenders:
        return []
    sponsor, period = opened.client.signer.principal, (bills.from_ns, bills.to_ns)
    grants = sponsored_grants(opened.client, sponsor, *period, among=[*spenders])
    return [each.account.account for each in grants if each.account.account in spenders]
