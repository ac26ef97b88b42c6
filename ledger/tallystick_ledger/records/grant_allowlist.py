"""The record that creates an allowlist for grants.

The ids are not validated. A GRANT compares them with principals or names, and an unknown id simply
never matches. Source: format.md section 6.
"""

from dataclasses import dataclass
from typing import ClassVar, Self

from tallystick_ledger import limits
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding import continuation_records
from tallystick_ledger.encoding.binary_layout import BytesLike, u16_at
from tallystick_ledger.ids import NO_ID
from tallystick_ledger.records.base import (
    Head,
    Record,
    check_kind_and_flags,
    check_zero,
    require,
    require_id,
)
from tallystick_ledger.records.kinds import Booking, Kind, Said, Scope, signed_by


@dataclass(frozen=True, slots=True)
class List(Record):
    """Creates an immutable set of ids for use in grants. Signed by OWNER.

    Attributes:
        ids: 1 to 256 non-zero 16-byte ids, in ascending order.
    """

    KIND = Kind.LIST
    LAYOUT = Head(count=u16_at(6))
    BOOKED = Booking.NOTHING
    SAID: ClassVar[Said] = {"": "created list"}
    SIGNERS = signed_by(Scope.OWNER)

    ids: tuple[bytes, ...]

    def _check(self) -> None:
        _require_count(len(self.ids))
        before = NO_ID
        for member in self.ids:
            require_id("id", member)
            require(
                before < member, Code.BAD_FIELD, "list ids must be non-zero and strictly ascending"
            )
            before = member

    @property
    def record_count(self) -> int:
        """The number of 128-byte records in the encoding, including CONT records."""
        return 1 + _cont_count(len(self.ids))

    @property
    def count(self) -> int:
        """The number of ids in the list, from 1 to 256."""
        return len(self.ids)

    def encode(self, nonce: bytes = b"") -> bytes:
        return continuation_records.join(self, b"".join(self.ids), nonce)

    @classmethod
    def decode(cls, data: BytesLike) -> Self:
        head, content = continuation_records.head_and_content(data)
        _, cont_count = check_kind_and_flags(cls, head)
        (count,) = cls.LAYOUT.unpack(head)
        _require_count(count)
        require(
            cont_count == _cont_count(count),
            Code.CONT_NOT_ALLOWED,
            f"wrong number of CONT records for the list's length: {cont_count}",
        )
        check_zero(head, cls.LAYOUT.reserved_with_conts)
        end = limits.ID_BYTES * count
        check_zero(content, ((end, len(content)),))
        starts = range(0, end, limits.ID_BYTES)
        return cls(tuple(content[at : at + limits.ID_BYTES] for at in starts))


def _require_count(count: int) -> None:
    require(
        1 <= count <= limits.MAX_LIST_IDS,
        Code.BAD_FIELD,
        f"invalid list length: {count} ids; expected 1 to 256",
    )


def _cont_count(count: int) -> int:
    return continuation_records.cont_count(limits.ID_BYTES * count)
