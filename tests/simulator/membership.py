"""Who belongs to a simulated ledger: by MEMBERS blocks that its nodes have applied.

Theory of operation
-------------------
Simulated ledgers have released rules, which do not know MEMBERS: the block stands in the log, and
moves nothing. This file decides instead whether it counts, from the log alone, as the newest rules
do, but without orders: the record names the number of its configuration, nodes learn before they
vote, and one that is gone never returns. Each run of a node has a `MembershipLog` of its own, so a
node whose log is another one has other members.
"""

from dataclasses import replace
from typing import Final

from tallystick_ledger.governance.membership import Member, Membership
from tallystick_ledger.records import Members, NodeKeys, NodeRole
from tallystick_node.consensus.chain import changes_members

_RECORD: Final = slice(320, 448)
_NONCE: Final = bytes([1] * 16)


def members_record(node: Member, role: NodeRole, number: int) -> bytes:
    """The record by which a node gets another role in the configuration of that number."""
    keys = NodeKeys(node.transport_identity, node.ledger_key, node.cosigner_key)
    return Members(role, node.raft_id, number, keys).encode(_NONCE)


class MembershipLog:
    """By the log of one node."""

    def __init__(self, everybody: Membership, voters: tuple[int, ...]) -> None:
        """The ledger begins with these voters.

        Args:
            everybody: All nodes that can ever join, with their keys and addresses.
            voters: Raft ids.
        """
        self._everybody = everybody.members
        first = Membership({raft_id: self._everybody[raft_id] for raft_id in voters})
        self._memberships = [(0, first)]

    @property
    def newest(self) -> Membership:
        """Who belongs to it now."""
        return self._memberships[-1][1]

    def applied(self, index: int, payload: bytes) -> Membership | None:
        """A node has applied an entry; returns the members from then on if it changes them."""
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
        """Whose majority may have committed an entry: voters before it, and before those.

        The leader may not have applied the last change when it commits the entries behind it.
        """
        before = [membership.voters for since, membership in self._memberships if since < index]
        return before[-2:]
