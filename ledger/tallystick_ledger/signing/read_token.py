"""Read tokens: short-lived signatures that authenticate one read request.

Reads are not sequenced and need no deduplication, only authentication. The token is sent in the
call's metadata and is valid for one method, request and ledger, for at most a minute (format.md
section 12).

    read = RPC method ─┐
    request bytes ─────┼─▶ signed_bytes ─▶ signature ─▶ token (112 bytes)
    ledger id, expiry ─┘

An attacker who captures a call can replay only that call, until it expires, and TLS prevents
capturing it. Each node decides from its own state what the key may read
(docs/operations/security.md).

Times are passed as arguments. `verify` is the complete check in pure Python, for programs without
the Rust core.
"""

import hashlib
import struct
from dataclasses import dataclass
from typing import Final

from tallystick_ledger import limits
from tallystick_ledger.errors import TokenError
from tallystick_ledger.ids import (
    LedgerId,
    PublicKey,
    Signature,
    TimestampNs,
    require_length,
    require_uint,
)
from tallystick_ledger.signing import keys

READ_DOMAIN: Final = b"tallystick/read/v1\0"
MAGIC: Final = b"TSR1"
FORMAT_VERSION: Final = 1
# The gRPC metadata key for the token. The `-bin` suffix allows binary values.
METADATA_KEY: Final = "tallystick-read-bin"

_LAYOUT: Final = struct.Struct("<4sHH32sQ64s")


@dataclass(frozen=True, slots=True)
class ReadToken:
    """A key's signature over one read request, with an expiry time.

    `signature` covers `signed_bytes`. `expires_at_ns` is by the node's clock.
    """

    key: PublicKey
    expires_at_ns: TimestampNs
    signature: Signature

    def encode(self) -> bytes:
        """Returns the 112-byte token.

        Raises:
            FieldError: A field has the wrong length or is out of range.
        """
        require_length("key", self.key, limits.KEY_BYTES)
        require_uint("expires_at_ns", self.expires_at_ns, limits.MAX_U64)
        require_length("signature", self.signature, limits.SIGNATURE_BYTES)
        return _LAYOUT.pack(MAGIC, FORMAT_VERSION, 0, self.key, self.expires_at_ns, self.signature)

    @classmethod
    def parse(cls, data: bytes) -> "ReadToken":
        """Parses a token without verifying it, raising `TokenError` if it is malformed."""
        if len(data) != limits.READ_TOKEN_BYTES:
            raise TokenError(f"the token has {len(data)} bytes, expected {limits.READ_TOKEN_BYTES}")
        magic, version, reserved, key, expires_at_ns, signature = _LAYOUT.unpack(data)
        if magic != MAGIC or version != FORMAT_VERSION:
            raise TokenError(
                f"the token has the wrong magic number or is not of format version {FORMAT_VERSION}"
            )
        if reserved:
            raise TokenError("the token's reserved bytes are not zero")
        return cls(PublicKey(key), TimestampNs(expires_at_ns), Signature(signature))

    def check_time(self, now_ns: int) -> None:
        """Raises `TokenError` if the token has expired or expires too far in the future.

        `now_ns` is the receiving node's clock, in Unix nanoseconds.
        """
        ahead_ns = self.expires_at_ns - now_ns
        if ahead_ns <= 0:
            raise TokenError(
                f"the token expired {-ahead_ns // 1_000_000} ms ago by this node's clock"
            )
        if ahead_ns > limits.MAX_READ_TOKEN_LIFETIME_NS + limits.READ_TOKEN_SKEW_NS:
            raise TokenError(
                f"the token expires in {ahead_ns // 1_000_000} ms by this node's clock, but the "
                f"maximum lifetime is {limits.MAX_READ_TOKEN_LIFETIME_NS // 1_000_000_000} s"
            )


def signed_bytes(
    ledger_id: LedgerId, key: PublicKey, method: str, request: bytes, expires_at_ns: int
) -> bytes:
    """Returns the 155-byte message that a read token signs.

    `method` is the full RPC path, `/package.Service/Method`. `request` is the serialized message
    exactly as sent, before any compression.
    """
    return (
        READ_DOMAIN
        + ledger_id
        + key
        + hashlib.sha256(method.encode("ascii")).digest()
        + hashlib.sha256(request).digest()
        + expires_at_ns.to_bytes(8, "little")
    )


def sign(
    signing_key: keys.SigningKey,
    ledger_id: LedgerId,
    method: str,
    request: bytes,
    expires_at_ns: TimestampNs,
) -> ReadToken:
    """Creates a read token for one gRPC method and serialized request.

    Raises:
        FieldError: The ledger id or the expiry is invalid.
    """
    require_length("ledger_id", ledger_id, limits.HASH_BYTES)
    require_uint("expires_at_ns", expires_at_ns, limits.MAX_U64)
    key = signing_key.public_key
    signed = signed_bytes(ledger_id, key, method, request, expires_at_ns)
    return ReadToken(key, expires_at_ns, signing_key.sign(signed))


def verify(data: bytes, ledger_id: LedgerId, method: str, request: bytes, now_ns: int) -> ReadToken:
    """Parses a token and verifies its expiry and signature for the given request.

    The caller must still check that the key is registered and authorized. See `signed_bytes` for
    `method` and `request`.

    Raises:
        TokenError: The token is not valid for this call.
    """
    token = ReadToken.parse(data)
    token.check_time(now_ns)
    signed = signed_bytes(ledger_id, token.key, method, request, token.expires_at_ns)
    if not keys.is_valid_signature(token.key, signed, token.signature):
        raise TokenError("the token's signature is invalid for this request")
    return token
