"""Vouchers: signed promises to pay from a payment channel.

    voucher = channel.voucher(1_250)            # the payer; nothing is sent
    text = voucher.hex()                        # send it to the payee
    voucher = Voucher.from_hex(text)            # the payee
    voucher.verify(channel_key)                 # before serving more

Amounts are cumulative, so the payee only needs to keep and redeem the latest voucher. The encoding
is 160 bytes (format.md section 13).
"""

import struct
from dataclasses import dataclass
from typing import Final

from tallystick.building.draft import build, require_amount
from tallystick.errors import InvalidArgument, InvalidVoucher
from tallystick_ledger.ids import ChannelId, LedgerId, PublicKey, Signature
from tallystick_ledger.limits import COMMITMENT_BYTES, VOUCHER_BYTES
from tallystick_ledger.records import Voucher as VoucherRecord
from tallystick_ledger.signing import vouchers
from tallystick_ledger.signing.keys import SigningKey

NO_COMMITMENT: Final = bytes(COMMITMENT_BYTES)

# magic, version, reserved; ledger; channel; cumulative amount; commitment; signature
_LAYOUT: Final = struct.Struct("<4sHH32s16s16s24s64s")

commitment_to = vouchers.commitment_to


@dataclass(frozen=True, slots=True)
class Voucher:
    """A payer's signed promise to pay a cumulative amount from a channel.

    The constructor validates the fields, but not the signature.

    Attributes:
        ledger_id: The 32-byte ID of the channel's ledger.
        channel: The channel's 16-byte ID.
        cumulative: The total paid from the channel so far, in minor units.
        commitment: 24 bytes that bind the voucher to a purpose, or zeros. See `commitment_to`.
        signature: The 64-byte signature by the channel's key.
    """

    ledger_id: LedgerId
    channel: ChannelId
    cumulative: int
    commitment: bytes
    signature: Signature

    def __post_init__(self) -> None:
        """Raises InvalidArgument for an invalid field, or TypeError for a non-int amount."""
        object.__setattr__(self, "cumulative", require_amount(self.cumulative))
        parts = (self.ledger_id, self.channel, *self._amount)
        build(vouchers.voucher_bytes, *parts)  # validates the ledger ID, which the record omits
        build(VoucherRecord, *parts[1:], self.signature)

    @classmethod
    def sign(
        cls,
        key: SigningKey,
        ledger_id: LedgerId,
        channel: ChannelId,
        cumulative: int,
        commitment: bytes = NO_COMMITMENT,
    ) -> "Voucher":
        """Signs a voucher that lets the payee redeem a total of `cumulative`.

        Args:
            key: The channel's signing key.
            ledger_id: The ID of the channel's ledger.
            channel: The channel's ID.
            cumulative: The total so far, including earlier vouchers.
            commitment: 24 bytes that bind the voucher to a purpose. See `commitment_to`.

        Raises:
            InvalidArgument: A value is invalid.
            TypeError: `cumulative` is not an int.
        """
        parts = (ledger_id, channel, require_amount(cumulative), commitment)
        return cls(*parts, build(vouchers.sign_voucher, key, *parts))

    def verify(self, key: PublicKey) -> None:
        """Verifies the voucher's signature locally, using the same rule as the ledger.

        This does not check that the channel exists, uses this key, or has enough funds.

        Args:
            key: The channel's 32-byte public key.

        Raises:
            InvalidVoucher: The key did not sign the voucher.
        """
        parts = (self.ledger_id, self.channel, *self._amount)
        if not vouchers.is_valid_voucher(key, *parts, self.signature):
            raise InvalidVoucher(f"The key {key.hex()} did not sign this voucher.")

    @property
    def record(self) -> VoucherRecord:
        """The ledger record that redeems this voucher."""
        return build(VoucherRecord, self.channel, *self._amount, self.signature)

    def encode(self) -> bytes:
        """Returns the voucher's 160-byte encoding."""
        return _LAYOUT.pack(
            vouchers.MAGIC,
            vouchers.FORMAT_VERSION,
            0,
            self.ledger_id,
            self.channel,
            self.cumulative.to_bytes(16, "little"),
            self.commitment,
            self.signature,
        )

    def hex(self) -> str:
        """Returns the voucher's encoding as 320 hex digits."""
        return self.encode().hex()

    @classmethod
    def decode(cls, data: bytes) -> "Voucher":
        """Decodes a voucher from bytes, without verifying its signature.

        Raises:
            InvalidArgument: The bytes are not a valid voucher.
        """
        if len(data) != VOUCHER_BYTES:
            raise InvalidArgument(f"A voucher must be {VOUCHER_BYTES} bytes, not {len(data)}.")
        magic, version, reserved, ledger, channel, amount, commitment, signature = _LAYOUT.unpack(
            data
        )
        if (magic, version, reserved) != (vouchers.MAGIC, vouchers.FORMAT_VERSION, 0):
            raise InvalidArgument("The data is not a voucher in a supported format version.")
        return cls(
            LedgerId(ledger),
            ChannelId(channel),
            int.from_bytes(amount, "little"),
            commitment,
            Signature(signature),
        )

    @classmethod
    def from_hex(cls, text: str) -> "Voucher":
        """Decodes a voucher from a hex string, without verifying its signature.

        Raises:
            InvalidArgument: The text is not a valid voucher.
        """
        try:
            data = bytes.fromhex(text.strip())
        except ValueError as error:
            raise InvalidArgument("A voucher must be 320 hexadecimal digits.") from error
        return cls.decode(data)

    @property
    def _amount(self) -> tuple[int, bytes]:
        return self.cumulative, self.commitment
