"""The record that upgrades the ledger's rules, and the operators' approvals.

An operator approves with an off-ledger signature that names the ledger and the version and never
expires. Once enough approvals are collected, they are submitted in one record. Source: format.md
section 6.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import ClassVar, Final, Self

from tallystick_ledger import limits, rules
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding import continuation_records
from tallystick_ledger.encoding.binary_layout import BytesLike, Layout, Packed, bytes_at, u16_at
from tallystick_ledger.ids import LedgerId, PublicKey, Signature
from tallystick_ledger.records.base import Head, Record, check_zero, require
from tallystick_ledger.records.kinds import Booking, Kind, Said, Scope, signed_by
from tallystick_ledger.signing.keys import SigningKey, is_valid_signature

UPGRADE_DOMAIN: Final = b"tallystick/rules/v1\0"
LOST_DOMAIN: Final = b"tallystick/lost/v1\0"


@dataclass(frozen=True, slots=True)
class Approval(Packed):
    """An operator's approval of a rules upgrade, stored in one CONT record.

    Attributes:
        key: The operator's OPERATE key.
        signature: The signature by `key` over `approval_bytes`.
    """

    LAYOUT = Layout(limits.CONT_PAYLOAD_BYTES, key=bytes_at(0, 32), signature=bytes_at(32, 64))

    key: PublicKey
    signature: Signature

    @classmethod
    def sign(cls, operator: SigningKey, ledger_id: LedgerId, version: int) -> Self:
        """Signs an operator's approval of an upgrade to `version`."""
        return cls(operator.public_key, operator.sign(approval_bytes(ledger_id, version)))

    @classmethod
    def sign_loss(
        cls, operator: SigningKey, ledger_id: LedgerId, version: int, raft_ids: Iterable[int]
    ) -> Self:
        """Signs an operator's statement that the given nodes are lost and that an upgrade may
        proceed without them.
        """
        return cls(operator.public_key, operator.sign(lost_bytes(ledger_id, version, raft_ids)))


@dataclass(frozen=True, slots=True)
class Upgrade(Record):
    """Upgrades the ledger's rules. Must be first in its block. Signed by OPERATE.

    Attributes:
        version: The rules version that applies from this block on.
        approvals: 1 to 16 operator approvals, in ascending order of key.
    """

    KIND = Kind.UPGRADE
    SINCE = 2
    LAYOUT = Head(version=u16_at(6))
    BOOKED = Booking.NOTHING
    SAID: ClassVar[Said] = {"": "upgraded rules"}
    SIGNERS = signed_by(Scope.OPERATE)

    version: int
    approvals: tuple[Approval, ...]

    def _check(self) -> None:
        is_count = 1 <= len(self.approvals) <= limits.MAX_OPERATORS
        require(
            is_count,
            Code.CONT_NOT_ALLOWED,
            f"invalid number of approvals {len(self.approvals)}: expected 1 to 16",
        )
        for approval in self.approvals:
            Approval.LAYOUT.check(approval)
        require(
            self.version > rules.FIRST,
            Code.BAD_FIELD,
            "the rules version to upgrade to must be at least 2",
        )
        keys = [approval.key for approval in self.approvals]
        require(
            keys == sorted(set(keys)),
            Code.BAD_FIELD,
            "approvals must be distinct and sorted by key",
        )

    @property
    def record_count(self) -> int:
        """The number of 128-byte records in the encoding: the UPGRADE record and one CONT record
        per approval.
        """
        return 1 + len(self.approvals)

    def encode(self, nonce: bytes = b"") -> bytes:
        return continuation_records.join(
            self, b"".join(each.encode() for each in self.approvals), nonce
        )

    @classmethod
    def decode(cls, data: BytesLike) -> Self:
        head, _, content = continuation_records.read(cls, data, range(1, limits.MAX_OPERATORS + 1))
        starts = range(0, len(content), Approval.LAYOUT.size)
        parts = [content[at : at + Approval.LAYOUT.size] for at in starts]
        for part in parts:
            check_zero(part, Approval.LAYOUT.gaps)
        (version,) = cls.LAYOUT.unpack(head)
        return cls(version, tuple(Approval.decode(part) for part in parts))

    def is_approved(self, ledger_id: LedgerId, operators: Iterable[bytes], quorum: int) -> bool:
        """Returns whether at least `quorum` of the given operators validly approved.

        For version 2, every approval must be valid and from one of `operators`. From version 3 on,
        other approvals are tolerated, because the ledger counts the current operators.
        """
        message = approval_bytes(ledger_id, self.version)
        known = set(operators)
        good = sum(
            each.key in known and is_valid_signature(each.key, message, each.signature)
            for each in self.approvals
        )
        return good >= quorum and (self.version >= rules.THIRD or good == len(self.approvals))


def approval_bytes(ledger_id: LedgerId, version: int) -> bytes:
    """Returns the message that an operator signs to approve an upgrade."""
    return UPGRADE_DOMAIN + ledger_id + version.to_bytes(2, "little")


def lost_bytes(ledger_id: LedgerId, version: int, raft_ids: Iterable[int]) -> bytes:
    """Returns the message that an operator signs to let an upgrade proceed without the given lost
    nodes.
    """
    nodes = b"".join(raft_id.to_bytes(2, "little") for raft_id in sorted(set(raft_ids)))
    return LOST_DOMAIN + ledger_id + version.to_bytes(2, "little") + nodes
