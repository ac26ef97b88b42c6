"""The usual TRANSFER without a `Transfer`, whose checks take longer than all else in a payment.

It takes only what `Transfer` takes, and writes the same bytes. For anything else there is no plain
transfer, and `Transfer` says what is wrong.
"""

from typing import Final

from tallystick_ledger.limits import ID_BYTES, MAX_U128, NONCE_BYTES
from tallystick_ledger.records import Flags, Transfer
from tallystick_ledger.records.base import require_nonce

_PACK: Final = Transfer.LAYOUT.whole.pack
_KIND: Final = int(Transfer.KIND)
_FLAGS: Final = (int(Flags.NONE), int(Flags.UNIQUE))
_U128_BYTES: Final = 16


class FastPathTransfer(bytes):
    """The bytes of a TRANSFER up to its nonce. Made by `plain_transfer`."""

    __slots__ = ()
    nonce_bytes = NONCE_BYTES

    def encode(self, nonce: bytes, /) -> bytes:
        """See `Record.encode`."""
        if len(nonce) != NONCE_BYTES or not any(nonce):
            require_nonce(nonce)
        return self + nonce


def plain_transfer(
    debit: object, credit: object, amount: object, reference: object, unique: object
) -> FastPathTransfer | None:
    """Returns the record of `Transfer` with these arguments; None if any of them is unusual."""
    if (
        type(debit) is bytes
        and type(credit) is bytes
        and type(amount) is int
        and type(reference) is int
        and type(unique) is bool
        and len(debit) == len(credit) == ID_BYTES
        and debit != credit
        and 0 < amount <= MAX_U128
        and unique <= reference <= MAX_U128  # UNIQUE needs a reference
    ):
        whole = _PACK(
            _KIND,
            _FLAGS[unique],
            0,
            debit,
            credit,
            amount.to_bytes(_U128_BYTES, "little"),
            reference.to_bytes(_U128_BYTES, "little"),
            b"",
            b"",
        )
        return FastPathTransfer(whole[:-NONCE_BYTES])
    return None
