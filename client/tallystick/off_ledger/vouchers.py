"""Vouchers: payments from a channel that the payer signs without the ledger.

    voucher = channel.voucher(1_250)            # the payer; nothing is sent
    text = voucher.hex()                        # send it to the payee
    voucher = Voucher.from_hex(text)            # the payee
    voucher.verify(channel_key)                 # before it serves more

A voucher names the total so far, so the payee needs to keep and redeem only the latest one. It has
160 bytes, see format.md section 13.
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
    """A signed voucher. The constructor checks the values, but not the signature.

    Attributes:
        ledger_id: The ledger that the channel is on, 32 bytes.
        channel: The channel's id, 16 bytes.
        cumulative: The total that the channel pays *so far*, in the unit's smallest step.
        commitment: 24 bytes for its purpose, see `commitment_to`; zeros for none.
        signature: By the channel's key, 64 bytes.
    """

    ledger_id: LedgerId
    channel: ChannelId
    cumulative: int
    commitment: bytes
    signature: Signature

    def __post_init__(self) -> None:
        """Raises InvalidArgument for invalid values, and TypeError for an amount that is no int."""
        require_amount(self.cumulative)
        parts = (self.ledger_id, self.channel, *self._amount)
        build(vouchers.voucher_bytes, *parts)  # what the record does not hold is the ledger's id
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
        """Signs a voucher with which the payee can redeem `cumulative` in total.

        Args:
            key: The channel's key.
            ledger_id: The ledger that the channel is on.
            channel: The channel.
            cumulative: The total so far, with earlier vouchers.
            commitment: 24 bytes; see `commitment_to`.

        Raises:
            InvalidArgument: A value is not valid.
            TypeError: The amount is not an int.
        """
        parts = (ledger_id, channel, require_amount(cumulative), commitment)
        return cls(*parts, build(vouchers.sign_voucher, key, *parts))

    def verify(self, key: PublicKey) -> None:
        """Checks the signature by the ledger's own rule, without asking it.

        Only the ledger knows whether the channel exists, has this key, and has enough left.

        Args:
            key: The channel's public key, 32 bytes.

        Raises:
            InvalidVoucher: The key did not sign the voucher.
        """
        parts = (self.ledger_id, self.channel, *self._amount)
        if not vouchers.is_valid_voucher(key, *parts, self.signature):
            raise InvalidVoucher(f"The key {key.hex()} did not sign this voucher.")

    @property
    def record(self) -> VoucherRecord:
        """The record that redeems it."""
        return build(VoucherRecord, self.channel, *self._amount, self.signature)

    def encode(self) -> bytes:
        """Returns its 160 bytes."""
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
        """Returns its bytes as 320 hexadecimal digits."""
        return self.encode().hex()

    @classmethod
    def decode(cls, data: bytes) -> "Voucher":
        """Reads the bytes of `encode`. Call `verify` to check the signature.

        Raises:
            InvalidArgument: The bytes are not a voucher.
        """
        if len(data) != VOUCHER_BYTES:
            raise InvalidArgument(f"A voucher has {VOUCHER_BYTES} bytes, not {len(data)}.")
        magic, version, reserved, ledger, channel, amount, commitment, signature = _LAYOUT.unpack(
            data
        )
        if (magic, version, reserved) != (vouchers.MAGIC, vouchers.FORMAT_VERSION, 0):
            raise InvalidArgument("These bytes are not a voucher of a known version.")
        return cls(
            LedgerId(ledger),
            ChannelId(channel),
            int.from_bytes(amount, "little"),
            commitment,
            Signature(signature),
        )

    @classmethod
    def from_hex(cls, text: str) -> "Voucher":
        """Reads the text of `hex`; like `decode`.

        Raises:
            InvalidArgument: The text is not a voucher.
        """
        try:
            data = bytes.fromhex(text.strip())
        except ValueError as error:
            raise InvalidArgument("A voucher is 320 hexadecimal digits.") from error
        return cls.decode(data)

    @property
    def _amount(self) -> tuple[int, bytes]:
        return self.cumulative, self.commitment
