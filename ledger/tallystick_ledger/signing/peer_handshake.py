"""A cheap handshake that authenticates a direct connection before TLS starts.

Anyone can trigger milliseconds of TLS work by sending a few bytes. The connecting party therefore
first sends a proof that takes microseconds to check. Only the owner of the key in the proof and the
receiving node can create it.

    preface   public key of the sender   nonce   MAC of the preceding fields
    8         32                         16      32 bytes

Each side derives the MAC key once per pair, by X25519 from its own secret key and the other's
public key. Node keys are in the genesis, and all others in the ledger. They are Ed25519 keys, which
can also be used for X25519: see E. Thormarker, "On using the same key pair for Ed25519 and an
X25519 based KEM" (2021).

The proof provides no secrecy and does not replace TLS. Mutual TLS follows it.
"""

import hashlib
import hmac
import struct
from typing import Final

from nacl import bindings

from tallystick_ledger.ids import LedgerId, PublicKey, require_length
from tallystick_ledger.signing.keys import SigningKey

PREFACE: Final = b"TSLINK2\n"
"""The first bytes of a direct connection. No TLS record starts with the same byte."""
NONCE_BYTES: Final = 16

_DOMAIN: Final = b"tallystick/link/v1\0"
_HASH: Final = "sha256"
_SAID: Final = struct.Struct(f"<{len(PREFACE)}s32s{NONCE_BYTES}s")
PROOF_BYTES: Final = _SAID.size + hashlib.new(_HASH).digest_size


def shared_secret(own: SigningKey, other: PublicKey, ledger_id: LedgerId) -> bytes:
    """Uses X25519 to derive the 32-byte secret that the owners of two keys share for a given
    ledger.

    `other` must have prime order, as all keys registered in a ledger do.
    """
    _, secret = bindings.crypto_sign_seed_keypair(own.seed)
    met = bindings.crypto_scalarmult(
        bindings.crypto_sign_ed25519_sk_to_curve25519(secret),
        bindings.crypto_sign_ed25519_pk_to_curve25519(other),
    )
    return hashlib.new(_HASH, _DOMAIN + ledger_id + met).digest()


def create_proof(secret: bytes, sender: PublicKey, nonce: bytes) -> bytes:
    """Returns the handshake message, with an HMAC under the secret shared with the receiver.

    `nonce` is `NONCE_BYTES` bytes that the sender has never used before.

    Raises:
        FieldError: The nonce has the wrong length.
    """
    require_length("nonce", nonce, NONCE_BYTES)
    said = _SAID.pack(PREFACE, sender, nonce)
    return said + hmac.digest(secret, said, _HASH)


def claimed_sender(proof: bytes) -> PublicKey | None:
    """Returns the unverified sender of a handshake, or None if it is malformed."""
    if len(proof) != PROOF_BYTES or not proof.startswith(PREFACE):
        return None
    return PublicKey(proof[len(PREFACE) : _SAID.size - NONCE_BYTES])


def is_good(secret: bytes, proof: bytes) -> bool:
    """Returns whether a handshake's HMAC is valid under `secret`."""
    said = proof[: _SAID.size]
    return hmac.compare_digest(hmac.digest(secret, said, _HASH), proof[_SAID.size :])
