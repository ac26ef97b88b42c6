"""The state rows of nodes, the operator quorum and TLS authorities."""

from dataclasses import dataclass
from typing import Self

from tallystick_ledger.encoding.binary_layout import (
    Layout,
    bytes_at,
    packed_at,
    text_at,
    u16_at,
    u32_at,
    u64_at,
)
from tallystick_ledger.ids import SequenceNumber
from tallystick_ledger.limits import ADDRESSES_BYTES, HASH_BYTES
from tallystick_ledger.records.kinds import NodeRole
from tallystick_ledger.records.membership import (
    Members,
    NodeKeys,
    decode_addresses,
    encode_addresses,
)
from tallystick_ledger.state_rows.base import Row, Table


@dataclass(frozen=True, slots=True)
class NodeRow(Row):
    """A current, former or invited node. Rows are never deleted, so ids are not reused.

    Attributes:
        raft_id: The node's id.
        ordered_at: The sequence number of the last proposal about the node; 0 for the genesis.
        number: The configuration that last changed the node, or 0. The largest across all rows is
            the current configuration number.
        role: The node's current role.
        wish: The role that the operators have requested: LEARNER, VOTER or GONE.
        keys: The node's current keys.
        next_keys: The node's keys from the next configuration on; usually the same.
        addresses: The peer address, then the client addresses; empty for genesis nodes.
    """

    TABLE = Table.NODE
    LAYOUT = Layout(
        512,
        raft_id=u64_at(0),
        ordered_at=u64_at(8),
        number=u32_at(16),
        role=u16_at(20, NodeRole),
        wish=u16_at(22, NodeRole),
        keys=packed_at(24, NodeKeys),
        next_keys=packed_at(120, NodeKeys),
        addresses=text_at(216, ADDRESSES_BYTES, encode_addresses, decode_addresses),
    )

    raft_id: int
    ordered_at: SequenceNumber
    number: int
    role: NodeRole
    wish: NodeRole
    keys: NodeKeys
    next_keys: NodeKeys
    addresses: str

    @classmethod
    def new(cls, raft_id: int, role: NodeRole, keys: NodeKeys, addresses: str = "") -> Self:
        """Creates the row of a genesis node, whose desired role is voter."""
        wish = NodeRole.VOTER
        return cls(raft_id, SequenceNumber(0), 0, role, wish, keys, keys, addresses)

    def steps(self, number: int) -> tuple[Members, ...]:
        """Returns the MEMBERS records that would apply the changes that operators requested for
        this node.

        A new node becomes a learner first. A key change does not have to wait for a role change.
        """
        next_role = NodeRole.LEARNER if self.role is NodeRole.INVITED else self.wish
        return tuple(
            Members(role, self.raft_id, number, self.next_keys)
            for role in dict.fromkeys((next_role, self.role))
            if role is not NodeRole.INVITED and (role, self.next_keys) != (self.role, self.keys)
        )


@dataclass(frozen=True, slots=True)
class QuorumRow(Row):
    """The operator quorum, if a proposal has changed it since the genesis.

    Attributes:
        quorum: The number of operators that must approve a proposal.
        since: The sequence number of the QUORUM record that completed the proposal.
    """

    TABLE = Table.QUORUM
    KEY_FIELDS = 0
    LAYOUT = Layout(16, quorum=u32_at(0), since=u64_at(8))

    quorum: int
    since: SequenceNumber


@dataclass(frozen=True, slots=True)
class AuthorityRow(Row):
    """A TLS certificate authority that clients trust.

    Attributes:
        certificate_hash: SHA-256 of the authority's DER certificate.
        since: The sequence number of the AUTHORITY record that completed the proposal.
    """

    TABLE = Table.AUTHORITY
    LAYOUT = Layout(40, certificate_hash=bytes_at(0, HASH_BYTES), since=u64_at(32))

    certificate_hash: bytes
    since: SequenceNumber
