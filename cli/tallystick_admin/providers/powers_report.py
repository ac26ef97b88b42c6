"""The report of `tallystick provider list`: who holds which power, and who can act alone."""

from collections.abc import Iterator
from typing import Final

from tallystick.limits import MAX_PAGE_RECORDS
from tallystick.reading.powers import Powers
from tallystick_admin.certificates import ListedAuthority, authorities_in
from tallystick_admin.providers.units import read_units, unit_warnings
from tallystick_cli.support.formatting import counted, join_names
from tallystick_cli.support.operators.group import Group, minority_warnings, quorum_warnings
from tallystick_cli.support.operators.pending_votes import adds_vote, summarize
from tallystick_cli.support.operators.providers import Providers, provider_name
from tallystick_cli.support.output import Report, Table
from tallystick_cli.support.posted_records import try_read
from tallystick_ledger.governance.membership import Member, Membership
from tallystick_ledger.records import NodeRole, Scope

_INCOMPLETE: Final = (
    "This list is incomplete: only an OPERATE or AUDIT key may read the operators, their keys and "
    "the units."
)


def powers_report(providers: Providers, membership: Membership, ca_pem: bytes) -> Report:
    powers, authorities = providers.powers, authorities_in(ca_pem)
    nodes = [*membership.members.values(), *membership.invited.values()]
    group = Group.read(providers.opened.client, powers, membership.table)
    warnings = [*group.warnings, *_warnings(providers, authorities)]
    next_id = max(membership.known) + 1
    units = read_units(providers.opened.client, powers.units if powers else ())
    warnings += unit_warnings(providers, units)
    data = {
        "complete": powers is not None,
        "quorum": powers and powers.quorum,
        "next_raft_id": next_id,
        "nodes": [_node_data(providers, group, each) for each in nodes],
        "keys": [
            {
                "public_key": each.key.hex(),
                "scope": each.scope.name.lower(),
                "principal": each.principal.hex(),
                "holder": providers.name(each.principal),
            }
            for each in providers.keys
        ],
        "authorities": [
            {"fingerprint": x.fingerprint.hex(), "holder": x.holder or None} for x in authorities
        ],
        "units": [each.data() for each in units],
        "waiting": [*group.waiting.values()],
        "warnings": warnings,
    }
    rows = [
        *((provider_name(x.raft_id), _describe_role(group, x), x.client_address) for x in nodes),
        *(
            (providers.name(x.principal), f"{x.scope.name} key", x.key.hex())
            for x in providers.keys
        ),
        *(
            (x.holder or "unknown", "certificate authority", x.fingerprint.hex())
            for x in authorities
        ),
    ]
    rows.sort(key=lambda row: (not row[0].startswith("provider-"), len(row[0]), row[0]))
    summary = f"{counted(len(membership.members), 'node')}."
    if powers is not None:
        name = providers.opened.book.principal_name
        rows += ((name(x.row.issuer), x.describe_power(), x.row.issuer.hex()) for x in units)
        summary += (
            f" {counted(len(powers.operators), 'operator')}, of whom {powers.quorum} must sign."
        )
    return Report(
        data,
        f"{summary} The next provider to join gets the number {next_id}.",
        [*group.facts, *(("warning", each) for each in warnings)],
        Table(("holder", "power", "which"), rows),
    )


def _describe_role(group: Group, node: Member) -> str:
    wish, role = group.nodes[node.raft_id].wish, f"{node.role.name.lower()} node"
    if wish is node.role:
        return role
    return f"{role}, {'leaving' if wish is NodeRole.GONE else 'joining'}"


def _node_data(providers: Providers, group: Group, node: Member) -> dict[str, object]:
    operator = providers.operator_of.get(node.raft_id)
    return {
        "raft_id": node.raft_id,
        "role": node.role.name.lower(),
        "wanted_role": group.nodes[node.raft_id].wish.name.lower(),
        "address": node.client_address,
        "operator": operator and operator.hex(),
    }


def _warnings(providers: Providers, authorities: list[ListedAuthority]) -> Iterator[str]:
    if providers.powers is None:
        yield _INCOMPLETE
    else:
        yield from _key_warnings(providers, providers.powers)
    holders = join_names([each.holder or "an unknown holder" for each in authorities])
    yield (
        f"A certificate authority can impersonate nodes to clients alone: {holders}. Each CA names "
        "its holder itself."
    )


def _key_warnings(providers: Providers, powers: Powers) -> Iterator[str]:
    yield from quorum_warnings(len(powers.operators), powers.quorum)
    for each in powers.keys:
        if each.principal not in powers.operators:
            yield (
                f"{providers.name(each.principal)} is no longer an operator, but its "
                f"{each.scope.name} key still works. Run `tallystick key revoke {each.key.hex()}`."
            )
    pending = try_read(providers.opened.client.orders, [])
    if joins := [each for each in pending if adds_vote(each.record, powers)]:
        yield from (f"Proposal {summarize(providers, each)} would add a vote." for each in joins)
        count = len(powers.operators)
        yield from minority_warnings(count + len(joins), powers.quorum, count)
    if len(powers.units) >= MAX_PAGE_RECORDS:
        yield f"Only the first {MAX_PAGE_RECORDS:,} units are listed."
    if any(each.scope is Scope.AUDIT for each in powers.keys):
        yield "Each AUDIT key alone reads every balance and payment, as does each node."
    yield "Each OPERATE or REGISTER key alone can register principals, and units with free symbols."
