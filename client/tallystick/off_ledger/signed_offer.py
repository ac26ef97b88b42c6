"""The common part of quotes and exchange quotes: what their makers sign without the ledger."""

import struct
from dataclasses import dataclass
from functools import partial
from typing import Any, ClassVar, Final, Generic, Self, TypeVar

from tallystick.building.draft import build
from tallystick.environment import Environment
from tallystick.errors import InvalidArgument, InvalidQuote
from tallystick.keys.keyfile import Signer
from tallystick_ledger import limits
from tallystick_ledger.ids import LedgerId, QuoteId, Signature, TimestampNs
from tallystick_ledger.records import SignedExchange, SignedQuote
from tallystick_ledger.signing.keys import SigningKey, is_valid_signature

FORMAT_VERSION: Final = 1
_HEAD: Final = struct.Struct("<4sHH32s")  # magic, version, reserved; ledger
_NO_SIGNATURE: Final = Signature(bytes(limits.SIGNATURE_BYTES))
_NS_PER_S: Final = 1_000_000_000
_Signed = TypeVar("_Signed", SignedQuote, SignedExchange)


@dataclass(frozen=True, slots=True)
class SignedOffer(Generic[_Signed]):
    """A signed offer. The constructor checks the values, but not the signature.

    Attributes:
        ledger_id: The ledger that it is for, 32 bytes.
        signed: The signed part, which records include.
    """

    _MAGIC: ClassVar[bytes]
    _NAME: ClassVar[str]  # with its article, for messages
    _SIGNED: ClassVar[Any]  # the class of `signed`

    ledger_id: LedgerId
    signed: _Signed

    @property
    def id(self) -> QuoteId:
        """16 bytes that name it in records and effects."""
        return self.signed.quote_id

    def verify(self) -> None:
        """Checks the signature by the ledger's own rule, without asking it.

        Only the ledger knows whether the key belongs to the maker and is still valid.

        Raises:
            InvalidQuote: The key in the quote did not sign it.
        """
        signed = self.signed
        if not is_valid_signature(signed.key, signed.message(self.ledger_id), signed.signature):
            raise InvalidQuote(f"The key {signed.key.hex()} did not sign this quote.")

    def encode(self) -> bytes:
        """Returns its bytes."""
        head = _HEAD.pack(self._MAGIC, FORMAT_VERSION, 0, self.ledger_id)
        return head + self.signed.body + self.signed.signature

    def hex(self) -> str:
        """Returns its bytes as hexadecimal digits."""
        return self.encode().hex()

    @classmethod
    def decode(cls, data: bytes) -> Self:
        """Reads the bytes of `encode`. Call `verify` to check the signature.

        Raises:
            InvalidArgument: The bytes are not such a quote.
        """
        if not cls._has_size(len(data)):
            raise InvalidArgument(f"{len(data)} bytes are not {cls._NAME}.")
        magic, version, reserved, ledger = _HEAD.unpack_from(data)
        if (magic, version, reserved) != (cls._MAGIC, FORMAT_VERSION, 0):
            raise InvalidArgument(f"These bytes are not {cls._NAME} of a known version.")
        return cls(LedgerId(ledger), build(cls._SIGNED.of_body, data[_HEAD.size :]))

    @classmethod
    def from_hex(cls, text: str) -> Self:
        """Reads the text of `hex`; like `decode`.

        Raises:
            InvalidArgument: The text is not such a quote.
        """
        try:
            data = bytes.fromhex(text.strip())
        except ValueError as error:
            name = cls._NAME[0].upper() + cls._NAME[1:]
            raise InvalidArgument(f"{name} is hexadecimal digits.") from error
        return cls.decode(data)

    @classmethod
    def _has_size(cls, size: int) -> bool:
        """Whether the bytes of such a quote can be so many."""
        raise NotImplementedError

    @classmethod
    def _sign(cls, maker: Signer | SigningKey, ledger_id: LedgerId, *fields: object) -> Self:
        """Signs an offer with these fields, which stand between its key and its signature."""
        key = maker.key if isinstance(maker, Signer) else maker
        make = partial(cls._SIGNED, key.public_key, *fields)
        signature = key.sign(build(make, _NO_SIGNATURE).message(ledger_id))
        return cls(ledger_id, build(make, signature))


def end_of(
    valid_for_s: float | None, not_after_ns: TimestampNs | None, environment: Environment
) -> TimestampNs:
    """Returns when an offer ends: `not_after_ns`, or else so many seconds from now.

    Raises:
        InvalidArgument: Neither says when.
    """
    if not_after_ns is not None:
        return not_after_ns
    if valid_for_s is None:
        raise InvalidArgument("A quote needs an end.", advice="Pass valid_for_s.")
    return TimestampNs(environment.now_ns() + int(valid_for_s * _NS_PER_S))
