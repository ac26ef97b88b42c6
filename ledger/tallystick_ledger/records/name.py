"""The record that registers a name.

Other records refer to a name by its id. The first 64 bytes of UTF-8 are stored in the head and the
rest in CONT records. Source: format.md section 6; semantics.md, NAME, for the order of checks.
"""

from dataclasses import dataclass
from typing import ClassVar, Final, Self

from tallystick_ledger import limits
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding import continuation_records
from tallystick_ledger.encoding.binary_layout import BytesLike, bytes_at, u16_at
from tallystick_ledger.errors import FieldError
from tallystick_ledger.records.base import (
    Head,
    Record,
    check_kind_and_flags,
    check_zero,
    enum_field,
    require,
)
from tallystick_ledger.records.kinds import Booking, Kind, NameKind, Said, Scope, signed_by

_FIRST_PRINTABLE: Final = 0x20
_DELETE: Final = 0x7F


@dataclass(frozen=True, slots=True)
class Name(Record):
    """Registers a name, such as a model's or a region's. Signed by OWNER.

    Attributes:
        name_kind: The category of the name.
        text: 1 to 256 bytes of UTF-8, without control characters.
    """

    KIND = Kind.NAME
    LAYOUT = Head(
        name_kind=u16_at(6, NameKind),
        length=u16_at(8),
        head_text=bytes_at(16, limits.NAME_HEAD_TEXT_BYTES),
    )
    BOOKED = Booking.NOTHING
    SAID: ClassVar[Said] = {"": "registered name"}
    SIGNERS = signed_by(Scope.OWNER)

    name_kind: NameKind
    text: str

    def __post_init__(self) -> None:
        if not isinstance(self.text, str):
            raise FieldError(f"text must be str, not {type(self.text).__name__}")
        _check_text(self.text.encode("utf-8", "surrogatepass"))

    @property
    def cont_count(self) -> int:
        """The number of CONT records needed for the text beyond its first 64 bytes."""
        return _cont_count(len(self.text.encode()))

    @property
    def record_count(self) -> int:
        """The number of 128-byte records in the encoding, including CONT records."""
        return 1 + self.cont_count

    @property
    def length(self) -> int:
        """The length of the text in UTF-8 bytes, from 1 to 256."""
        return len(self.text.encode())

    @property
    def head_text(self) -> bytes:
        """The first 64 bytes of the text, which are stored in the NAME record itself instead of in
        CONT records.
        """
        return self.text.encode()[: limits.NAME_HEAD_TEXT_BYTES]

    def encode(self, nonce: bytes = b"") -> bytes:
        return continuation_records.join(
            self, self.text.encode()[limits.NAME_HEAD_TEXT_BYTES :], nonce
        )

    @classmethod
    def decode(cls, data: BytesLike) -> Self:
        head, content = continuation_records.head_and_content(data)
        _, cont_count = check_kind_and_flags(cls, head)
        check_zero(head, cls.LAYOUT.reserved_with_conts if cont_count else cls.LAYOUT.reserved)
        kind_number, length, text = cls.LAYOUT.unpack(head)
        name_kind = enum_field(NameKind, kind_number)
        require(
            1 <= length <= limits.MAX_NAME_BYTES,
            Code.BAD_FIELD,
            f"invalid name length {length}: expected 1 to 256 bytes",
        )
        require(
            cont_count == _cont_count(length),
            Code.CONT_NOT_ALLOWED,
            f"wrong number of CONT records for a name of {length} bytes: {cont_count}",
        )
        field = text + content
        check_zero(field, ((length, len(field)),))
        return cls(name_kind, _check_text(field[:length]))


def _cont_count(length: int) -> int:
    return continuation_records.cont_count(max(0, length - limits.NAME_HEAD_TEXT_BYTES))


def _check_text(raw: bytes) -> str:
    """Decodes a name, checking its length and that it has no control characters."""
    require(
        1 <= len(raw) <= limits.MAX_NAME_BYTES,
        Code.BAD_FIELD,
        f"invalid name length {len(raw)}: expected 1 to 256 bytes",
    )
    try:
        text = raw.decode("utf-8")
    except UnicodeDecodeError:
        text = ""
    require(text != "", Code.BAD_FIELD, "the name is not valid UTF-8")
    control = any(byte < _FIRST_PRINTABLE or byte == _DELETE for byte in raw)
    require(not control, Code.BAD_FIELD, "the name must not contain control characters")
    return text
