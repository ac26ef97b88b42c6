"""Signs and verifies the vouchers of payment channels.

The payer signs a voucher off the ledger whenever the amount owed grows. Amounts are cumulative, so
the payee keeps only the latest voucher, and lost or repeated ones do no harm. The payee should
check each on arrival with `is_valid_voucher`, which is the ledger's own rule. Source: format.md
section 6.
"""

import hashlib
from typing import Final

from tallystick_ledger import limits
from tallystick_ledger.ids import ChannelId, LedgerId, PublicKey, Signature, require_length
from tallystick_ledger.records.base import require_id, require_u128, u128_bytes
from tallystick_ledger.signing import keys
from tallystick_ledger.signing.keys import SigningKey

VOUCHER_DOMAIN: Final = b"tallystick/voucher/v1\0"
# Header of a voucher's off-ledger form (format.md section 13).
MAGIC: Final = b"TSV1"
FORMAT_VERSION: Final = 1


def voucher_bytes(
    ledger_id: LedgerId, channel: ChannelId, cumulative: int, commitment: bytes
) -> bytes:
    """Returns the message that a voucher's signature covers.

    Raises:
        FieldError: An argument has the wrong length or is out of range.
    """
    require_length("ledger id", ledger_id, limits.HASH_BYTES)
    require_id("channel", channel)
    require_u128("cumulative", cumulative)
    require_length("commitment", commitment, limits.COMMITMENT_BYTES)
    return VOUCHER_DOMAIN + ledger_id + channel + u128_bytes(cumulative) + commitment


def sign_voucher(
    signing_key: SigningKey,
    ledger_id: LedgerId,
    channel: ChannelId,
    cumulative: int,
    commitment: bytes,
) -> Signature:
    """Signs a voucher that lets the payee redeem a total of `cumulative` minor units.

    `signing_key` is the channel's key. `commitment` is 24 bytes from `commitment_to`.

    Raises:
        FieldError: An argument has the wrong length or is out of range.
    """
    return signing_key.sign(voucher_bytes(ledger_id, channel, cumulative, commitment))


def is_valid_voucher(
    key: PublicKey,
    ledger_id: LedgerId,
    channel: ChannelId,
    cumulative: int,
    commitment: bytes,
    signature: Signature,
) -> bool:
    """Returns whether a voucher's signature is valid for the channel's key.

    Raises:
        FieldError: An argument has the wrong length or is out of range.
    """
    message = voucher_bytes(ledger_id, channel, cumulative, commitment)
    return keys.is_valid_signature(key, message, signature)


def commitment_to(usage: bytes) -> bytes:
    """Returns the 24-byte hash of a usage description, which a voucher carries as its
    commitment.
    """
    return hashlib.sha256(usage).digest()[: limits.COMMITMENT_BYTES]
