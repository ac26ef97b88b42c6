"""Loads a node's TLS certificate and CAs, reloading them when the files change.

Certificates expire, and the genesis pins only the key. An operator may therefore replace the file
with a newer certificate for the same key while the node runs. New connections in either direction
use the current file, and existing ones stay open. An unusable file (partly written, for another key
or from an untrusted CA) is logged and ignored, and the certificate loaded at startup is used
instead. The CAs in `ca.pem` are reloaded in the same way (admin/certificate_updates.py).

An expired certificate blocks all new peer and client connections, and a cluster's certificates
usually expire on the same day. The node therefore warns daily, starting `CERTIFICATE_WARNING_DAYS`
before expiry.
"""

import asyncio
import os
import ssl
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import lru_cache
from itertools import pairwise
from typing import Final, cast

import grpc
import structlog
from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from tallystick_core import ServerCertificate

from tallystick_node.errors import WrongStoreError
from tallystick_node.limits import CERTIFICATE_CHECK_S, CERTIFICATE_WARNING_DAYS
from tallystick_node.peers.identity import (
    CA_CERTIFICATE_FILE,
    KEY_FILE,
    NodeIdentity,
    transport_identity,
)
from tallystick_node.portability import descriptor_path

_DAY_S: Final = 86_400
_RENEW: Final = "renew it with `tallystick node renew`"
_REPLACE: Final = "replace it with a certificate for the node's key, signed by the cluster's CA"

_log = structlog.get_logger(__name__)


def current_certificate(identity: NodeIdentity) -> bytes:
    """Returns the certificate on disk if it is valid, else the one loaded at startup."""
    found = _certificate_file(identity)
    return found if _is_usable(found, identity) else identity.certificate_pem


def trusted_authorities(identity: NodeIdentity) -> bytes:
    """Returns the CA certificates on disk, or those loaded at startup if unreadable."""
    try:
        found = identity.certificate_path.with_name(CA_CERTIFICATE_FILE).read_bytes()
    except OSError:
        return identity.ca_pem
    return found if _are_certificates(found) else identity.ca_pem


@lru_cache(maxsize=16)
def _are_certificates(content: bytes) -> bool:
    try:
        return bool(x509.load_pem_x509_certificates(content))
    except ValueError:
        return False


def seconds_left(identity: NodeIdentity) -> float:
    """Returns the seconds until the node's certificate expires, negative if expired."""
    return _expiry_s(current_certificate(identity)) - time.time()


def ca_seconds_left(identity: NodeIdentity) -> float:
    """Returns the seconds until the trusted CA that signed the node's certificate expires.

    Negative if that CA has expired or is no longer trusted.
    """
    return _ca_expiry_s(current_certificate(identity), trusted_authorities(identity)) - time.time()


@lru_cache(maxsize=16)
def _ca_expiry_s(certificate_pem: bytes, ca_pem: bytes) -> float:
    top = x509.load_pem_x509_certificates(certificate_pem)[-1]
    issuers = [each for each in x509.load_pem_x509_certificates(ca_pem) if is_issued_by(top, each)]
    return max((each.not_valid_after_utc.timestamp() for each in issuers), default=0.0)


def client_port_certificate(identity: NodeIdentity) -> Callable[[], ServerCertificate]:
    """Returns a function that returns the node's current certificate for the client port.

    Raises:
        WrongStoreError: The certificate or the key is corrupt.
    """
    load = lru_cache(1)(lambda pem: ServerCertificate(pem, identity.key_pem))
    try:
        load(current_certificate(identity))
    except ValueError as error:
        folder = identity.certificate_path.parent
        raise WrongStoreError(f"a .pem file in {folder} is corrupt: {error}") from error
    return lambda: load(current_certificate(identity))


def server_credentials(identity: NodeIdentity) -> grpc.ServerCredentials:
    """Returns gRPC credentials that accept only nodes of the cluster, and that pick up renewed
    certificates and CAs.
    """
    served = current_certificate(identity), trusted_authorities(identity)

    def configuration() -> grpc.ServerCertificateConfiguration:
        return grpc.ssl_server_certificate_configuration(
            [(identity.key_pem, served[0])],
            root_certificates=served[1],
        )

    def changed() -> grpc.ServerCertificateConfiguration | None:
        """Called for each new connection. Returns a new configuration, or None if unchanged."""
        nonlocal served
        found = current_certificate(identity), trusted_authorities(identity)
        if found == served:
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
        """Builds the initial contexts.

        Raises:
            OSError: The certificate or its key cannot be read.
            WrongStoreError: A certificate or the key is corrupt.
        """
        self._identity = identity
        self._served = current_certificate(identity), trusted_authorities(identity)
        try:
            self._contexts = _build_tls_contexts(identity, *self._served)
        except (ssl.SSLError, ValueError) as error:
            folder = identity.certificate_path.parent
            raise WrongStoreError(f"a .pem file in {folder} is corrupt: {error}") from error

    def for_inbound_peers(self) -> ssl.SSLContext:
        """Returns the context for accepting peers, which requires a client certificate."""
        return self._current_contexts()[0]

    def for_outbound_peers(self) -> ssl.SSLContext:
        return self._current_contexts()[1]

    def for_clients(self) -> ssl.SSLContext:
        """Returns the context for accepting clients, which need no certificate."""
        return self._current_contexts()[2]

    def _current_contexts(self) -> tuple[ssl.SSLContext, ssl.SSLContext, ssl.SSLContext]:
        found = current_certificate(self._identity), trusted_authorities(self._identity)
        if found != self._served:
            with suppress(OSError, ssl.SSLError):  # keep the previous contexts
                self._contexts = _build_tls_contexts(self._identity, *found)
                self._served = found
        return self._contexts


def _build_tls_contexts(
    identity: NodeIdentity, certificate_pem: bytes, authorities: bytes
) -> tuple[ssl.SSLContext, ssl.SSLContext, ssl.SSLContext]:
    listening, serving = (ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER) for _ in range(2))
    listening.verify_mode = ssl.CERT_REQUIRED
    listening.num_tickets = serving.num_tickets = 0  # no resumption: always present the certificate
    dialling = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    for context in (listening, dialling, serving):
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        with _as_file(certificate_pem) as path:
            context.load_cert_chain(path, identity.certificate_path.with_name(KEY_FILE))
        context.load_verify_locations(cadata=authorities.decode("ascii"))
    return listening, dialling, serving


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
    unused: bytes | None = None
    while True:
        found = _certificate_file(identity)
        if found != unused and not _is_usable(found, identity):
            _log.warning("the certificate's file cannot be used", do=_REPLACE)
            unused = found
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


def _certificate_file(identity: NodeIdentity) -> bytes:
    """Returns the certificate file's content, or b"" if it cannot be read."""
    try:
        return identity.certificate_path.read_bytes()
    except OSError:
        return b""


def _is_usable(certificate_pem: bytes, identity: NodeIdentity) -> bool:
    return is_valid_certificate(
        certificate_pem, identity.member.transport_identity, trusted_authorities(identity)
    )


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
