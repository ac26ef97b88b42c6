"""Rows of who runs a ledger: its nodes, the operators' quorum, and the TLS authorities."""

from dataclasses import dataclass
from typing import Self

from tallystick_ledger.encoding.layout import (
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
    """A node that the ledger has, had or is to have. Rows stay for good, as no id is used again.

    Attributes:
        raft_id: Its id.
        ordered_at: Sequence number of the last order about it; 0 for the genesis.
        number: The configuration that last changed it; 0 for none. The largest of all rows is the
            number of the present configuration.
        role: What it is.
        wish: What it is to be, as operators wish: LEARNER, VOTER or GONE.
        keys: Its keys.
        next_keys: The keys that it is to have from the next configuration on; often the same.
        addresses: That for other nodes, then those for clients; empty for the genesis.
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
        """Returns the row of a node that is to vote, and that nobody has ordered yet."""
        wish = NodeRole.VOTER
        return cls(raft_id, SequenceNumber(0), 0, role, wish, keys, keys, addresses)

    def steps(self, number: int) -> tuple[Members, ...]:
        """Returns the changes of this node that the configuration with this number may make.

        A newcomer learns first. Each node can have its next keys without waiting for its next role.
        """
        next_role = NodeRole.LEARNER if self.role is NodeRole.INVITED else self.wish
        return tuple(
            Members(role, self.raft_id, number, self.next_keys)
            for role in dict.fromkeys((next_role, self.role))
            if role is not NodeRole.INVITED and (role, self.next_keys) != (self.role, self.keys)
        )


@dataclass(frozen=True, slots=True)
class QuorumRow(Row):
    """How many operators decide; there is no row while it is what the genesis says.

    Attributes:
        quorum: How many.
        since: Sequence number of the QUORUM that completed the order.
    """

    TABLE = Table.QUORUM
    KEY_FIELDS = 0
    LAYOUT = Layout(16, quorum=u32_at(0), since=u64_at(8))

    quorum: int
    since: SequenceNumber


@dataclass(frozen=True, slots=True)
class AuthorityRow(Row):
    """A TLS authority whose certificates clients trust.

    Attributes:
        certificate_hash: SHA-256 of its own certificate, DER.
        since: Sequence number of the AUTHORITY that completed the order.
    """

    TABLE = Table.AUTHORITY
    LAYOUT = Layout(40, certificate_hash=bytes_at(0, HASH_BYTES), since=u64_at(32))

    certificate_hash: bytes
    since: SequenceNumber
