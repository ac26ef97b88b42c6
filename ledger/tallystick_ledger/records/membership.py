"""NODE, MEMBERS, QUORUM and AUTHORITY: who runs a ledger, and who decides about it.

Operators say which nodes there are to be, and the leader takes the ledger there step by step.

Sources: format.md section 6; semantics.md, "Nodes".
"""

import re
from dataclasses import dataclass
from typing import ClassVar, Final, Self

from tallystick_ledger import limits
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding import cont
from tallystick_ledger.encoding.layout import (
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

# Addresses, `host:port` in most cases: one for the other nodes, then those for clients.
_ADDRESSES: Final = re.compile(r"[!-~]+( [!-~]+)+")
_WITH_DETAILS: Final = frozenset({NodeOperation.INVITE, NodeOperation.CHANGE})


@dataclass(frozen=True, slots=True)
class NodeKeys(Packed):
    """The keys by which others know a node.

    Attributes:
        transport_identity: SHA-256 of its TLS certificate's DER SubjectPublicKeyInfo.
        ledger_key: Signs system records.
        cosigner_key: Cosigns checkpoints.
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
        """Raises FieldError for a value of another length."""
        for name in self.LAYOUT.fields:
            require_length(name, getattr(self, name), limits.KEY_BYTES)


def encode_addresses(addresses: str) -> bytes:
    """Returns the bytes of a node's addresses."""
    return addresses.encode().ljust(limits.ADDRESSES_BYTES, b"\0")


def decode_addresses(data: bytes) -> str:
    """Reads these bytes; what are no addresses stays recognisable as none."""
    return data.rstrip(b"\0").decode("latin-1")


@dataclass(frozen=True, slots=True)
class NodeDetails(Packed):
    """What operators have to know of a node; it fills 5 CONTs.

    Attributes:
        keys: Its keys.
        ledger_possession: Proof by the ledger key for the node's principal.
        cosigner_possession: The same by the cosigner key.
        addresses: That for other nodes, then one or more for clients, with one space between.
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
        """Raises RecordError (BAD_FIELD) for addresses that are none."""
        require_length("possession", self.ledger_possession, limits.SIGNATURE_BYTES)
        require_length("possession", self.cosigner_possession, limits.SIGNATURE_BYTES)
        is_text = _ADDRESSES.fullmatch(self.addresses) is not None
        fits = is_text and len(self.addresses) <= limits.ADDRESSES_BYTES
        require(fits, Code.BAD_FIELD, "a node has an address for nodes, and one for clients")

    @classmethod
    def prove(
        cls,
        ledger_id: LedgerId,
        raft_id: int,
        transport_identity: bytes,
        signing_keys: tuple[SigningKey, SigningKey],
        addresses: str,
    ) -> Self:
        """Makes what a node shows to operators who are to invite it, or to change its keys.

        Args:
            ledger_id: Of the ledger.
            raft_id: The node's id; the proofs are good for no other.
            transport_identity: See `NodeKeys`.
            signing_keys: Its ledger key and its cosigner key.
            addresses: See the class.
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
    """Says which nodes the ledger is to have. Signed by OPERATE, as an order.

    Attributes:
        operation: INVITE a node, CHANGE keys and addresses of one, PROMOTE one, so that it may
            vote, or REMOVE one.
        role: INVITE only: LEARNER, or VOTER for a node that is to vote once it has caught up.
        raft_id: 1 to 65,535. A new node gets one that no other ever had.
        details: INVITE and CHANGE only, in CONTs.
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
        "PROMOTE": "let node vote",
        "REMOVE": "removed node",
    }
    SIGNERS = signed_by(Scope.OPERATE)

    operation: NodeOperation
    raft_id: int
    role: NodeRole | None = None
    details: NodeDetails | None = None

    def __post_init__(self) -> None:
        """Checks the values; raises what `Record.decode` lists."""
        require_uint("Raft id", self.raft_id, limits.MAX_RAFT_ID)
        require(self.raft_id > 0, Code.BAD_FIELD, "Raft ids count from 1")
        roles = {NodeRole.LEARNER, NodeRole.VOTER}
        permitted = roles if self.operation is NodeOperation.INVITE else {None}
        require(self.role in permitted, Code.BAD_FIELD, f"{self.operation.name} as {self.role}")
        if (self.details is None) is (self.operation in _WITH_DETAILS):
            raise FieldError("INVITE and CHANGE have details, and no others")

    @property
    def record_count(self) -> int:
        """The head and its CONTs."""
        return 1 + _conts(self.operation)

    def encode(self, nonce: bytes = b"") -> bytes:
        """See `Record.encode`."""
        return cont.join(self, b"" if self.details is None else self.details.encode(), nonce)

    @classmethod
    def decode(cls, data: BytesLike) -> Self:
        """See `Record.decode`."""
        head, content = cont.head_and_content(data)
        _, cont_count = check_kind_and_flags(cls, head)
        number, role, raft_id = cls.LAYOUT.unpack(head)
        operation = enum_field(NodeOperation, number)
        conts = _conts(operation)
        require(cont_count == conts, Code.CONT_NOT_ALLOWED, f"{cont_count} CONTs, not {conts}")
        check_zero(head, cls.LAYOUT.reserved_with_conts if conts else cls.LAYOUT.reserved)
        named = enum_field(NodeRole, role) if role else None
        return cls(operation, raft_id, named, NodeDetails.decode(content) if conts else None)


def _conts(operation: NodeOperation) -> int:
    return cont.cont_count(NodeDetails.LAYOUT.size) if operation in _WITH_DETAILS else 0


@dataclass(frozen=True, slots=True)
class Members(Record):
    """Takes the ledger from one configuration to the next, which differs by one node.

    Signed by the leader's ledger key, and alone in its block.

    Attributes:
        role: LEARNER, VOTER or GONE: what the node is from now on.
        raft_id: The node.
        number: Of the new configuration: that of the present one plus 1.
        keys: The node's from now on, as operators wish. So a receipt of this record says whose
            signatures count.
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
    SAID: ClassVar[Said] = {"": "changed configuration of nodes"}
    SIGNERS = signed_by(Scope.NODE)

    role: NodeRole
    raft_id: int
    number: int
    keys: NodeKeys

    def __post_init__(self) -> None:
        """Checks the values; raises what `Record.decode` lists."""
        require_uint("Raft id", self.raft_id, limits.MAX_RAFT_ID)
        require_uint("number", self.number, limits.MAX_U32)
        require(self.role is not NodeRole.INVITED, Code.BAD_FIELD, "NODE invites")


@dataclass(frozen=True, slots=True)
class Quorum(Record):
    """Changes how many operators have to sign an order. Signed by OPERATE, as an order.

    Attributes:
        quorum: 1 to 16, and at most as many as there are operators.
    """

    KIND = Kind.QUORUM
    SINCE = 3
    LAYOUT = Head(quorum=u16_at(6))
    BOOKED = Booking.NOTHING
    SAID: ClassVar[Said] = {"": "changed how many operators decide"}
    SIGNERS = signed_by(Scope.OPERATE)

    quorum: int

    def __post_init__(self) -> None:
        """Checks the values; raises what `Record.decode` lists."""
        require_uint("quorum", self.quorum, limits.MAX_U16)
        fits = 1 <= self.quorum <= limits.MAX_OPERATORS
        require(fits, Code.BAD_FIELD, f"a quorum of {self.quorum}")


@dataclass(frozen=True, slots=True)
class Authority(Record):
    """Names a TLS authority whose certificates clients trust, or ends one. An order, by OPERATE.

    Attributes:
        operation: ADD an authority beside those there are, or END one.
        certificate_hash: SHA-256 of its own certificate, DER.
    """

    KIND = Kind.AUTHORITY
    SINCE = 3
    LAYOUT = Head(operation=u16_at(6, AuthorityOperation), certificate_hash=bytes_at(8, 32))
    BOOKED = Booking.NOTHING
    SAID: ClassVar[Said] = {"ADD": "added TLS authority", "END": "ended TLS authority"}
    SIGNERS = signed_by(Scope.OPERATE)

    operation: AuthorityOperation
    certificate_hash: bytes

    def __post_init__(self) -> None:
        """Checks the values; raises what `Record.decode` lists."""
        require_length("certificate hash", self.certificate_hash, limits.HASH_BYTES)
