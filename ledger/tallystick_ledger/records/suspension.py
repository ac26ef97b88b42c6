"""The record with which operators suspend or resume an account. See semantics.md."""

from dataclasses import dataclass
from typing import ClassVar, Final

from tallystick_ledger.codes import Code
from tallystick_ledger.encoding.binary_layout import id_at, text_at, u16_at
from tallystick_ledger.errors import FieldError
from tallystick_ledger.ids import AccountId
from tallystick_ledger.records.base import Head, Record, require
from tallystick_ledger.records.kinds import Booking, Kind, Said, Scope, SuspendOperation, signed_by

_REFERENCE_BYTES: Final = 56


def _encode(reference: str) -> bytes:
    """Validates the reference of the legal order behind a suspension, and encodes it as zero-padded
    ASCII.
    """
    if not isinstance(reference, str):
        raise FieldError(f"reference must be str, not {type(reference).__name__}")
    raw = reference.encode("utf-8", "surrogatepass")
    fits = 1 <= len(raw) <= _REFERENCE_BYTES and reference.isprintable()
    require(
        fits and raw.isascii(),
        Code.BAD_FIELD,
        "the suspension reference must be 1 to 56 printable ASCII characters",
    )
    return raw.ljust(_REFERENCE_BYTES, b"\0")


@dataclass(frozen=True, slots=True)
class Suspend(Record):
    """Suspends or resumes an account, giving the reference of the legal order.

    Attributes:
        operation: SUSPEND or RESUME.
        account: The account, which may belong to any principal.
        reference: The reference of the legal order: 1 to 56 printable ASCII characters.
    """

    KIND = Kind.SUSPEND
    SINCE = 2
    LAYOUT = Head(
        operation=u16_at(6, SuspendOperation),
        account=id_at(8),
        reference=text_at(
            24, _REFERENCE_BYTES, _encode, lambda field: field.rstrip(b"\0").decode("latin-1")
        ),
    )
    BOOKED = Booking.NOTHING
    SAID: ClassVar[Said] = {"SUSPEND": "suspended account", "RESUME": "resumed account"}
    SIGNERS = signed_by(Scope.OPERATE)

    operation: SuspendOperation
    account: AccountId
    reference: str

    def _check(self) -> None:
        _encode(self.reference)
