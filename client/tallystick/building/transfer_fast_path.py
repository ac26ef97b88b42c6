"""A fast path for encoding simple transfers.

Validating a `Transfer` object costs more than the rest of a payment. This path accepts a subset of
what `Transfer` accepts and produces the same bytes. Everything else falls back to `Transfer`, which
reports any error.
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
    __slots__ = ()
    nonce_bytes = NONCE_BYTES

    def encode(self, nonce: bytes, /) -> bytes:
        """Returns the complete record, with `nonce` appended."""
        if len(nonce) != NONCE_BYTES or not any(nonce):
            require_nonce(nonce)
        return self + nonce


def fast_path_transfer(
    debit: object, credit: object, amount: object, reference: object, unique: object
) -> FastPathTransfer | None:
    """Encodes a transfer on the fast path, or returns None if it does not qualify."""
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
