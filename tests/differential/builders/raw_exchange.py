"""Raw builders for valid or invalid exchange quotes and their TRANSFERs; see `raw`."""

import hashlib

from tests.differential.builders.raw import (
    NONCE,
    RECORD_BYTES,
    ZERO_ID,
    spread,
    u64,
    u128,
    with_conts,
)

DOMAIN = b"tallystick/exchange/v1\0"


def body(
    key_bytes: bytes,
    accounts: tuple[bytes, bytes],
    ratio: tuple[int, int],
    cap: int,
    not_after_ns: int,
    *,
    taker: bytes = ZERO_ID,
    nonce: bytes = NONCE,
) -> bytes:
    """Builds an exchange quote without its signature.

    Args:
        key_bytes: The maker's key.
        accounts: The maker's paying and receiving accounts.
        ratio: The amount given, and the amount taken for it.
        cap: The maximum total given.
        not_after_ns: Expiry time.
        taker: The principal that may take it, or zero for anyone.
        nonce: Any 16 bytes.
    """
    amounts = u128(ratio[0]) + u128(ratio[1]) + u128(cap)
    return key_bytes + accounts[0] + accounts[1] + taker + amounts + u64(not_after_ns) + nonce


def quote_id(quote_body: bytes) -> bytes:
    return hashlib.sha256(DOMAIN + quote_body).digest()[:16]


def exchanged(transfer_record: bytes, receiving: bytes, output: int, quote: bytes) -> bytes:
    """Builds a TRANSFER that takes an exchange quote, given as body followed by signature."""
    content = receiving + u128(output) + quote
    return with_conts(transfer_record[:RECORD_BYTES], spread(content))
