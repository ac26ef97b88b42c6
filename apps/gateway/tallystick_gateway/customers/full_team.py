"""Makes room in a team that has as many members as the ledger allows keys."""

from asyncio import to_thread
from collections.abc import Sequence
from typing import Final

from tallystick_gateway import limits
from tallystick_gateway.customers.ledger_reads import read_ledger
from tallystick_gateway.customers.reconcile import Reconciler
from tallystick_gateway.customers.rules import team_full_error
from tallystick_gateway.store import members
from tallystick_gateway.store.members import MAIN, Member

_REMEMBERED_S: Final = 32 * 86_400  # longer than any monthly window


async def make_room(reconciler: Reconciler, joining: Sequence[Member]) -> None:
    """If a team is full, frees the keys of removed members whose spending no longer counts."""
    client, database, team = reconciler.client, reconciler.database, reconciler.team
    size = await to_thread(members.count, database, team.account)
    if size + len(joining) <= limits.MAX_TEAM_MEMBERS:
        return
    known = await to_thread(members.with_spend_keys, database, team.account)
    identities = {each.identity for each in (*known, *joining)} - {"", MAIN}
    if len(identities) <= limits.MAX_TEAM_MEMBERS or (owner := reconciler.owner) is None:
        return
    ledger = await read_ledger(client, team, (), owner, reconciler.unit)
    needed = {each.id for each in joining} | {each.id for each in known if each.is_active}
    freed = []
    for member in (x for x in known if x.identity in identities and x.id not in needed):
        own = ledger.limits.get(member.first_key, {}).values()
        is_recent = member.removed_at + _REMEMBERED_S >= ledger.now_ns // 10**9
        if not (is_recent and any(each.used_at(ledger.now_ns) for each in own)):
            freed.append(member)
    if len(identities) - len(freed) > limits.MAX_TEAM_MEMBERS:
        raise team_full_error()
    await reconciler.forget(freed, ledger, owner)
