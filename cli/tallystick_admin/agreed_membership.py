"""Determines the cluster's current membership from the nodes' status reports.

A single malicious node could report a false membership. A new node would then connect to the wrong
peers, and an operator could certify it for the hosts of omitted nodes. Two nodes must therefore
agree, unless only one responds.
"""

import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Final

from tallystick import Client
from tallystick.errors import ConnectionFailed
from tallystick_admin.errors import ClusterError
from tallystick_admin.node_status import POLL_S, all_statuses
from tallystick_ledger.errors import LedgerError
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.governance.membership import Member, Membership
from tallystick_ledger.governance.restore import encode_all
from tallystick_ledger.state_rows import NodeRow
from tallystick_proto.v1.ledger_pb2 import GetStatusResponse

# Allows time for all nodes to apply a recent membership change.
_AGREED_WITHIN_S: Final = 10.0
# A membership change is signed within a second or two while a majority is running.
_PROVED_WITHIN_S: Final = 30.0


def newest_status(ca_pem: bytes, endpoints: Sequence[str]) -> GetStatusResponse:
    """Returns the most up-to-date status that any node reports, including that node's view of the
    membership.

    This trusts a single node, so it is only for local clusters.

    Raises:
        ClusterError: No node is reachable.
    """
    found = all_statuses(ca_pem, endpoints)
    if not found:
        raise ClusterError("no other node is reachable")
    return found[0]


def agreed_membership(genesis: Genesis, ca_pem: bytes, endpoints: Sequence[str]) -> Membership:
    """Returns the membership that two nodes agree on or, if only one node responds, that node's
    membership.

    Each member includes every address that any node reported for it.

    Raises:
        ClusterError: No node is reachable, or no two agree.
    """
    deadline_s = time.monotonic() + _AGREED_WITHIN_S
    while True:
        statuses = all_statuses(ca_pem, endpoints)
        said = list(_reported_memberships(genesis, statuses))
        keys = [_comparison_key(each.known.values()) for each in said]
        for membership, own in zip(said, keys, strict=True):
            if len(said) == 1 or keys.count(own) > 1:
                members = membership.members.values()
                return replace(
                    membership,
                    members={
                        each.raft_id: _with_reported_addresses(each, said) for each in members
                    },
                )
        if not said:
            raise ClusterError("no node is reachable")
        if time.monotonic() > deadline_s:
            raise ClusterError(
                "the nodes do not agree on the membership: wait until all have caught up. If "
                "this persists, one of them is faulty or malicious"
            )
        time.sleep(POLL_S)


def require_proof(client: Client, membership: Membership) -> None:
    """Checks that a majority of the nodes has signed the given membership.

    Raises:
        ClusterError: The membership is false, or too recent to have been signed.
    """
    deadline_s = time.monotonic() + _PROVED_WITHIN_S
    while True:
        client.proofs.members()
        proved = {each.number: each for _, each in client.node_history.rosters}
        if membership.number in proved:
            break
        if time.monotonic() > deadline_s:
            raise ClusterError(
                "the latest membership change has not been signed by a majority yet: try again"
            )
        time.sleep(POLL_S)
    # The proof contains only the nodes' current keys, not their pending ones.
    members = [replace(each, next_identity=b"") for each in membership.members.values()]
    if _comparison_key(proved[membership.number].members.values()) != _comparison_key(members):
        raise ClusterError(
            "a node reported a membership that differs from the one a majority signed: "
            "investigate before continuing"
        )


def has_recorded_address(
    genesis: Genesis, ca_pem: bytes, endpoints: Sequence[str], raft_id: int, addresses: str
) -> bool:
    """Returns whether two nodes, or the only one that responds, have applied a proposal that gives
    a node these addresses.
    """
    tables = list(_reported_memberships(genesis, all_statuses(ca_pem, endpoints)))
    rows = [NodeRow.decode(row) for table in tables for row in NodeRow.split(table.rows)]
    # Without a proposal, the addresses come from the responding node's own settings.
    found = [(row.raft_id, row.addresses) for row in rows if row.ordered_at]
    return found.count((raft_id, addresses)) >= (1 if len(tables) == 1 else 2)


def agreed_restorations(client: Client, membership: Membership) -> bytes:
    """Returns the RESTORED file that a majority reports, or b"" if the ledger was never restored.

    A new node that starts without it is rejected permanently, so one node's word is not enough.
    Call this after the invitation: nodes do not respond while their log is empty.

    Raises:
        ConnectionFailed: Too few nodes agree.
    """
    quorum = min(membership.majority, len(client.endpoints))
    deadline_s = time.monotonic() + _AGREED_WITHIN_S
    while True:
        try:
            return encode_all(client.proofs.restorations(quorum=quorum)).encode()
        except ConnectionFailed:
            if time.monotonic() > deadline_s:
                raise
        time.sleep(POLL_S)


def _reported_memberships(
    genesis: Genesis, statuses: Sequence[GetStatusResponse]
) -> Iterator[Membership]:
    for status in statuses:
        with suppress(LedgerError, ValueError):
            yield Membership.from_rows(genesis, status.nodes)


def _comparison_key(nodes: Iterable[Member]) -> list[Member]:
    """Returns the members sorted by Raft ID and without addresses, for comparison.

    Addresses are dropped because each node takes those of the genesis nodes from its own settings.
    """
    return [
        replace(each, client_address="", peer_address="", more_client_addresses=())
        for each in sorted(nodes, key=lambda each: each.raft_id)
    ]


def _with_reported_addresses(member: Member, said: Sequence[Membership]) -> Member:
    known = [each.members[member.raft_id] for each in said if member.raft_id in each.members]
    more = dict.fromkeys(" ".join(each.addresses for each in known).split())
    return replace(member, more_client_addresses=tuple(more))
