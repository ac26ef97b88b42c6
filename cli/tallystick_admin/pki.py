"""A private certificate authority for mutual TLS between a cluster's nodes.

Each cluster has its own CA, which signs one certificate per node. The certificate is valid for both
server and client authentication, because nodes connect to each other in both directions. A peer
must pass two independent checks:

1. TLS: the certificate chains to the cluster's CA and names the dialled host or the node itself
   (`node_name`), which lets the caller require a specific peer.
2. The genesis: it pins the peer's `transport_identity`, a hash of its public key. A stolen CA key
   is therefore not enough to add a node.

The identity covers only the public key (SHA-256 of the DER SubjectPublicKeyInfo, as in RFC 7469
section 2.4), so renewing a certificate for the same key needs no ledger change.

Keys are ECDSA P-256, which every TLS stack supports; gRPC's BoringSSL rejects Ed25519 certificates
by default. These keys protect only connections and are unrelated to the ledger's Ed25519
signatures.

This module never reads the clock. Validity periods are based on the caller's `now_ns`.
"""

import hashlib
import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path
from typing import Final

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.types import CertificatePublicKeyTypes
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    PublicFormat,
    load_pem_private_key,
)
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from tallystick_proto.durable_files import new_file, sync_directory

CA_CERTIFICATE_FILE: Final = "ca.pem"
CA_KEY_FILE: Final = "ca-key.pem"
NODE_CERTIFICATE_FILE: Final = "node.pem"
NODE_KEY_FILE: Final = "node-key.pem"

DEFAULT_NAMES: Final = ("localhost", "127.0.0.1")

# Certificates are backdated by this much, to allow for clock skew.
CLOCK_ALLOWANCE: Final = timedelta(hours=1)
# The CA outlives every certificate that it signs.
CA_LIFETIME: Final = timedelta(days=3650)
NODE_LIFETIME: Final = timedelta(days=825)

# Raft IDs are u64, and 0 means "no node".
MAX_RAFT_ID: Final = 2**64 - 1

_DIRECTORY_MODE: Final = 0o700


@dataclass(frozen=True, slots=True)
class CertificateAuthority:
    """A certificate authority's certificate and private key, as PEM.

    The certificate is self-signed X.509. The key is P-256, in unencrypted PKCS #8.
    """

    certificate_pem: bytes
    key_pem: bytes = field(repr=False)


@dataclass(frozen=True, slots=True)
class NodeCredentials:
    """A node's TLS certificate and private key, and the CA certificate, as PEM.

    The key is P-256, in unencrypted PKCS #8.
    """

    ca_certificate_pem: bytes
    certificate_pem: bytes
    key_pem: bytes = field(repr=False)

    @property
    def transport_identity(self) -> bytes:
        """The 32-byte hash of the node's TLS public key, by which the genesis identifies the
        node.
        """
        return transport_identity(self.certificate_pem)


def node_name(raft_id: int) -> str:
    """Returns the DNS name that identifies a node in its certificate, such as `node-3`.

    Raises:
        ValueError: `raft_id` is not in the range 1 to 2^64 - 1.
    """
    if not 1 <= raft_id <= MAX_RAFT_ID:
        raise ValueError(f"invalid Raft ID: {raft_id}. Expected a number from 1 to 2^64 - 1")
    return f"node-{raft_id}"


def names_other_node(host: str, raft_id: int) -> bool:
    """Returns whether a certificate for `host` would identify a node other than `raft_id`."""
    return re.fullmatch(r"node-[0-9]+", host) is not None and host != node_name(raft_id)


def make_ca(*, now_ns: int, cluster_name: str = "tallystick") -> CertificateAuthority:
    """Creates a self-signed certificate authority with a new P-256 key.

    `cluster_name` appears in the certificate for information only.
    """
    name = x509.Name(
        [
            x509.NameAttribute(NameOID.ORGANIZATION_NAME, cluster_name),
            x509.NameAttribute(NameOID.COMMON_NAME, f"{cluster_name} private authority"),
        ]
    )
    return _build_ca(ec.generate_private_key(ec.SECP256R1()), name, now_ns)


def extend_if_expired(ca: CertificateAuthority, *, now_ns: int) -> CertificateAuthority:
    """Returns the CA, with a new certificate for the same key if its own has expired."""
    old = _load_certificate(ca.certificate_pem)
    if _to_datetime(now_ns) <= old.not_valid_after_utc or old.issuer != old.subject:
        return ca
    # The start stays, so the CA also works if the clock turns out to be wrong.
    return _build_ca(_load_key(ca.key_pem), old.subject, now_ns, old.not_valid_before_utc)


def with_extension(bundle_pem: bytes, ca: CertificateAuthority) -> bytes | None:
    """Returns a bundle with `ca` in place of its earlier certificate, or None if it has none."""
    new, old = _load_certificate(ca.certificate_pem), x509.load_pem_x509_certificates(bundle_pem)
    kept = [
        each
        for each in old
        if each.public_key() != new.public_key()
        or each.not_valid_after_utc >= new.not_valid_after_utc
    ]
    return None if kept == old else b"".join(x.public_bytes(Encoding.PEM) for x in (new, *kept))


def _build_ca(
    key: ec.EllipticCurvePrivateKey, name: x509.Name, now_ns: int, start: datetime | None = None
) -> CertificateAuthority:
    now = _to_datetime(now_ns)
    certificate = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(start or now - CLOCK_ALLOWANCE)
        .not_valid_after(now + CA_LIFETIME)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(_key_usage(signs_certificates=True), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        .sign(key, hashes.SHA256())
    )
    return CertificateAuthority(certificate.public_bytes(Encoding.PEM), _private_pem(key))


def issue_node_certificate(
    ca: CertificateAuthority,
    raft_id: int,
    *,
    now_ns: int,
    names: Sequence[str] = DEFAULT_NAMES,
) -> NodeCredentials:
    """Creates a node's TLS key and a CA-signed certificate that also covers `names`.

    The certificate always includes `node_name(raft_id)`. `names` adds host names and IP addresses.

    Raises:
        ValueError: `raft_id` is invalid, or `ca` has an invalid certificate or key.
    """
    key = ec.generate_private_key(ec.SECP256R1())
    own_name = node_name(raft_id)
    alternatives = _alternative_names([own_name, *names])
    return NodeCredentials(
        ca_certificate_pem=ca.certificate_pem,
        certificate_pem=_sign(ca, own_name, key.public_key(), alternatives, now_ns),
        key_pem=_private_pem(key),
    )


def create_certificate_request(raft_id: int, *, authorities: bytes, now_ns: int) -> NodeCredentials:
    """Creates a node's TLS key, and a self-signed certificate that serves as its certificate
    signing request.

    Use this when the CA is on another machine, where `grant_certificate` issues the trusted
    certificate. `authorities` holds the CA certificates that peers must chain to, as PEM.
    """
    key, own_name = ec.generate_private_key(ec.SECP256R1()), node_name(raft_id)
    itself = _build_ca(key, _common_name(own_name), now_ns)
    certificate_pem = _sign(
        itself, own_name, key.public_key(), _alternative_names([own_name]), now_ns
    )
    return NodeCredentials(authorities, certificate_pem, _private_pem(key))


def grant_certificate(
    ca: CertificateAuthority,
    raft_id: int,
    certificate_pem: bytes,
    *,
    now_ns: int,
    names: Sequence[str],
) -> bytes:
    """Issues a CA-signed certificate for the key in a self-signed certificate.

    `certificate_pem` comes from `create_certificate_request`, and only its key is used. `names`
    lists the node's host names and IP addresses. Returns PEM.

    Raises:
        ValueError: The certificate is not self-signed, so possession of the key is unproven.
    """
    asked = _load_certificate(certificate_pem)
    try:
        asked.verify_directly_issued_by(asked)
    except (InvalidSignature, TypeError, ValueError) as error:
        raise ValueError("the certificate request is not signed by its own key") from error
    own_name = node_name(raft_id)
    alternatives = _alternative_names([own_name, *names])
    return _sign(ca, own_name, asked.public_key(), alternatives, now_ns)


def renew_node_certificate(
    ca: CertificateAuthority,
    certificate_pem: bytes,
    *,
    now_ns: int,
    names: Sequence[str] | None = None,
) -> bytes:
    """Reissues a certificate that the same CA signed, keeping its key and giving it a new validity
    period.

    The old certificate may have expired. `names` replaces its host names and IP addresses, or None
    keeps them. Returns PEM.

    Raises:
        ValueError: The certificate is not a node certificate, or another CA signed it.
    """
    old = _load_certificate(certificate_pem)
    try:
        old.verify_directly_issued_by(_load_certificate(ca.certificate_pem))
        alternatives = old.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except (InvalidSignature, TypeError, ValueError) as error:
        raise ValueError(
            "the certificate was signed by a different certificate authority"
        ) from error
    except x509.ExtensionNotFound as error:
        raise ValueError("not a node certificate: it has no subject alternative names") from error
    if names is not None:
        own_name = str(old.subject.get_attributes_for_oid(NameOID.COMMON_NAME)[0].value)
        alternatives = _alternative_names([own_name, *names])
    return _sign_again(ca, old, alternatives, now_ns)


def replace_certificate(
    ca: CertificateAuthority,
    certificate_pem: bytes,
    raft_id: int,
    *,
    now_ns: int,
    names: Sequence[str] | None = None,
) -> bytes:
    """Reissues a node's certificate signed by `ca`, regardless of which CA signed the old
    certificate.

    The caller must already have verified that the key belongs to the node. `names` replaces the
    host names and IP addresses, or None keeps them, which requires a trusted old certificate.

    Raises:
        ValueError: The certificate does not belong to this node.
    """
    old = _load_certificate(certificate_pem)
    alternatives = _read_alternative_names(old)
    if old.subject != _common_name(node_name(raft_id)):
        raise ValueError(f"the certificate does not belong to node {raft_id}")
    if names is not None:
        alternatives = _alternative_names([node_name(raft_id), *names])
    return _sign_again(ca, old, alternatives, now_ns)


def certificate_hosts(certificate_pem: bytes) -> list[str]:
    """Returns a node certificate's host names and IP addresses, or raises `ValueError`."""
    return [str(each.value) for each in _read_alternative_names(_load_certificate(certificate_pem))]


def _read_alternative_names(certificate: x509.Certificate) -> x509.SubjectAlternativeName:
    try:
        return certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound as error:
        raise ValueError("not a node certificate: it has no subject alternative names") from error


def _sign_again(
    ca: CertificateAuthority,
    old: x509.Certificate,
    alternatives: x509.SubjectAlternativeName,
    now_ns: int,
) -> bytes:
    own_name = str(old.subject.get_attributes_for_oid(NameOID.COMMON_NAME)[0].value)
    return _sign(ca, own_name, old.public_key(), alternatives, now_ns)


def _sign(
    ca: CertificateAuthority,
    own_name: str,
    public_key: CertificatePublicKeyTypes,
    alternatives: x509.SubjectAlternativeName,
    now_ns: int,
) -> bytes:
    """Signs a node certificate for TLS server and client authentication."""
    ca_certificate = _load_certificate(ca.certificate_pem)
    ca_key = _load_key(ca.key_pem)
    now = _to_datetime(now_ns)
    certificate = (
        x509.CertificateBuilder()
        .subject_name(_common_name(own_name))
        .issuer_name(ca_certificate.subject)
        .public_key(public_key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - CLOCK_ALLOWANCE)
        .not_valid_after(min(now + NODE_LIFETIME, ca_certificate.not_valid_after_utc))
        .add_extension(alternatives, critical=False)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_key_usage(signs_certificates=False), critical=True)
        .add_extension(
            x509.ExtendedKeyUsage(
                [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
            ),
            critical=False,
        )
        .add_extension(
            x509.AuthorityKeyIdentifier.from_issuer_public_key(ca_key.public_key()), critical=False
        )
        .sign(ca_key, hashes.SHA256())
    )
    return certificate.public_bytes(Encoding.PEM)


def expires_on(certificate_pem: bytes) -> date:
    return _load_certificate(certificate_pem).not_valid_after_utc.date()


def transport_identity(certificate_pem: bytes) -> bytes:
    """Returns the SHA-256 hash of a certificate's DER-encoded SubjectPublicKeyInfo.

    The genesis pins each node by this value.

    Raises:
        ValueError: `certificate_pem` is not a PEM certificate with a supported key.
    """
    certificate = _load_certificate(certificate_pem)
    try:
        public_key = certificate.public_key()
    except UnsupportedAlgorithm as error:
        raise ValueError("the certificate has an unsupported key type") from error
    spki = public_key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    return hashlib.sha256(spki).digest()


def write_ca(directory: Path, ca: CertificateAuthority) -> None:
    """Writes a CA's key and certificate (mode 0600) into `directory` (mode 0700).

    Raises:
        FileExistsError: A CA already exists there. Keys are never overwritten.
        OSError: The directory or a file cannot be written.
    """
    _write_private(directory / CA_KEY_FILE, ca.key_pem)
    _write_private(directory / CA_CERTIFICATE_FILE, ca.certificate_pem)
    sync_directory(directory)


def read_ca(directory: Path) -> CertificateAuthority:
    """Reads a CA's key and certificate from a directory.

    Raises:
        OSError: A file is missing or unreadable.
    """
    return CertificateAuthority(
        certificate_pem=(directory / CA_CERTIFICATE_FILE).read_bytes(),
        key_pem=(directory / CA_KEY_FILE).read_bytes(),
    )


def write_node_credentials(directory: Path, credentials: NodeCredentials) -> None:
    """Writes a node's TLS credentials (mode 0600) into `directory` (mode 0700).

    The CA's key is not included, so a node cannot sign certificates.

    Raises:
        FileExistsError: Credentials already exist there. Keys are never overwritten.
        OSError: The directory or a file cannot be written.
    """
    _write_private(directory / NODE_KEY_FILE, credentials.key_pem)
    _write_private(directory / NODE_CERTIFICATE_FILE, credentials.certificate_pem)
    _write_private(directory / CA_CERTIFICATE_FILE, credentials.ca_certificate_pem)
    sync_directory(directory)


def _write_private(path: Path, content: bytes) -> None:
    path.parent.mkdir(mode=_DIRECTORY_MODE, parents=True, exist_ok=True)
    with new_file(path) as file:
        file.write(content)


def _to_datetime(now_ns: int) -> datetime:
    # X.509 times are whole seconds.
    return datetime.fromtimestamp(now_ns // 1_000_000_000, UTC)


def _common_name(name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])


def _alternative_names(names: Sequence[str]) -> x509.SubjectAlternativeName:
    return x509.SubjectAlternativeName([_general_name(name) for name in dict.fromkeys(names)])


def _general_name(name: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ip_address(name))
    except ValueError:
        return x509.DNSName(name)


def _key_usage(*, signs_certificates: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not signs_certificates,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=signs_certificates,
        crl_sign=signs_certificates,
        encipher_only=False,
        decipher_only=False,
    )


def _load_certificate(certificate_pem: bytes) -> x509.Certificate:
    try:
        return x509.load_pem_x509_certificate(certificate_pem)
    except ValueError as error:
        raise ValueError("the file is not a PEM certificate") from error


def _load_key(key_pem: bytes) -> ec.EllipticCurvePrivateKey:
    key = load_pem_private_key(key_pem, password=None)
    if not isinstance(key, ec.EllipticCurvePrivateKey):
        raise ValueError(  # noqa: TRY004 - the content is wrong, not the argument's type
            "the CA's private key is not an elliptic-curve key"
        )
    return key


def _private_pem(key: ec.EllipticCurvePrivateKey) -> bytes:
    return key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
