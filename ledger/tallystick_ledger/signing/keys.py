"""Ed25519 signing keys, signature verification and proofs of possession.

Keys are passed as 32 bytes. The caller handles files and randomness. Signing uses the Rust core if
it is installed, and otherwise libsodium (PyNaCl). Both produce the same signatures, but the core is
faster. Source: format.md sections 2 and 6.
"""

from collections.abc import Callable
from functools import lru_cache
from typing import Any, Final

from nacl import bindings
from nacl.exceptions import BadSignatureError

from tallystick_ledger import limits, native
from tallystick_ledger.errors import FieldError
from tallystick_ledger.ids import LedgerId, PrincipalId, PublicKey, Signature, require_length
from tallystick_ledger.signing import ed25519_zip215

POSSESSION_DOMAIN: Final = b"tallystick/possession/v1\0"


class SigningKey:
    __slots__ = ("__weakref__", "_public_key", "_sealer", "_secret")

    def __init__(self, seed: bytes) -> None:
        """Derives the key pair from a 32-byte seed.

        Raises:
            FieldError: `seed` is not 32 bytes long.
        """
        require_length("seed", seed, limits.SEED_BYTES)
        public_key, self._secret = bindings.crypto_sign_seed_keypair(seed)
        self._public_key = PublicKey(public_key)
        self._sealer: native.core.Sealer | None = None

    @staticmethod
    def external(public_key: bytes, sign: Callable[[bytes], bytes]) -> "SigningKey":
        """Returns a key whose secret stays elsewhere, such as in an HSM or a KMS.

        Args:
            public_key: The raw 32-byte Ed25519 public key.
            sign: Returns the 64-byte Ed25519 signature of a message, without prehashing. It blocks
                its caller, which may be an event loop. Each signature is verified.

        Raises:
            FieldError: `public_key` is not 32 bytes long. Also raised later, by an invalid
                signature and by any use of `seed`.
        """
        return ExternalKey(public_key, sign)

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickles the key as its seed."""
        return type(self), (self.seed,)

    @property
    def public_key(self) -> PublicKey:
        return self._public_key

    @property
    def seed(self) -> bytes:
        """The secret 32-byte seed."""
        return self._secret[: limits.SEED_BYTES]

    @property
    def sealer(self) -> "native.core.Sealer | None":
        """The Rust core's signer for this key, or None if the core is not installed."""
        if self._sealer is None and native.is_installed:
            self._sealer = native.core.Sealer(self.seed)
        return self._sealer

    def sign(self, message: bytes) -> Signature:
        sealer = self.sealer
        if sealer is not None:
            return Signature(sealer.sign(message))
        return Signature(bindings.crypto_sign(message, self._secret)[: limits.SIGNATURE_BYTES])

    def __repr__(self) -> str:
        """Shows only the public key, never the secret."""
        return f"SigningKey(public_key={self._public_key.hex()})"


class ExternalKey(SigningKey):
    """See `SigningKey.external`."""

    __slots__ = ("_sign",)

    def __init__(self, public_key: bytes, sign: Callable[[bytes], bytes]) -> None:
        require_length("public_key", public_key, limits.KEY_BYTES)
        self._public_key, self._sign = PublicKey(bytes(public_key)), sign

    def __reduce__(self) -> tuple[Any, ...]:
        return ExternalKey, (self._public_key, self._sign)

    @property
    def seed(self) -> bytes:
        raise FieldError(
            f"the key {self._public_key.hex()} is external, but this use needs its seed: "
            "use a key that is created from a seed"
        )

    @property
    def sealer(self) -> None:
        return None

    def sign(self, message: bytes) -> Signature:
        signature: object = self._sign(message)
        if not isinstance(signature, bytes | bytearray | memoryview) or not is_valid_signature(
            self._public_key, message, bytes(signature)
        ):
            raise FieldError(
                f"the external signer returned an invalid signature for {self._public_key.hex()}: "
                "expected the 64 bytes of this key's Ed25519 signature, without prehashing"
            )
        return Signature(bytes(signature))


def possession_bytes(ledger_id: LedgerId, principal: PrincipalId, key: PublicKey) -> bytes:
    """Returns the message that a key signs to prove possession for a principal."""
    return POSSESSION_DOMAIN + ledger_id + principal + key


def prove_possession(
    signing_key: SigningKey, ledger_id: LedgerId, principal: PrincipalId
) -> Signature:
    """Signs the proof of possession needed to register a key for a principal."""
    return signing_key.sign(possession_bytes(ledger_id, principal, signing_key.public_key))


def is_valid_signature(public_key: bytes, message: bytes, signature: bytes) -> bool:
    """Returns whether a signature is canonical and valid under ZIP-215.

    libsodium is tried first because it is fast, and anything it accepts also satisfies ZIP-215. If
    it rejects the signature, the reference implementation decides.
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
    """Returns whether a public key can be registered: canonical and of prime order.

    Results are cached, since each check takes milliseconds and genesis keys are checked repeatedly.
    """
    return ed25519_zip215.is_acceptable_key(public_key)
