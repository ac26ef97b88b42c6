"""Who the nodes of a ledger are, for commands by which operators sign something about them.

One hostile node could name others than there are: a newcomer would then connect to these, and an
operator would certify it for the hosts of nodes that were left out. So two nodes have to say the
same, unless only one answers.
"""

import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Final

from tallystick import Client
from tallystick_cluster.errors import ClusterError
from tallystick_cluster.node_status import POLL_S, all_statuses
from tallystick_ledger.errors import LedgerError
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.governance.membership import Member, Membership
from tallystick_proto.v1.ledger_pb2 import GetStatusResponse

# Nodes that have just applied a change, and others that are about to.
_AGREED_WITHIN_S: Final = 10.0
# A change of the nodes is proved within a second or two while a majority runs.
_PROVED_WITHIN_S: Final = 30.0
# The first version of the rules under which the nodes of a ledger can change.
_CHANGEABLE: Final = 3


def who_runs(ca_pem: bytes, endpoints: Sequence[str]) -> GetStatusResponse:
    """Returns the newest status of a ledger whose nodes can change, with its table of nodes.

    One node is believed: this is for clusters on this machine.

    Args:
        ca_pem: The authorities that its nodes' certificates are signed by.
        endpoints: Of its nodes.

    Raises:
        ClusterError: None answers, or their ledger cannot change its nodes.
    """
    found = all_statuses(ca_pem, endpoints)
    if not found:
        raise ClusterError("no other node answers")
    _require_changeable(found[0])
    return found[0]


def _require_changeable(status: GetStatusResponse) -> None:
    if status.rules_version < _CHANGEABLE:
        raise ClusterError("nodes can join and leave from version 3 of the ledger's rules on")


def agreed_membership(
    genesis: Genesis, ca_pem: bytes, endpoints: Sequence[str], *, to_change: bool = False
) -> Membership:
    """Returns the nodes of a ledger, each with all addresses that any node says it has.

    Args:
        genesis: Of the ledger.
        ca_pem: The authorities that its nodes' certificates are signed by.
        endpoints: Of its nodes.
        to_change: Whether its nodes are to change, which not every ledger can do.

    Raises:
        ClusterError: No node answers, no two say the same, or their ledger cannot change its nodes.
    """
    deadline_s = time.monotonic() + _AGREED_WITHIN_S
    while True:
        statuses = all_statuses(ca_pem, endpoints)
        if to_change and statuses:
            _require_changeable(statuses[0])
        said = list(_said(genesis, statuses))
        keys = [_keys(each.known.values()) for each in said]
        for membership, own in zip(said, keys, strict=True):
            if len(said) == 1 or keys.count(own) > 1:
                members = membership.members.values()
                return replace(
                    membership, members={each.raft_id: _reached(each, said) for each in members}
                )
        if not said:
            raise ClusterError("no node answers")
        if time.monotonic() > deadline_s:
            raise ClusterError(
                "the nodes do not agree on who belongs to the ledger: wait until all have caught "
                "up. If that does not help, one of them lies"
            )
        time.sleep(POLL_S)


def require_proof(client: Client, membership: Membership) -> None:
    """Requires that a majority of the nodes has signed that these are the members.

    Raises:
        ClusterError: It has not: the nodes that were asked lie, or all is too new.
    """
    deadline_s = time.monotonic() + _PROVED_WITHIN_S
    while True:
        client.proofs.members()
        proved = {each.number: each for _, each in client.node_history.rosters}
        if membership.number in proved:
            break
        if time.monotonic() > deadline_s:
            raise ClusterError("the last change of the nodes is not proved yet: try again")
        time.sleep(POLL_S)
    # A proof has the keys that count, and not those that a node is to have next.
    members = [replace(each, next_identity=b"") for each in membership.members.values()]
    if _keys(proved[membership.number].members.values()) != _keys(members):
        raise ClusterError("a node names other nodes than a majority has signed: find out why")


def _said(genesis: Genesis, statuses: Sequence[GetStatusResponse]) -> Iterator[Membership]:
    for status in statuses:
        with suppress(LedgerError, ValueError):
            yield Membership.from_rows(genesis, status.nodes)


def _keys(nodes: Iterable[Member]) -> list[Member]:
    """Returns nodes without addresses: each node knows the first ones by its own settings."""
    return [
        replace(each, client_address="", peer_address="", more_client_addresses=())
        for each in sorted(nodes, key=lambda each: each.raft_id)
    ]


def _reached(member: Member, said: Sequence[Membership]) -> Member:
    """Returns a node with the addresses that others know, too."""
    known = [each.members[member.raft_id] for each in said if member.raft_id in each.members]
    more = dict.fromkeys(" ".join(each.addresses for each in known).split())
    return replace(member, more_client_addresses=tuple(more))
