"""Records that change the cluster's nodes, operator quorum and TLS authorities.

Operators declare the desired membership, and the leader moves the cluster there one change at a
time.

Sources: format.md section 6; semantics.md, "Nodes".
"""

import re
from dataclasses import dataclass
from typing import ClassVar, Final, Self

from tallystick_ledger import limits
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding import continuation_records
from tallystick_ledger.encoding.binary_layout import (
    BytesLike,
    Layout,
    Packed,
    bytes_at,
    or_none,
    packed_at,
    text_at,
    u8_at,
    u16_at,
    u32_at,
)
from tallystick_ledger.errors import FieldError
from tallystick_ledger.ids import (
    LedgerId,
    PublicKey,
    Signature,
    node_principal,
    require_length,
    require_uint,
)
from tallystick_ledger.records.base import (
    Head,
    Record,
    check_kind_and_flags,
    check_zero,
    enum_field,
    require,
)
from tallystick_ledger.records.kinds import (
    AuthorityOperation,
    Booking,
    Kind,
    NodeOperation,
    NodeRole,
    Said,
    Scope,
    signed_by,
)
from tallystick_ledger.signing.keys import SigningKey, prove_possession

# Space-separated addresses, usually `host:port`: the peer address, then the client addresses.
_ADDRESSES: Final = re.compile(r"[!-~]+( [!-~]+)+")
_WITH_DETAILS: Final = frozenset({NodeOperation.INVITE, NodeOperation.CHANGE})


@dataclass(frozen=True, slots=True)
class NodeKeys(Packed):
    """A node's TLS identity, its key for signing envelopes and its key for cosigning checkpoints.

    Attributes:
        transport_identity: SHA-256 of the DER SubjectPublicKeyInfo of the node's TLS certificate.
        ledger_key: The key that signs system records.
        cosigner_key: The key that cosigns checkpoints.
    """

    LAYOUT = Layout(
        96,
        transport_identity=bytes_at(0, 32),
        ledger_key=bytes_at(32, 32),
        cosigner_key=bytes_at(64, 32),
    )

    transport_identity: bytes
    ledger_key: PublicKey
    cosigner_key: PublicKey

    def __post_init__(self) -> None:
        for name in self.LAYOUT.fields:
            require_length(name, getattr(self, name), limits.KEY_BYTES)


def encode_addresses(addresses: str) -> bytes:
    """Encodes a node's addresses as a zero-padded field."""
    return addresses.encode().ljust(limits.ADDRESSES_BYTES, b"\0")


def decode_addresses(data: bytes) -> str:
    """Decodes the address field without validating it."""
    return data.rstrip(b"\0").decode("latin-1")


@dataclass(frozen=True, slots=True)
class NodeDetails(Packed):
    """A node's keys, their proofs of possession and its addresses, in 5 CONT records.

    Attributes:
        keys: The node's keys.
        ledger_possession: The ledger key's proof of possession for the node's principal.
        cosigner_possession: The cosigner key's proof of possession for the node's principal.
        addresses: The peer address, then one or more client addresses, separated by spaces.
    """

    LAYOUT = Layout(
        5 * limits.CONT_PAYLOAD_BYTES,
        keys=packed_at(0, NodeKeys),
        ledger_possession=bytes_at(96, 64),
        cosigner_possession=bytes_at(160, 64),
        addresses=text_at(224, limits.ADDRESSES_BYTES, encode_addresses, decode_addresses),
    )

    keys: NodeKeys
    ledger_possession: Signature
    cosigner_possession: Signature
    addresses: str

    def __post_init__(self) -> None:
        require_length("possession", self.ledger_possession, limits.SIGNATURE_BYTES)
        require_length("possession", self.cosigner_possession, limits.SIGNATURE_BYTES)
        is_text = _ADDRESSES.fullmatch(self.addresses) is not None
        fits = is_text and len(self.addresses) <= limits.ADDRESSES_BYTES
        require(
            fits,
            Code.BAD_FIELD,
            "invalid node addresses: expected a peer address and at least one client address, "
            "within 296 ASCII characters",
        )

    @classmethod
    def prove(
        cls,
        ledger_id: LedgerId,
        raft_id: int,
        transport_identity: bytes,
        signing_keys: tuple[SigningKey, SigningKey],
        addresses: str,
    ) -> Self:
        """Creates a node's details, signing a proof of possession with each of its keys.

        Operators need these details to invite the node or change its keys. The proofs are valid
        only for `raft_id`. `signing_keys` holds the ledger key and the cosigner key.
        """
        principal = node_principal(ledger_id, raft_id)
        ledger_key, cosigner_key = signing_keys
        return cls(
            NodeKeys(transport_identity, ledger_key.public_key, cosigner_key.public_key),
            prove_possession(ledger_key, ledger_id, principal),
            prove_possession(cosigner_key, ledger_id, principal),
            addresses,
        )


@dataclass(frozen=True, slots=True)
class Node(Record):
    """Proposes to invite, update, promote or remove a node. Signed by an OPERATE key.

    Attributes:
        operation: INVITE a node, CHANGE its keys and addresses, PROMOTE it to voter, or REMOVE it.
        role: INVITE only: LEARNER, or VOTER to promote the node once it has caught up.
        raft_id: The node's id, from 1 to 65,535. A new node needs an id that was never used.
        details: INVITE and CHANGE only: the keys and addresses, stored in CONT records.
    """

    KIND = Kind.NODE
    SINCE = 3
    LAYOUT = Head(
        operation=u8_at(6, NodeOperation), role=or_none(u8_at(7, NodeRole)), raft_id=u16_at(8)
    )
    BOOKED = Booking.NOTHING
    SAID: ClassVar[Said] = {
        "INVITE": "invited node",
        "CHANGE": "changed keys and addresses of node",
        "PROMOTE": "promoted node",
        "REMOVE": "removed node",
    }
    SIGNERS = signed_by(Scope.OPERATE)

    operation: NodeOperation
    raft_id: int
    role: NodeRole | None = None
    details: NodeDetails | None = None

    def __post_init__(self) -> None:
        require_uint("Raft id", self.raft_id, limits.MAX_RAFT_ID)
        require(self.raft_id > 0, Code.BAD_FIELD, "the Raft id must be at least 1")
        roles = {NodeRole.LEARNER, NodeRole.VOTER}
        permitted = roles if self.operation is NodeOperation.INVITE else {None}
        require(
            self.role in permitted,
            Code.BAD_FIELD,
            f"invalid role {self.role} for operation {self.operation.name}",
        )
        if (self.details is None) is (self.operation in _WITH_DETAILS):
            raise FieldError(
                "node details are required for INVITE and CHANGE, and not allowed otherwise"
            )

    @property
    def record_count(self) -> int:
        """The number of 128-byte records in the encoding, including CONT records."""
        return 1 + _cont_count(self.operation)

    def encode(self, nonce: bytes = b"") -> bytes:
        return continuation_records.join(
            self, b"" if self.details is None else self.details.encode(), nonce
        )

    @classmethod
    def decode(cls, data: BytesLike) -> Self:
        head, content = continuation_records.head_and_content(data)
        _, cont_count = check_kind_and_flags(cls, head)
        number, role, raft_id = cls.LAYOUT.unpack(head)
        operation = enum_field(NodeOperation, number)
        conts = _cont_count(operation)
        require(
            cont_count == conts,
            Code.CONT_NOT_ALLOWED,
            f"wrong number of CONT records: expected {conts}, got {cont_count}",
        )
        check_zero(head, cls.LAYOUT.reserved_with_conts if conts else cls.LAYOUT.reserved)
        named = enum_field(NodeRole, role) if role else None
        return cls(operation, raft_id, named, NodeDetails.decode(content) if conts else None)


def _cont_count(operation: NodeOperation) -> int:
    return (
        continuation_records.cont_count(NodeDetails.LAYOUT.size)
        if operation in _WITH_DETAILS
        else 0
    )


@dataclass(frozen=True, slots=True)
class Members(Record):
    """Commits a Raft membership change that affects exactly one node.

    Signed by the leader's ledger key. It must be the only record in its block.

    Attributes:
        role: The node's new role: LEARNER, VOTER or GONE.
        raft_id: The node's id.
        number: The new configuration number: the current one plus 1.
        keys: The node's keys from now on, as set by the operators. A receipt for this record
            therefore proves whose signatures count.
    """

    KIND = Kind.MEMBERS
    SINCE = 3
    LAYOUT = Head(
        role=u8_at(6, NodeRole),
        raft_id=u16_at(8),
        number=u32_at(12),
        keys=packed_at(16, NodeKeys),
    )
    BOOKED = Booking.NOTHING
    SAID: ClassVar[Said] = {"": "changed membership"}
    SIGNERS = signed_by(Scope.NODE)

    role: NodeRole
    raft_id: int
    number: int
    keys: NodeKeys

    def __post_init__(self) -> None:
        require_uint("Raft id", self.raft_id, limits.MAX_RAFT_ID)
        require_uint("number", self.number, limits.MAX_U32)
        require(
            self.role is not NodeRole.INVITED,
            Code.BAD_FIELD,
            "a MEMBERS record cannot set the role INVITED; use a NODE record",
        )


@dataclass(frozen=True, slots=True)
class Quorum(Record):
    """Proposes a new number of operators that must approve each proposal. Signed by an OPERATE key.

    Attributes:
        quorum: From 1 to 16, and at most the number of operators.
    """

    KIND = Kind.QUORUM
    SINCE = 3
    LAYOUT = Head(quorum=u16_at(6))
    BOOKED = Booking.NOTHING
    SAID: ClassVar[Said] = {"": "changed operator quorum"}
    SIGNERS = signed_by(Scope.OPERATE)

    quorum: int

    def __post_init__(self) -> None:
        require_uint("quorum", self.quorum, limits.MAX_U16)
        fits = 1 <= self.quorum <= limits.MAX_OPERATORS
        require(fits, Code.BAD_FIELD, f"invalid operator quorum {self.quorum}: expected 1 to 16")


@dataclass(frozen=True, slots=True)
class Authority(Record):
    """Proposes to add or remove a trusted TLS certificate authority. Signed by an OPERATE key.

    Attributes:
        operation: ADD a certificate authority for clients to trust, or END to remove one.
        certificate_hash: SHA-256 of the authority's DER certificate.
    """

    KIND = Kind.AUTHORITY
    SINCE = 3
    LAYOUT = Head(operation=u16_at(6, AuthorityOperation), certificate_hash=bytes_at(8, 32))
    BOOKED = Booking.NOTHING
    SAID: ClassVar[Said] = {"ADD": "added TLS authority", "END": "removed TLS authority"}
    SIGNERS = signed_by(Scope.OPERATE)

    operation: AuthorityOperation
    certificate_hash: bytes

    def __post_init__(self) -> None:
        require_length("certificate hash", self.certificate_hash, limits.HASH_BYTES)
