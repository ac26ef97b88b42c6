"""Finds a sponsor's grants, including those that the ledger has pruned.

A grant's row is pruned 90 days after it was settled. Its account remains, and that account's
history has the terms.
"""

from collections.abc import Iterable, Sequence
from dataclasses import fields

from tallystick.client import Client
from tallystick.errors import ProtocolError
from tallystick.reading.history import HistoryFilter, Outcome
from tallystick.resources.grants import GrantState
from tallystick.texts.timestamps import LAST_NS
from tallystick_cli.support.posted_records import first_or_none
from tallystick_ledger.ids import AccountId, GrantId, PrincipalId, TimestampNs
from tallystick_ledger.limits import CORRECTION_WINDOW_NS
from tallystick_ledger.records import Grant, Kind
from tallystick_ledger.state_rows import AccountFlags, AccountRow, GrantRow, GrantStatus


def sponsored_grants(
    client: Client,
    sponsor: PrincipalId,
    from_ns: int = 0,
    to_ns: int = LAST_NS,
    among: Sequence[AccountId] | None = None,
) -> list[GrantState]:
    """Returns the grants that were made before `to_ns` and not settled before `from_ns`, by ID.

    Each pruned grant costs up to two reads, so `among` can limit them to those accounts.
    """
    accounts: list[AccountRow] = []  # read first, so that a new grant does not look pruned
    if from_ns < client.now_ns() - CORRECTION_WINDOW_NS:
        rows: Iterable[AccountRow | None] = (
            client.rows(AccountRow, sponsor) if among is None else client.accounts.get_many(among)
        )
        accounts = [x for x in rows if x and x.owner == sponsor and x.flags & AccountFlags.GRANT]
    found = {each.account.account: each for each in client.grants(sponsor)}
    executed = HistoryFilter(outcome=Outcome.EXECUTED, since_ns=from_ns)
    for row in (each for each in accounts if each.account not in found):
        if last := first_or_none(client.history(row.account, wanted=executed, page_size=1)):
            found[row.account] = GrantState(_terms(client, row, last.timestamp_ns), row)
    return [
        each
        for _, each in sorted(found.items())
        if each.sponsor == sponsor
        and each.terms.created_at_ns < to_ns
        and not 0 < each.terms.settled_at_ns < from_ns
    ]


def _terms(client: Client, account: AccountRow, settled_at_ns: TimestampNs) -> GrantRow:
    wanted = HistoryFilter((Kind.GRANT, Kind.CLAW_BACK), Outcome.EXECUTED)
    entries = {x.kind: x for x in client.history(account.account, wanted=wanted, with_conts=True)}
    made, clawed_back = entries.get(Kind.GRANT), entries.get(Kind.CLAW_BACK)
    if made is None or not isinstance(record := made.record, Grant):
        raise ProtocolError(f"The history of grant {account.account.hex()} has no GRANT record.")
    return GrantRow(
        **{x.name: getattr(record, x.name) for x in fields(GrantRow) if hasattr(record, x.name)},
        grant=GrantId(account.account),
        created_at_ns=made.timestamp_ns,
        ended_at_ns=clawed_back.timestamp_ns if clawed_back else record.expires_at_ns,
        settled_at_ns=settled_at_ns,
        status=GrantStatus.CLAWED_BACK if clawed_back else GrantStatus.EXPIRED,
    )
