"""Signing keys, proofs of possession, and the signature rule.

Key material comes in as 32 bytes and leaves as 32 bytes: reading files and drawing random numbers
is the caller's part. The native core signs where it is installed, else libsodium (PyNaCl): both
make the same signatures, and the core is quicker. Source: format.md sections 2 and 6.
"""

from functools import lru_cache
from typing import Final, Self

from nacl import bindings
from nacl.exceptions import BadSignatureError

from tallystick_ledger import limits, native
from tallystick_ledger.ids import LedgerId, PrincipalId, PublicKey, Signature, require_length
from tallystick_ledger.signing import ed25519_zip215

POSSESSION_DOMAIN: Final = b"tallystick/possession/v1\0"


class SigningKey:
    """An Ed25519 key that can sign. Its repr shows the public half only."""

    __slots__ = ("_public_key", "_sealer", "_secret")

    def __init__(self, seed: bytes) -> None:
        """Makes the key of a seed.

        Args:
            seed: 32 secret random bytes.

        Raises:
            FieldError: Not 32 bytes.
        """
        require_length("seed", seed, limits.SEED_BYTES)
        public_key, self._secret = bindings.crypto_sign_seed_keypair(seed)
        self._public_key = PublicKey(public_key)
        self._sealer: native.core.Sealer | None = None

    def __reduce__(self) -> "tuple[type[Self], tuple[bytes]]":
        """Copies and pickles are made of the seed."""
        return type(self), (self.seed,)

    @property
    def public_key(self) -> PublicKey:
        """32 bytes, the public half."""
        return self._public_key

    @property
    def seed(self) -> bytes:
        """32 secret bytes, to be stored where nobody else can read them."""
        return self._secret[: limits.SEED_BYTES]

    @property
    def sealer(self) -> "native.core.Sealer | None":
        """This key in the core; None where the core is not installed."""
        if self._sealer is None and native.is_installed:
            self._sealer = native.core.Sealer(self.seed)
        return self._sealer

    def sign(self, message: bytes) -> Signature:
        """Returns the 64-byte signature of a message."""
        sealer = self.sealer
        if sealer is not None:
            return Signature(sealer.sign(message))
        return Signature(bindings.crypto_sign(message, self._secret)[: limits.SIGNATURE_BYTES])

    def __repr__(self) -> str:
        """Names the key without its secret."""
        return f"SigningKey(public_key={self._public_key.hex()})"


def possession_bytes(ledger_id: LedgerId, principal: PrincipalId, key: PublicKey) -> bytes:
    """Returns what a proof of possession signs."""
    return POSSESSION_DOMAIN + ledger_id + principal + key


def prove_possession(
    signing_key: SigningKey, ledger_id: LedgerId, principal: PrincipalId
) -> Signature:
    """Proves to a ledger that the caller has the key to register for `principal`."""
    return signing_key.sign(possession_bytes(ledger_id, principal, signing_key.public_key))


def is_valid_signature(public_key: bytes, message: bytes, signature: bytes) -> bool:
    """Applies the whole rule for new bytes: the ZIP-215 equation, R and S canonical.

    libsodium answers first, because it is fast: whatever equation it uses, with or without the
    cofactor, implies ours. Where it says no, the reference decides.
    """
    if len(signature) != limits.SIGNATURE_BYTES or len(public_key) != limits.KEY_BYTES:
        return False
    if not ed25519_zip215.is_canonical_signature(signature):
        return False
    try:
        bindings.crypto_sign_open(signature + message, public_key)
    except BadSignatureError:
        return ed25519_zip215.verify(public_key, message, signature)
    return True


@lru_cache(maxsize=1_024)
def is_acceptable_key(public_key: bytes) -> bool:
    """Returns whether a key may be registered: canonical and of prime order.

    The answers are kept: each takes milliseconds, and a genesis file asks of the same keys again.
    """
    return ed25519_zip215.is_acceptable_key(public_key)
