"""The destination of a cross-ledger payment, and the reasons why a relayer may return a payment
undelivered.

A ledger knows nothing about other ledgers. It stores the destination with the hold and requires a
CAPTURE to name the same one, so the capture's receipt proves whom the payer intended to pay.

Source: format.md section 6.
"""

from dataclasses import dataclass, replace
from enum import IntEnum
from typing import Final, Self

from tallystick_ledger import limits
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding.binary_layout import Field, bytes_at
from tallystick_ledger.ids import NO_ID, AccountId, LedgerId, require_length, require_uint
from tallystick_ledger.records.base import require, require_id

_BYTES: Final = 32
_LEDGER_BYTES: Final = 4
_AMOUNT_BYTES: Final = 12
_NONE: Final = bytes(_BYTES)


@dataclass(frozen=True, slots=True)
class Destination:
    """The ledger, account and amount that a cross-ledger payment must deliver.

    Attributes:
        ledger: The first 4 bytes of the destination ledger's id.
        account: The account on the destination ledger; not zero.
        amount: The amount in that account's minor units, from 1 to 2**96 - 1.
    """

    ledger: bytes
    account: AccountId
    amount: int

    def __post_init__(self) -> None:
        require_length("the destination ledger prefix", self.ledger, _LEDGER_BYTES)
        require_id("the destination account", self.account)
        require_uint("the destination amount", self.amount, 256**_AMOUNT_BYTES - 1)
        require(self.account != NO_ID, Code.BAD_FIELD, "the destination account is missing")
        require(self.amount > 0, Code.BAD_FIELD, "the destination amount must be greater than zero")

    @classmethod
    def of(cls, ledger_id: LedgerId, account: AccountId, amount: int) -> Self:
        """Creates a destination from a full 32-byte ledger id.

        Raises:
            FieldError: A value is out of range for its field.
            RecordError: BAD_FIELD if the account or the amount is zero.
        """
        require_length("ledger_id", ledger_id, limits.HASH_BYTES)
        return cls(ledger_id[:_LEDGER_BYTES], account, amount)

    def is_on(self, ledger_id: LedgerId) -> bool:
        """Returns whether `ledger_id` matches the destination's 4-byte ledger prefix."""
        return ledger_id[:_LEDGER_BYTES] == self.ledger

    def encode(self) -> bytes:
        return self.account + self.amount.to_bytes(_AMOUNT_BYTES, "little") + self.ledger

    @classmethod
    def decode(cls, data: bytes) -> Self:
        """Decodes and validates a 32-byte destination."""
        require_length("a destination", data, _BYTES)
        amount = int.from_bytes(data[limits.ID_BYTES : -_LEDGER_BYTES], "little")
        return cls(bytes(data[-_LEDGER_BYTES:]), AccountId(bytes(data[: limits.ID_BYTES])), amount)


def destination_at(start: int, *, is_optional: bool = True) -> Field:
    """Declares a destination field. If it is optional, all zeros decode to None."""

    def pack(destination: Destination | None) -> bytes:
        return _NONE if destination is None else destination.encode()

    def unpack(data: bytes) -> Destination | None:
        return None if is_optional and data == _NONE else Destination.decode(data)

    return replace(bytes_at(start, _BYTES), pack=pack, unpack=unpack)


class ReturnReason(IntEnum):
    """The reason why a relayer released a cross-ledger hold without delivering it.

    The ledger also accepts numbers that are not listed here.
    """

    NONE = 0
    NO_ROUTE = 1
    AMOUNT = 2
    PRICE = 3
    NOT_ALLOWED = 4
    PAYEE_UNKNOWN = 5
    PAYEE_REFUSES = 6
    PAYEE_UNIT = 7
    BUSY = 8
    TOO_LATE = 9
    CLOSED = 10

    @property
    def text(self) -> str:
        """A human-readable description of the reason."""
        return _TEXTS[self]

    @classmethod
    def text_of(cls, reason: int) -> str:
        """Returns the description of a reason code. Unknown codes are accepted too."""
        return _TEXTS.get(reason, f"Unknown reason code {reason}.")


_TEXTS: Final[dict[int, str]] = {
    ReturnReason.NONE: "The payee of the hold gave no reason.",
    ReturnReason.NO_ROUTE: "The relayer has no route to the destination ledger.",
    ReturnReason.AMOUNT: "The amount is outside the route's minimum and maximum.",
    ReturnReason.PRICE: "The hold does not cover the price and the fee.",
    ReturnReason.NOT_ALLOWED: "The route is not available to this payer or this payee.",
    ReturnReason.PAYEE_UNKNOWN: "The destination account was not found.",
    ReturnReason.PAYEE_REFUSES: "The destination account cannot receive payments.",
    ReturnReason.PAYEE_UNIT: "The destination account's unit does not match the route.",
    ReturnReason.BUSY: "The relayer has too many payments in flight.",
    ReturnReason.TOO_LATE: "The hold expires too soon for the relayer to pay safely.",
    ReturnReason.CLOSED: "The route is closed.",
}
