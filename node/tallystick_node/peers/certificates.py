"""A node's TLS certificate: always the one in its file, and watched for its end.

Theory of operation
-------------------
Certificates end, and the genesis pins only the key. So whoever runs a node may replace the file by
a newer certificate for the same key, also while the node runs: each new connection, of either end,
takes what the file has then. Connections that are open stay. A file that cannot be used, because it
is half copied, for another key, or signed by another authority than the cluster's, changes nothing:
the certificate that the node started with goes on, and the log says so.

The authorities in `ca.pem` are taken anew in the same way (certificate_updates.py).

A certificate that has ended stops all new connections, to peers and from clients, and the nodes of
a cluster usually got theirs on the same day. So the node warns from `CERTIFICATE_WARNING_DAYS`
before, once a day.
"""

import asyncio
import os
import ssl
import time
from contextlib import suppress
from functools import lru_cache
from itertools import pairwise
from typing import TYPE_CHECKING, Final, cast

import grpc
import structlog
from cryptography import x509
from cryptography.exceptions import InvalidSignature

from tallystick_node.limits import CERTIFICATE_CHECK_S, CERTIFICATE_WARNING_DAYS
from tallystick_node.peers.identity import (
    CA_CERTIFICATE_FILE,
    KEY_FILE,
    NodeIdentity,
    transport_identity,
)

if TYPE_CHECKING:
    from collections.abc import Callable

_DAY_S: Final = 86_400
_RENEW: Final = "renew it with `tallystick node renew`"
_REPLACE: Final = "put one there for the node's key, signed by the cluster's authority"

_log = structlog.get_logger(__name__)


def current_certificate(identity: NodeIdentity) -> bytes:
    """The node's certificate as its file has it now, PEM; the first one if that cannot be used."""
    found = _certificate_file(identity)
    return found if _is_usable(found, identity) else identity.certificate_pem


def trusted_authorities(identity: NodeIdentity) -> bytes:
    """The TLS authorities of the cluster, PEM, as their file has them now; else as at the start."""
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
    """How long the certificate is still valid; negative once it has ended."""
    return _ends_s(current_certificate(identity)) - time.time()


def server_credentials(
    identity: NodeIdentity, *, require_client_auth: bool
) -> grpc.ServerCredentials:
    """TLS of a port of this node, always with the newest certificate.

    Args:
        identity: of the node.
        require_client_auth: whether only nodes of its cluster may connect.
    """
    served = current_certificate(identity), trusted_authorities(identity)

    def configuration() -> grpc.ServerCertificateConfiguration:
        return grpc.ssl_server_certificate_configuration(
            [(identity.key_pem, served[0])],
            root_certificates=served[1] if require_client_auth else None,
        )

    def changed() -> grpc.ServerCertificateConfiguration | None:
        """Asked for each new connection; None means the same as before."""
        nonlocal served
        found = current_certificate(identity), trusted_authorities(identity)
        if found == served:
            return None
        served = found
        return configuration()

    return grpc.dynamic_ssl_server_credentials(
        configuration(),
        cast("Callable[[], grpc.ServerCertificateConfiguration]", changed),  # its types lack None
        require_client_authentication=require_client_auth,
    )


class LinkCertificates:
    """TLS of links, always with the newest certificate."""

    def __init__(self, identity: NodeIdentity) -> None:
        """Make it.

        Raises:
            OSError, ssl.SSLError: the certificate or its key cannot be read.
        """
        self._identity = identity
        self._served = current_certificate(identity), trusted_authorities(identity)
        self._contexts = _link_contexts(identity, *self._served)

    def listening(self) -> ssl.SSLContext:
        """For the end that was dialled: whoever dials has to show a certificate."""
        return self._newest()[0]

    def dialling(self) -> ssl.SSLContext:
        """For the end that dials; say which node it expects."""
        return self._newest()[1]

    def serving(self) -> ssl.SSLContext:
        """For the end that a client dialled, who shows no certificate."""
        return self._newest()[2]

    def _newest(self) -> tuple[ssl.SSLContext, ssl.SSLContext, ssl.SSLContext]:
        found = current_certificate(self._identity), trusted_authorities(self._identity)
        if found != self._served:
            with suppress(OSError, ssl.SSLError):  # what there was goes on
                self._contexts = _link_contexts(self._identity, *found)
                self._served = found
        return self._contexts


def _link_contexts(
    identity: NodeIdentity, certificate_pem: bytes, authorities: bytes
) -> tuple[ssl.SSLContext, ssl.SSLContext, ssl.SSLContext]:
    listening, serving = (ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER) for _ in range(2))
    listening.verify_mode = ssl.CERT_REQUIRED
    listening.num_tickets = serving.num_tickets = 0  # each connection shows its certificate
    dialling = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    # `ssl` reads files only, and the certificate's own may have changed since.
    with os.fdopen(os.memfd_create("certificate"), "wb", buffering=0) as file:
        file.write(certificate_pem)
        for context in (listening, dialling, serving):
            context.minimum_version = ssl.TLSVersion.TLSv1_3
            key_path = identity.certificate_path.with_name(KEY_FILE)
            context.load_cert_chain(f"/proc/self/fd/{file.fileno()}", key_path)
            context.load_verify_locations(cadata=authorities.decode("ascii"))
    return listening, dialling, serving


async def watch_certificate(identity: NodeIdentity) -> None:
    """Warns before the certificate ends, when it has, and of a file that is not used.

    Never returns.
    """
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
    """What the file has; nothing if it cannot be read."""
    try:
        return identity.certificate_path.read_bytes()
    except OSError:
        return b""


def _is_usable(certificate_pem: bytes, identity: NodeIdentity) -> bool:
    return is_good_certificate(
        certificate_pem, identity.member.transport_identity, trusted_authorities(identity)
    )


@lru_cache(maxsize=16)
def is_good_certificate(certificate_pem: bytes, key: bytes, ca_pem: bytes) -> bool:
    """Whether it is a certificate for the key that the genesis pins, and of the authority."""
    try:
        chain = x509.load_pem_x509_certificates(certificate_pem)
        authorities = x509.load_pem_x509_certificates(ca_pem)
        return (
            transport_identity(certificate_pem) == key
            and all(is_issued_by(each, above) for each, above in pairwise(chain))
            and any(is_issued_by(chain[-1], authority) for authority in authorities)
        )
    except ValueError:
        return False


def is_issued_by(certificate: x509.Certificate, authority: x509.Certificate) -> bool:
    """Whether an authority has signed a certificate."""
    try:
        certificate.verify_directly_issued_by(authority)
    except (InvalidSignature, TypeError, ValueError):
        return False
    return True


@lru_cache(maxsize=16)
def _ends_s(certificate_pem: bytes) -> float:
    return x509.load_pem_x509_certificate(certificate_pem).not_valid_after_utc.timestamp()
