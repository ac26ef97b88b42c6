"""Loads a node's TLS certificate and CAs, reloading them when the files change.

Certificates expire, and the genesis pins only the key. An operator may therefore replace the file
with a newer certificate for the same key while the node runs. New connections in either direction
use the current file, and existing ones stay open. The CAs in `ca.pem` are reloaded in the same way
(admin/certificate_updates.py).

Three TLS libraries serve a node, and their parsers differ. A changed file is therefore parsed once,
and the libraries get it re-encoded. The previous certificate stays in use until the new one has
loaded. An unusable file, such as a partial, expired or foreign one, is logged.

An expired certificate blocks all new peer and client connections, and a cluster's certificates
usually expire on the same day. The node therefore warns daily, starting `CERTIFICATE_WARNING_DAYS`
before expiry.
"""

import asyncio
import math
import os
import re
import ssl
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import lru_cache
from itertools import pairwise
from pathlib import Path
from typing import Final, cast

import grpc
import structlog
from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from tallystick_core import ServerCertificate

from tallystick_node.environment import Environment
from tallystick_node.errors import WrongStoreError
from tallystick_node.limits import CERTIFICATE_CHECK_S, CERTIFICATE_WARNING_DAYS
from tallystick_node.peers.identity import (
    CA_CERTIFICATE_FILE,
    NodeIdentity,
    transport_identity,
)
from tallystick_node.portability import descriptor_path

_DAY_S: Final = 86_400
_RENEW: Final = "renew it with `tallystick node renew`"
_REPLACE: Final = "replace it with a certificate for the node's key, signed by the cluster's CA"
_RESTORE_CA: Final = "copy identity/ca.pem from another node"
_MALFORMED: Final = (ValueError, x509.InvalidVersion, x509.DuplicateExtension, ssl.SSLError)

_log = structlog.get_logger(__name__)


@dataclass(frozen=True)
class Credentials:
    """A node's re-encoded PEM files, and what the TLS libraries have loaded from them."""

    certificate_pem: bytes
    ca_pem: bytes
    key_pem: bytes = field(repr=False)
    client_port: ServerCertificate
    inbound_peers: ssl.SSLContext
    outbound_peers: ssl.SSLContext
    direct_clients: ssl.SSLContext


class _CredentialFiles:
    """Keeps the last usable content of one node's certificate and CA files. Thread-safe."""

    def __init__(self, path: Path, certificate_pem: bytes, ca_pem: bytes, key_pem: bytes) -> None:
        self._paths = path, path.with_name(CA_CERTIFICATE_FILE)
        self._lock = threading.Lock()
        self._seen: list[bytes] = []
        self._retry_at_s = math.inf  # when a refused certificate becomes valid
        try:
            self._loaded = _load(
                _reencode(certificate_pem), _reencode(ca_pem), _reencode_key(key_pem)
            )
        except (*_MALFORMED, TypeError, UnsupportedAlgorithm) as error:
            raise WrongStoreError(f"a .pem file in {path.parent} is corrupt: {error}") from error

    def current(self) -> Credentials:
        # After an OSError, such as too many open files, the next call tries again.
        with self._lock, suppress(OSError):
            found = [_read_file(path) for path in self._paths]
            if found != self._seen or _now_s() >= self._retry_at_s:
                self._reload_authorities(found[1])
                self._reload_certificate(found[0])
                self._seen = found
        return self._loaded

    def _reload_authorities(self, content: bytes) -> None:
        loaded = self._loaded
        try:
            if (ca_pem := _reencode(content)) != loaded.ca_pem:
                self._loaded = _load(loaded.certificate_pem, ca_pem, loaded.key_pem)
        except _MALFORMED as error:
            _log.warning("the CA's file cannot be used", why=str(error), do=_RESTORE_CA)

    def _reload_certificate(self, content: bytes) -> None:
        loaded, self._retry_at_s = self._loaded, math.inf
        try:
            pem, key = _reencode(content), transport_identity(loaded.certificate_pem)
            if not is_valid_certificate(pem, key, loaded.ca_pem):
                raise ValueError("it is for another key, or from a CA that is not in ca.pem")
            if pem != loaded.certificate_pem:
                self._check_replacement(pem)
                self._loaded = _load(pem, loaded.ca_pem, loaded.key_pem)
        except _MALFORMED as error:
            _log.warning("the certificate's file cannot be used", why=str(error), do=_REPLACE)

    def _check_replacement(self, pem: bytes) -> None:
        """Raises ValueError if clients and peers accept the loaded certificate, but not this."""
        now_s, loaded = _now_s(), self._loaded.certificate_pem
        if _expiry_s(loaded) <= now_s:
            return
        if _expiry_s(pem) <= now_s:
            raise ValueError("it has expired")
        if (names := _node_names(loaded)) and names.isdisjoint(_node_names(pem)):
            raise ValueError(f"it lacks the name {min(names)}")
        start = x509.load_pem_x509_certificate(pem).not_valid_before_utc
        if start.timestamp() > now_s:
            self._retry_at_s = start.timestamp()
            raise ValueError(f"it is not valid before {start}, and will be loaded then")


def _node_names(certificate_pem: bytes) -> set[str]:
    """Returns the names of the form `node-1` in a certificate, which peers check."""
    extensions = x509.load_pem_x509_certificate(certificate_pem).extensions
    with suppress(x509.ExtensionNotFound):
        names = extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        return {x for x in names.get_values_for_type(x509.DNSName) if re.fullmatch(r"node-\d+", x)}
    return set()


# All parts of a node share one instance, so that its ports switch together.
_credential_files: Final = lru_cache(maxsize=32)(_CredentialFiles)


def current_credentials(identity: NodeIdentity) -> Credentials:
    """Returns the credentials for a new connection, after loading any changed file.

    Raises:
        WrongStoreError: A certificate or the key was already corrupt at startup.
    """
    at_startup = identity.certificate_pem, identity.ca_pem, identity.key_pem
    return _credential_files(identity.certificate_path, *at_startup).current()


def current_certificate(identity: NodeIdentity) -> bytes:
    return current_credentials(identity).certificate_pem


def trusted_authorities(identity: NodeIdentity) -> bytes:
    return current_credentials(identity).ca_pem


def _now_s() -> float:
    """Ignores a short jump of the clock, which must not make the node unready."""
    return Environment.wall_clock.now_ns() / 1e9


def seconds_left(identity: NodeIdentity) -> float:
    """Returns the seconds until the node's certificate expires, negative if expired."""
    return _expiry_s(current_certificate(identity)) - _now_s()


def ca_seconds_left(identity: NodeIdentity) -> float:
    """Returns the seconds until the trusted CA that signed the node's certificate expires.

    Negative if that CA has expired or is no longer trusted.
    """
    return _ca_expiry_s(current_certificate(identity), trusted_authorities(identity)) - _now_s()


@lru_cache(maxsize=16)
def _ca_expiry_s(certificate_pem: bytes, ca_pem: bytes) -> float:
    top = x509.load_pem_x509_certificates(certificate_pem)[-1]
    issuers = [each for each in x509.load_pem_x509_certificates(ca_pem) if is_issued_by(top, each)]
    return max((each.not_valid_after_utc.timestamp() for each in issuers), default=0.0)


def server_credentials(identity: NodeIdentity) -> grpc.ServerCredentials:
    """Returns gRPC credentials that accept only nodes of the cluster, and that pick up renewed
    certificates and CAs.
    """
    served = current_credentials(identity)

    def configuration() -> grpc.ServerCertificateConfiguration:
        return grpc.ssl_server_certificate_configuration(
            [(served.key_pem, served.certificate_pem)],
            root_certificates=served.ca_pem,
        )

    def changed() -> grpc.ServerCertificateConfiguration | None:
        """Called for each new connection. Returns a new configuration, or None if unchanged."""
        nonlocal served
        found = current_credentials(identity)
        if found is served:
            return None
        served = found
        return configuration()

    return grpc.dynamic_ssl_server_credentials(
        configuration(),
        # the type stubs omit None
        cast("Callable[[], grpc.ServerCertificateConfiguration]", changed),
        require_client_authentication=True,
    )


class TlsContexts:
    """TLS contexts for direct connections, rebuilt when the certificates change."""

    def __init__(self, identity: NodeIdentity) -> None:
        """Raises WrongStoreError if a certificate or the key is corrupt."""
        self._identity = identity
        current_credentials(identity)

    def for_inbound_peers(self) -> ssl.SSLContext:
        """Returns the context for accepting peers, which requires a client certificate."""
        return current_credentials(self._identity).inbound_peers

    def for_outbound_peers(self) -> ssl.SSLContext:
        return current_credentials(self._identity).outbound_peers

    def for_clients(self) -> ssl.SSLContext:
        """Returns the context for accepting clients, which need no certificate."""
        return current_credentials(self._identity).direct_clients


def _reencode(content: bytes) -> bytes:
    """Returns a file's certificates as strict PEM, without a byte-order mark or other text."""
    certificates = x509.load_pem_x509_certificates(content)
    return b"".join(each.public_bytes(serialization.Encoding.PEM) for each in certificates)


def _reencode_key(content: bytes) -> bytes:
    return serialization.load_pem_private_key(content, password=None).private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )


def _load(certificate_pem: bytes, ca_pem: bytes, key_pem: bytes) -> Credentials:
    listening, serving = (ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER) for _ in range(2))
    listening.verify_mode = ssl.CERT_REQUIRED
    listening.num_tickets = serving.num_tickets = 0  # no resumption: always present the certificate
    dialling = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    for context in (listening, dialling, serving):
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        with _as_file(certificate_pem) as chain_path, _as_file(key_pem) as key_path:
            context.load_cert_chain(chain_path, key_path)
        context.load_verify_locations(cadata=ca_pem.decode("ascii"))
    client_port = ServerCertificate(certificate_pem, key_pem)
    return Credentials(certificate_pem, ca_pem, key_pem, client_port, listening, dialling, serving)


@contextmanager
def _as_file(content: bytes) -> Iterator[str]:
    """Yields a path from which `content` can be read once.

    `ssl` loads only from files, and the file on disk may have changed since it was validated. A
    pipe works on a full or read-only disk, and on Pythons built without `os.memfd_create`.
    """
    reading, writing = os.pipe()
    try:
        with os.fdopen(writing, "wb") as pipe:
            os.set_blocking(writing, False)  # more than the pipe's 64 KiB raises OSError
            pipe.write(content)
        yield descriptor_path(reading)
    finally:
        os.close(reading)


async def watch_certificate(identity: NodeIdentity) -> None:
    """Warns about an invalid or expiring certificate, until cancelled."""
    warned_days: int | None = None
    while True:
        days = int(seconds_left(identity) // _DAY_S)
        if days >= CERTIFICATE_WARNING_DAYS:
            warned_days = None
        elif days != warned_days:
            warned_days = days
            if days < 0:
                _log.error("the node's certificate has expired: nobody can connect", do=_RENEW)
            else:
                _log.warning("the node's certificate expires soon", days_left=days, do=_RENEW)
        await asyncio.sleep(CERTIFICATE_CHECK_S)


def _read_file(path: Path) -> bytes:
    """Returns a file's content, or b"" if the operator must make it readable."""
    try:
        return path.read_bytes()
    except (FileNotFoundError, IsADirectoryError, PermissionError):
        return b""


@lru_cache(maxsize=16)
def is_valid_certificate(certificate_pem: bytes, key: bytes, ca_pem: bytes) -> bool:
    """Returns whether a certificate is for `key` and chains to a CA in `ca_pem`."""
    try:
        chain = x509.load_pem_x509_certificates(certificate_pem)
        authorities = x509.load_pem_x509_certificates(ca_pem)
        return (
            transport_identity(certificate_pem) == key
            and all(is_issued_by(each, above) and _is_ca(above) for each, above in pairwise(chain))
            and any(is_issued_by(chain[-1], authority) for authority in authorities)
        )
    except ValueError:
        return False


def _is_ca(certificate: x509.Certificate) -> bool:
    """Returns whether a certificate may sign others. A node's own certificate may not."""
    try:
        return certificate.extensions.get_extension_for_class(x509.BasicConstraints).value.ca
    except x509.ExtensionNotFound:
        return False


def is_issued_by(certificate: x509.Certificate, authority: x509.Certificate) -> bool:
    try:
        certificate.verify_directly_issued_by(authority)
    except (InvalidSignature, TypeError, UnsupportedAlgorithm, ValueError):
        return False
    return True


@lru_cache(maxsize=16)
def _expiry_s(certificate_pem: bytes) -> float:
    return x509.load_pem_x509_certificate(certificate_pem).not_valid_after_utc.timestamp()
