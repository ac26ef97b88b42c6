"""Options and helpers for commands that report on accounts over a period."""

from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from datetime import tzinfo
from functools import partial
from typing import Annotated, Final, TypeAlias

import typer

from tallystick.errors import AccessDenied, ArchiveUnavailable, InvalidArgument
from tallystick.reading.history import HistoryFilter, Outcome
from tallystick.reading.posting import Side
from tallystick.resources.grants import GrantState
from tallystick.statements.cache.sqlite_projection import Projection
from tallystick.statements.exports.export_rows import Exported
from tallystick.statements.internal import SlimProjection, paying_grants
from tallystick.statements.reports import Dimension, EntryKind, Selection, sums
from tallystick.texts.timestamps import LAST_NS, parse_instant, parse_zone
from tallystick_cli.support.session import Owns, Session
from tallystick_cli.support.sponsored_grants import sponsored_grants
from tallystick_ledger.ids import AccountId, NameId, PrincipalId, grant_account
from tallystick_ledger.records import Account, AccountOperation, Kind
from tallystick_ledger.state_rows import AccountFlags, AccountRow

FILE_NAME: Final = "tallystick-statements.sqlite"
SLIM_FILE_NAME: Final = "tallystick-bills.sqlite"

AccountsOption: TypeAlias = Annotated[
    list[str] | None,
    typer.Option("--account", "-a", help="Account to include, by name or ID. Repeatable."),
]
PrincipalOption: TypeAlias = Annotated[
    str,
    typer.Option(
        "--principal",
        help="Include this principal's accounts, and the grants it sponsors.",
    ),
]
FromOption: TypeAlias = Annotated[
    str,
    typer.Option(
        "--from",
        metavar="DATE",
        help="Start of the period, such as 2026-12-01 or 2026-12-01T18:00. Default: the "
        "beginning of the history.",
    ),
]
ToOption: TypeAlias = Annotated[
    str,
    typer.Option(
        "--to",
        metavar="DATE",
        help="End of the period, exclusive: the first day after it. Default: now.",
    ),
]
ZoneOption: TypeAlias = Annotated[
    str,
    typer.Option("--zone", help="Time zone for dates and times, such as Europe/Berlin."),
]
RebuildOption: TypeAlias = Annotated[
    bool, typer.Option("--rebuild", help="Rebuild the local history cache from the ledger.")
]


@dataclass(frozen=True, slots=True)
class Period:
    """A half-open time range, and the time zone that defines its days and months."""

    from_ns: int
    to_ns: int
    zone: tzinfo


def parse_period(start: str, end: str, zone: str) -> Period:
    """Parses a period's bounds and time zone. An empty bound is unlimited.

    Raises:
        InvalidArgument: A date or the zone is invalid, or the period is empty.
    """
    found = parse_zone(zone)
    from_ns = parse_instant(start, found) if start else 0
    to_ns = parse_instant(end, found) if end else LAST_NS
    if from_ns >= to_ns:
        raise InvalidArgument(
            "The period is empty: its end must be after its start.",
            advice="The end date is exclusive: June is 2026-06-01 to 2026-07-01.",
        )
    return Period(from_ns, to_ns, found)


def owner_selector(accounts: list[str] | None, principal: str) -> str | Owns | None:
    if accounts or not principal:
        return accounts[0] if accounts else None
    return lambda opened, signer: signer.principal == opened.book.principal(principal)


def resolve_accounts(
    opened: Session,
    accounts: list[str] | None,
    principal: str,
    period: Period | None = None,
) -> list[AccountId]:
    """Resolves `--account` and `--principal` to a list of distinct account IDs.

    A principal's accounts include those of the grants that it sponsored in `period`. Without a
    period, these are the grants that the ledger has not pruned.

    Raises:
        InvalidArgument: No account was given, or the key can read none of the principal's.
    """
    found = [opened.book.account(name) for name in accounts or ()]
    if principal:
        owner = opened.book.principal(principal)
        found += [row.account for row in accounts_of(opened, owner, period)]
        found += [grant_account(x.terms.grant) for x in _sponsored_grants(opened, owner, period)]
    if not found:
        raise InvalidArgument("No account was specified.", advice="Add --account or --principal.")
    return list(dict.fromkeys(found))


def accounts_of(opened: Session, owner: PrincipalId, period: Period | None) -> list[AccountRow]:
    """Returns a principal's accounts in the address book, and then its others on the ledger,
    unless they were opened after the period: that would change a past report.

    Raises:
        InvalidArgument: The key can read none of them.
    """
    client, special = opened.client, AccountFlags.ISSUANCE | AccountFlags.GRANT
    rows = {}
    with suppress(AccessDenied):  # another's key
        rows = {row.account: row for row in client.rows(AccountRow, owner)}
    noted = dict.fromkeys(entry.id for entry in opened.book.accounts.values())
    unlisted = client.accounts.get_many([each for each in noted if each not in rows])
    rows |= {row.account: row for row in unlisted if row and row.owner == owner}
    found = [rows.pop(each) for each in noted if each in rows]
    is_past = period is not None and period.to_ns < client.now_ns()
    for row in rows.values():
        if row.flags & special:
            continue
        if not (period and is_past) or _existed_before(opened, row.account, period.to_ns):
            found.append(row)
    if not found:
        raise InvalidArgument(
            f"{opened.book.principal_name(owner)} has no account that this key can read.",
            advice="Pass a key of the accounts' owner: -k NAME.",
        )
    return found


def _existed_before(opened: Session, account: AccountId, at_ns: int) -> bool:
    try:
        return any(
            opened.client.history(account, wanted=HistoryFilter(until_ns=at_ns), page_size=1)
        )
    except ArchiveUnavailable:
        # The nodes may still have the log since `at_ns`. The account existed before that time
        # unless this log shows it being opened.
        later = HistoryFilter((Kind.ACCOUNT,), Outcome.EXECUTED, since_ns=at_ns)
        return not any(
            isinstance(each.record, Account) and each.record.operation is AccountOperation.OPEN
            for each in opened.client.history(account, wanted=later)
        )


def iter_exports(
    opened: Session, kept: Projection, accounts: Iterable[AccountId], period: Period
) -> Iterator[Exported]:
    """Yields each account's postings and usage for the period.

    Raises:
        InvalidArgument: A unit is not in the address book.
    """
    for account in accounts:
        state = kept.followed(account)
        if state is None:
            continue
        measure = opened.unit_format(state.unit)
        if measure is None:
            raise InvalidArgument(
                f"Unit {state.unit.hex()} is not in the address book, so its decimals are unknown.",
                advice="Add it with `tallystick unit add`.",
            )
        yield Exported(
            account,
            state.owner,
            measure.symbol,
            measure.exponent,
            kept.postings(account, period.from_ns, period.to_ns),
            kept.usages(account, period.from_ns, period.to_ns),
            partial(kept.last_sequence, account),
            partial(kept.counterparty, account),
            partial(kept.returns_transfer, account),
        )


def _sponsored_grants(
    opened: Session, principal: PrincipalId, period: Period | None
) -> list[GrantState]:
    if period is not None:
        return sponsored_grants(opened.client, principal, period.from_ns, period.to_ns)
    return [each for each in opened.client.grants(principal) if each.sponsor == principal]


def names_of_grants(
    opened: Session,
    kept: Projection,
    accounts: Iterable[AccountId],
    period: Period,
    *,
    of_others: bool = True,
) -> dict[AccountId, str]:
    """Returns a label such as "grant for alice" for the account of each grant in a report.

    It covers the grants that the accounts' owners sponsor. With `of_others` and a full cache, it
    also covers other sponsors' grants that pay the accounts.
    """
    found = {}
    followed = [state for each in accounts if (state := kept.followed(each)) is not None]
    shown, bounds = {state.account for state in followed}, (period.from_ns, period.to_ns)
    for state in followed:
        if funded := kept.given(state.account):
            shown |= funded & _counterparties(kept, state.account, period)
        paying = paying_grants(kept, state.account, *bounds) if of_others else {}
        for grant, payer in paying.items():
            found[grant] = f"grant for {opened.book.account_name(payer)}"
    for owner in dict.fromkeys(state.owner for state in followed):
        for given in sponsored_grants(opened.client, owner, *bounds, among=[*shown]):
            grantee = opened.book.principal_name(given.terms.grantee)
            found[grant_account(given.terms.grant)] = f"grant for {grantee}"
    return found


def _counterparties(kept: Projection, account: AccountId, period: Period) -> set[bytes | None]:
    """Returns the accounts that a report from this cache can list opposite an account."""
    bounds = period.from_ns, period.to_ns
    if not isinstance(kept, SlimProjection):
        return {each.counterparty for each in kept.postings(account, *bounds)}
    sides = (Selection([account], *bounds, side, kinds=list(EntryKind)) for side in Side)
    return {x.counterparty for each in sides for x in sums(kept, each, Dimension.COUNTERPARTY)}


def name_texts(opened: Session, names: Iterable[bytes]) -> dict[bytes, str]:
    """Maps name IDs to their text. An unregistered ID maps to its hex form."""
    ids = sorted({NameId(name) for name in names if name})
    found = opened.client.names.get(ids) if ids else {}
    return {name: found[name].text if name in found else name.hex() for name in ids}


def resolve_name_ids(opened: Session, names: Iterable[bytes]) -> dict[bytes, str]:
    """Like `name_texts`, but appends the ID to a text that is ambiguous."""
    texts = name_texts(opened, names)
    counts = Counter(texts.values())
    return {
        name: text if counts[text] == 1 else f"{text} {name.hex()}" for name, text in texts.items()
    }
