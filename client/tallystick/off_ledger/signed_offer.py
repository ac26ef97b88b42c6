"""The encoding and signing shared by price quotes and exchange quotes."""

import struct
from dataclasses import dataclass
from functools import partial
from typing import Any, ClassVar, Final, Generic, Self, TypeVar

from tallystick.building.draft import build
from tallystick.environment import Environment
from tallystick.errors import InvalidArgument, InvalidQuote
from tallystick.keys.keyfile import Signer
from tallystick_ledger import limits
from tallystick_ledger.ids import NS_PER_S, LedgerId, QuoteId, Signature, TimestampNs
from tallystick_ledger.records import SignedExchange, SignedQuote
from tallystick_ledger.signing.keys import SigningKey, is_valid_signature

FORMAT_VERSION: Final = 1
_HEAD: Final = struct.Struct("<4sHH32s")  # magic, version, reserved; ledger
_NO_SIGNATURE: Final = Signature(bytes(limits.SIGNATURE_BYTES))
_Signed = TypeVar("_Signed", SignedQuote, SignedExchange)


@dataclass(frozen=True, slots=True)
class SignedOffer(Generic[_Signed]):
    """A signed quote together with the 32-byte ID of the ledger that it is valid on.

    Records embed `signed`. The constructor validates the fields, but not the signature.
    """

    _MAGIC: ClassVar[bytes]
    _NAME: ClassVar[str]  # with its article, for messages
    _SIGNED: ClassVar[Any]  # the class of `signed`

    ledger_id: LedgerId
    signed: _Signed

    @property
    def id(self) -> QuoteId:
        """The 16-byte ID that identifies the quote in records and effects."""
        return self.signed.quote_id

    def verify(self) -> None:
        """Verifies the quote's signature locally, using the same rule as the ledger.

        This does not check that the key belongs to the maker or is still active.

        Raises:
            InvalidQuote: The signature is invalid.
        """
        signed = self.signed
        if not is_valid_signature(signed.key, signed.message(self.ledger_id), signed.signature):
            raise InvalidQuote(f"The key {signed.key.hex()} did not sign this quote.")

    def encode(self) -> bytes:
        head = _HEAD.pack(self._MAGIC, FORMAT_VERSION, 0, self.ledger_id)
        return head + self.signed.body + self.signed.signature

    def hex(self) -> str:
        return self.encode().hex()

    @classmethod
    def decode(cls, data: bytes) -> Self:
        """Decodes a quote from bytes, without verifying its signature.

        Raises:
            InvalidArgument: The bytes are not a valid quote of this type.
        """
        if not cls._has_size(len(data)):
            raise InvalidArgument(f"Invalid length for {cls._NAME}: {len(data)} bytes.")
        magic, version, reserved, ledger = _HEAD.unpack_from(data)
        if (magic, version, reserved) != (cls._MAGIC, FORMAT_VERSION, 0):
            raise InvalidArgument(f"The data is not {cls._NAME} in a supported format version.")
        return cls(LedgerId(ledger), build(cls._SIGNED.of_body, data[_HEAD.size :]))

    @classmethod
    def from_hex(cls, text: str) -> Self:
        """Decodes a quote from a hex string, without verifying its signature.

        Raises:
            InvalidArgument: The text is not a valid quote of this type.
        """
        try:
            data = bytes.fromhex(text.strip())
        except ValueError as error:
            name = cls._NAME[0].upper() + cls._NAME[1:]
            raise InvalidArgument(f"{name} must be a hexadecimal string.") from error
        return cls.decode(data)

    @classmethod
    def _has_size(cls, size: int) -> bool:
        """Whether `size` is a valid encoded length for this kind of quote."""
        raise NotImplementedError

    @classmethod
    def _sign(cls, maker: Signer | SigningKey, ledger_id: LedgerId, *fields: object) -> Self:
        key = maker.key if isinstance(maker, Signer) else maker
        make = partial(cls._SIGNED, key.public_key, *fields)
        signature = key.sign(build(make, _NO_SIGNATURE).message(ledger_id))
        return cls(ledger_id, build(make, signature))


def end_of(
    valid_for_s: float | None, not_after_ns: TimestampNs | None, environment: Environment
) -> TimestampNs:
    """Returns a quote's expiry, from either an absolute time or a duration.

    Raises:
        InvalidArgument: Both arguments are None.
    """
    if not_after_ns is not None:
        return not_after_ns
    if valid_for_s is None:
        raise InvalidArgument("A quote requires an expiry time.", advice="Pass valid_for_s.")
    return TimestampNs(environment.now_ns() + int(valid_for_s * NS_PER_S))
