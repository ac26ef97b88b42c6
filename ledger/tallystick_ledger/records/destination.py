"""Where a hold's money is meant to go on another ledger, and why a payee gives a hold back.

A ledger knows no other ledger. It keeps the destination with the hold, and lets a CAPTURE name no
other one. So the receipt of that CAPTURE proves whom the payer wanted to pay.

Source: format.md section 6.
"""

from dataclasses import dataclass, replace
from enum import IntEnum
from typing import Final, Self

from tallystick_ledger import limits
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding.layout import Field, bytes_at
from tallystick_ledger.ids import NO_ID, AccountId, LedgerId, require_length, require_uint
from tallystick_ledger.records.base import require, require_id

_BYTES: Final = 32
_LEDGER_BYTES: Final = 4
_AMOUNT_BYTES: Final = 12
_NONE: Final = bytes(_BYTES)


@dataclass(frozen=True, slots=True)
class Destination:
    """An account on another ledger, and what it is to get.

    Attributes:
        ledger: The first 4 bytes of that ledger's id.
        account: The account there; not zero.
        amount: 1 to 2**96 - 1, in the smallest step of that account's unit.
    """

    ledger: bytes
    account: AccountId
    amount: int

    def __post_init__(self) -> None:
        """Raises FieldError for what does not fit its field, RecordError for zeros."""
        require_length("the ledger of a destination", self.ledger, _LEDGER_BYTES)
        require_id("the account of a destination", self.account)
        require_uint("the amount of a destination", self.amount, 256**_AMOUNT_BYTES - 1)
        require(self.account != NO_ID, Code.BAD_FIELD, "the destination names no account")
        require(self.amount > 0, Code.BAD_FIELD, "the amount of the destination is zero")

    @classmethod
    def of(cls, ledger_id: LedgerId, account: AccountId, amount: int) -> Self:
        """Makes one from the whole id of the other ledger.

        Raises:
            FieldError: A value does not fit its field.
            RecordError: BAD_FIELD, the account or the amount is zero.
        """
        require_length("ledger_id", ledger_id, limits.HASH_BYTES)
        return cls(ledger_id[:_LEDGER_BYTES], account, amount)

    def is_on(self, ledger_id: LedgerId) -> bool:
        """Whether the id of that ledger begins as this destination says."""
        return ledger_id[:_LEDGER_BYTES] == self.ledger

    def encode(self) -> bytes:
        """Returns 32 bytes: account, amount, ledger."""
        return self.account + self.amount.to_bytes(_AMOUNT_BYTES, "little") + self.ledger

    @classmethod
    def decode(cls, data: bytes) -> Self:
        """Reads 32 bytes. Raises what `of` lists."""
        require_length("a destination", data, _BYTES)
        amount = int.from_bytes(data[limits.ID_BYTES : -_LEDGER_BYTES], "little")
        return cls(bytes(data[-_LEDGER_BYTES:]), AccountId(bytes(data[: limits.ID_BYTES])), amount)


def destination_at(start: int, *, is_optional: bool = True) -> Field:
    """A destination in a layout; if it is optional, zeros stand for None."""

    def pack(destination: Destination | None) -> bytes:
        return _NONE if destination is None else destination.encode()

    def unpack(data: bytes) -> Destination | None:
        return None if is_optional and data == _NONE else Destination.decode(data)

    return replace(bytes_at(start, _BYTES), pack=pack, unpack=unpack)


class ReturnReason(IntEnum):
    """Why an agent gives back a hold with a destination. The rules take any other number, too."""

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
        """The reason as a sentence."""
        return _TEXTS[self]

    @classmethod
    def text_of(cls, reason: int) -> str:
        """Returns the sentence for any number that a RELEASE may have."""
        return _TEXTS.get(reason, f"Number {reason}, which this release does not know.")


_TEXTS: Final[dict[int, str]] = {
    ReturnReason.NONE: "The payee of the hold gave no reason.",
    ReturnReason.NO_ROUTE: "The agent has no route to that ledger.",
    ReturnReason.AMOUNT: "The amount is below the least or above the most that the route takes.",
    ReturnReason.PRICE: "The hold does not cover the price and the fee.",
    ReturnReason.NOT_ALLOWED: "The route is not open to this payer or this payee.",
    ReturnReason.PAYEE_UNKNOWN: "The other ledger has no such account.",
    ReturnReason.PAYEE_REFUSES: "The account on the other ledger takes no money.",
    ReturnReason.PAYEE_UNIT: "The account on the other ledger has another unit than the route.",
    ReturnReason.BUSY: "The agent has too much under way.",
    ReturnReason.TOO_LATE: "The hold expires too soon for the agent to pay safely.",
    ReturnReason.CLOSED: "The route is closed.",
}
