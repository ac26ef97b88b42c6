"""Ed25519 edge cases on which verifiers disagree, judged by ZIP-215.

The cases are built here with curve arithmetic, so each expected result follows from its
construction. The native verifier and the Python reference must both give it. Rust tests check that
batch verification agrees with single verification. The classes of cases follow "Taming the many
EdDSAs" (ePrint 2020/1244).
"""

import hashlib
from itertools import product
from typing import Final

import pytest
from nacl.signing import SigningKey
from tallystick_core import key_is_acceptable, verify_ed25519

from tallystick_ledger.signing import ed25519_zip215 as curve
from tallystick_ledger.signing import keys
from tallystick_ledger.signing.ed25519_zip215 import BASE, L, P, add, compress, decompress, multiply

MESSAGE: Final = b"edge case"
SECRET: Final = 2**251 + 12_345
NONCE: Final = 2**250 + 67_890
KEY: Final = multiply(SECRET, BASE)
COMMITMENT: Final = multiply(NONCE, BASE)  # R


def encode(number: int) -> bytes:
    return number.to_bytes(32, "little")


# The point with y = 3 has order 8L, so L times it generates the 8 points of small order.
TORSION: Final = [multiply(count, multiply(L, decompress(encode(3)))) for count in range(8)]
CANONICAL_SMALL: Final = [compress(point) for point in TORSION]
# y is not reduced, or x = 0 has its sign bit set.
NON_CANONICAL_SMALL: Final = [
    encode(y | sign << 255)
    for y, sign in ((P, 0), (P, 1), (P + 1, 0), (P + 1, 1), (1, 1), (P - 1, 1))
]
SMALL: Final = CANONICAL_SMALL + NON_CANONICAL_SMALL


def challenge(r: bytes, key: bytes) -> int:
    return int.from_bytes(hashlib.sha512(r + key + MESSAGE).digest(), "little") % L


def sign(key: bytes, r: bytes, *, secret: int = SECRET, nonce: int = NONCE) -> bytes:
    """Signs with the discrete logarithms of the prime-order parts of the key and of R."""
    return r + encode((nonce + challenge(r, key) * secret) % L)


def verifies(key: bytes, signature: bytes, message: bytes = MESSAGE) -> bool:
    result = verify_ed25519(key, message, signature)
    assert curve.verify(key, message, signature) is result
    return result


def is_acceptable(key: bytes) -> bool:
    result = key_is_acceptable(key)
    assert keys.is_acceptable_key(key) is result
    return result


def test_the_small_order_points_are_complete() -> None:
    assert len(set(SMALL)) == 14
    assert {compress(decompress(each)) for each in SMALL} == set(CANONICAL_SMALL)
    assert all(curve.is_identity(multiply(8, point)) for point in TORSION)


@pytest.mark.parametrize("length", [0, 1, 47, 48, 63, 64, 65, 1_023])  # around SHA-512's padding
def test_signatures_by_libsodium_verify(length: int) -> None:
    signer, message = SigningKey(encode(length)), bytes(length)
    key, signature = bytes(signer.verify_key), signer.sign(message).signature
    assert is_acceptable(key)
    assert verifies(key, signature, message)
    assert not verifies(key, signature, message + b"x")


def test_every_flipped_bit_invalidates_a_signature() -> None:
    key = compress(KEY)
    valid = key + sign(key, compress(COMMITMENT))
    assert verifies(valid[:32], valid[32:])
    for bit in range(8 * len(valid)):
        changed = (int.from_bytes(valid, "little") ^ 1 << bit).to_bytes(len(valid), "little")
        assert not verify_ed25519(changed[:32], MESSAGE, changed[32:]), bit


@pytest.mark.parametrize("key", SMALL, ids=bytes.hex)
def test_a_small_order_key_verifies_but_cannot_be_registered(key: bytes) -> None:
    assert not is_acceptable(key)
    assert verifies(key, sign(key, compress(COMMITMENT), secret=0))
    assert all(verifies(key, r + encode(0)) for r in SMALL)
    assert not verifies(key, SMALL[0] + encode(1))
    assert not verifies(key, SMALL[0] + encode(L))  # zero, but not reduced


@pytest.mark.parametrize("r", SMALL, ids=bytes.hex)
def test_a_small_order_r_verifies_but_is_admitted_only_if_canonical(r: bytes) -> None:
    key = compress(KEY)
    signature = sign(key, r, nonce=0)
    assert verifies(key, signature)
    assert keys.is_valid_signature(key, MESSAGE, signature) is (r in CANONICAL_SMALL)


@pytest.mark.parametrize("r", NON_CANONICAL_SMALL, ids=bytes.hex)
def test_signature_r_is_hashed_without_canonicalization(r: bytes) -> None:
    key = compress(KEY)
    for_canonical_r = sign(key, compress(decompress(r)), nonce=0)
    assert not verifies(key, r + for_canonical_r[32:])


@pytest.mark.thorough
def test_mixed_order_points_verify_with_the_cofactor() -> None:
    holds_without_cofactor = set()
    for in_key, in_r in product(range(8), repeat=2):
        key, r = compress(add(KEY, TORSION[in_key])), compress(add(COMMITMENT, TORSION[in_r]))
        assert verifies(key, sign(key, r))
        assert keys.is_valid_signature(key, MESSAGE, sign(key, r))
        assert is_acceptable(key) is (in_key == 0)
        holds_without_cofactor.add((in_r + challenge(r, key) * in_key) % 8 == 0)
    assert holds_without_cofactor == {True, False}


@pytest.mark.parametrize("multiple", [1, 2, 4, 8, 14])
def test_s_plus_a_multiple_of_l_is_rejected(multiple: int) -> None:
    key = compress(KEY)
    valid = sign(key, compress(COMMITMENT))
    changed = valid[:32] + encode(int.from_bytes(valid[32:], "little") + multiple * L)
    assert not verifies(key, changed)
    assert not keys.is_valid_signature(key, MESSAGE, changed)


def test_no_key_with_an_unreduced_y_can_be_registered() -> None:
    for y, sign_bit in product(range(P, 2**255), (0, 1)):
        assert not is_acceptable(encode(y | sign_bit << 255))


def test_bytes_that_are_not_a_point_are_rejected() -> None:
    off_curve, key = encode(2), compress(KEY)
    assert decompress(off_curve) is None
    assert not is_acceptable(off_curve)
    assert not verifies(off_curve, sign(off_curve, compress(COMMITMENT), secret=0))
    assert not verifies(key, sign(key, off_curve, nonce=0))


@pytest.mark.parametrize("length", [0, 32, 63, 65])
def test_a_signature_of_another_length_is_rejected(length: int) -> None:
    key = compress(KEY)
    signature = (sign(key, compress(COMMITMENT)) + b"\0")[:length]
    assert not keys.is_valid_signature(key, MESSAGE, signature)
    with pytest.raises(ValueError, match="a signature must be 64 bytes"):
        verify_ed25519(key, MESSAGE, signature)


def test_wrong_length_public_key_is_rejected() -> None:
    with pytest.raises(ValueError, match="a public key must be 32 bytes"):
        verify_ed25519(bytes(31), b"", bytes(64))
    assert not key_is_acceptable(bytes(31))
    assert not key_is_acceptable(bytes(33))
