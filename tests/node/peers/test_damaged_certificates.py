"""A flipped bit can leave a well-formed certificate whose key is on an unknown curve."""

import ssl
from datetime import UTC, datetime

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding

from tallystick_node.peers.certificates import is_valid_certificate
from tallystick_node.peers.identity import transport_identity

P256_OID = bytes.fromhex("2a8648ce3d030107")


def test_an_unknown_curve_makes_a_certificate_invalid():
    key, name = ec.generate_private_key(ec.SECP256R1()), x509.Name.from_rfc4514_string("CN=a")
    day = datetime(2030, 1, 1, tzinfo=UTC)
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, day, day)
    encoded = builder.sign(key, SHA256()).public_bytes(Encoding.DER)
    intact = ssl.DER_cert_to_PEM_cert(encoded).encode()
    damaged = ssl.DER_cert_to_PEM_cert(encoded.replace(P256_OID, P256_OID[:-1] + b"\x0b")).encode()
    identity = transport_identity(intact)
    assert is_valid_certificate(intact, identity, intact)
    assert not is_valid_certificate(intact, identity, damaged)
    assert not is_valid_certificate(damaged, identity, intact)
