"""Derives a simulated ledger's membership from the MEMBERS blocks that its nodes have applied.

Simulated ledgers use released rules, which do not support MEMBERS, so the block is in the log but
has no effect. This module decides from the log alone whether it counts, like the newest rules but
without proposals: the record gives its configuration's number, nodes are learners before they vote,
and a removed node never returns. Each run of a node has its own `MembershipLog`, so a node with a
different log has a different membership.
"""

from dataclasses import replace
from typing import Final

from tallystick_ledger.governance.membership import Member, Membership
from tallystick_ledger.records import Members, NodeKeys, NodeRole
from tallystick_node.consensus.block_continuity import changes_members

_RECORD: Final = slice(320, 448)
_NONCE: Final = bytes([1] * 16)


def members_record(node: Member, role: NodeRole, number: int) -> bytes:
    """Builds the record that gives a node a new role in the numbered configuration."""
    keys = NodeKeys(node.transport_identity, node.ledger_key, node.cosigner_key)
    return Members(role, node.raft_id, number, keys).encode(_NONCE)


class MembershipLog:
    """The membership history according to one node's log."""

    def __init__(self, everybody: Membership, voters: tuple[int, ...]) -> None:
        """Starts the history with the initial voters.

        Args:
            everybody: All nodes that can ever join, with their keys and addresses.
            voters: The Raft ids of the initial voters.
        """
        self._everybody = everybody.members
        first = Membership({raft_id: self._everybody[raft_id] for raft_id in voters})
        self._memberships = [(0, first)]

    @property
    def newest(self) -> Membership:
        """The current membership."""
        return self._memberships[-1][1]

    def applied(self, index: int, payload: bytes) -> Membership | None:
        """Records an applied entry and returns the new membership if it changed."""
        if not changes_members(payload):
            return None
        record, now = Members.decode(payload[_RECORD]), self.newest
        raft_id, node = record.raft_id, now.members.get(record.raft_id)
        allowed = {
            NodeRole.LEARNER: node is None and raft_id not in now.gone,
            NodeRole.VOTER: node is not None and node.role is NodeRole.LEARNER,
            NodeRole.GONE: node is not None and now.voters != {raft_id},
        }
        if record.number != now.number + 1 or not allowed[record.role]:
            return None
        membership = now.after(record)
        members = {
            raft_id: replace(self._everybody[raft_id], role=member.role)
            for raft_id, member in membership.members.items()
        }
        self._memberships.append((index, replace(membership, members=members)))
        return self.newest

    def deciding(self, index: int) -> list[frozenset[int]]:
        """Returns the voter sets that may have committed an entry: the last two before it.

        The leader may not have applied the latest change when it commits the entries after it.
        """
        before = [membership.voters for since, membership in self._memberships if since < index]
        return before[-2:]
