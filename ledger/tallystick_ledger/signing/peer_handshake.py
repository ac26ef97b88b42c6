"""The first bytes of a link: who opens it, proved before TLS costs anything.

Anybody can make a port work for milliseconds on a TLS handshake, with a few bytes. So the node that
opens a link first sends a proof that takes microseconds to check. Only two parties can make it: the
owner of the key in it, and the node that is dialled.

    preface   public key of the sender   nonce   MAC of all before it
    8         32                         16      32 bytes

Each side computes the MAC's key with X25519 from its own secret key and the other's public key,
once for each pair. The genesis has the public keys of the nodes, the ledger those of everybody
else. They are Ed25519 keys, and X25519 uses the same curve. E. Thormarker shows that one key may
serve both: "On using the same key pair for Ed25519 and an X25519 based KEM" (2021).

The proof hides nothing and replaces nothing: TLS with both certificates follows.
"""

import hashlib
import hmac
import struct
from typing import Final

from nacl import bindings

from tallystick_ledger.ids import LedgerId, PublicKey, require_length
from tallystick_ledger.signing.keys import SigningKey

PREFACE: Final = b"TSLINK2\n"
"""Begins a link. No TLS connection begins with this byte."""
NONCE_BYTES: Final = 16

_DOMAIN: Final = b"tallystick/link/v1\0"
_HASH: Final = "sha256"
_SAID: Final = struct.Struct(f"<{len(PREFACE)}s32s{NONCE_BYTES}s")
PROOF_BYTES: Final = _SAID.size + hashlib.new(_HASH).digest_size


def shared_secret(own: SigningKey, other: PublicKey, ledger_id: LedgerId) -> bytes:
    """Returns the secret that the owners of two keys share: 32 bytes, the same for both.

    Args:
        own: the key of one.
        other: the public key of the other, of prime order as all keys of a ledger.
        ledger_id: the ledger for which it is.
    """
    _, secret = bindings.crypto_sign_seed_keypair(own.seed)
    met = bindings.crypto_scalarmult(
        bindings.crypto_sign_ed25519_sk_to_curve25519(secret),
        bindings.crypto_sign_ed25519_pk_to_curve25519(other),
    )
    return hashlib.new(_HASH, _DOMAIN + ledger_id + met).digest()


def prove(secret: bytes, sender: PublicKey, nonce: bytes) -> bytes:
    """Makes a proof.

    Args:
        secret: what the sender shares with the node that it dials.
        sender: its public key.
        nonce: `NONCE_BYTES` that it has never sent before.

    Raises:
        FieldError: the nonce has another length.
    """
    require_length("nonce", nonce, NONCE_BYTES)
    said = _SAID.pack(PREFACE, sender, nonce)
    return said + hmac.digest(secret, said, _HASH)


def sender_of(proof: bytes) -> PublicKey | None:
    """The sender that a proof names; None if these bytes are no proof."""
    if len(proof) != PROOF_BYTES or not proof.startswith(PREFACE):
        return None
    return PublicKey(proof[len(PREFACE) : _SAID.size - NONCE_BYTES])


def is_good(secret: bytes, proof: bytes) -> bool:
    """Whether a proof was made with the secret that is shared with its sender."""
    said = proof[: _SAID.size]
    return hmac.compare_digest(hmac.digest(secret, said, _HASH), proof[_SAID.size :])
