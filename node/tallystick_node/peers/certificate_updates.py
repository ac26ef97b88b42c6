"""Certificates that somebody brings to a running node: a newer one of its own, or an authority's.

Theory of operation
-------------------
Anybody may bring one, and nothing depends on who does. A node takes

1. the certificate of a TLS authority that operators have named by an order (AUTHORITY): it is the
   one whose hash stands in the ledger. From then on the node trusts that one, too;
2. a certificate for its own key that an authority which it trusts has signed, that names the same
   hosts as the present one, and that ends later.

So an operator changes the authority of a ledger, and renews all certificates, without a file for
each machine. What operators have ended by an order goes from the node's file (`drop`).
"""

import asyncio
import threading
import time
from collections.abc import Callable, Collection, Iterable, Sequence

import structlog
from cryptography import x509
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding

from tallystick_ledger.governance.members_file import History
from tallystick_node.directory_sync import replace_file
from tallystick_node.limits import MEMBERS_CHECK_S
from tallystick_node.peers.certificates import (
    current_certificate,
    is_good_certificate,
    trusted_authorities,
)
from tallystick_node.peers.identity import CA_CERTIFICATE_FILE, NodeIdentity

_log = structlog.get_logger(__name__)


class CertificateUpdates:
    """Takes them for one node, on any thread."""

    def __init__(self, identity: NodeIdentity) -> None:
        """Makes it for the node with this identity."""
        self._identity = identity
        self._writing = threading.Lock()

    def take(self, certificates: Sequence[bytes], named: Collection[bytes]) -> int:
        """Takes what is good; returns how many of them the node goes by then.

        Args:
            certificates: DER.
            named: SHA-256 of the authorities that operators have named.

        Raises:
            OSError: The files cannot be written.
        """
        with self._writing:
            return sum(self._take(each, named) for each in certificates)

    async def follow(self, history: Callable[[], History]) -> None:
        """Trusts no authority any longer that operators have ended. Never returns."""
        seen = 0
        while True:
            known = history()
            if len(known.steps) > seen:
                seen = len(known.steps)
                await asyncio.to_thread(self.drop, known.ended)
            await asyncio.sleep(MEMBERS_CHECK_S)

    def drop(self, ended: Collection[bytes]) -> None:
        """Trusts these authorities no longer; but never none at all.

        Raises:
            OSError: The file cannot be written.
        """
        with self._writing:
            known = self._authorities()
            left = [each for each in known if each.fingerprint(SHA256()) not in ended]
            if left and len(left) < len(known):
                self._write(left)
                _log.warning("operators have ended a TLS authority", left=len(left))

    def _take(self, content: bytes, named: Collection[bytes]) -> bool:
        try:
            offered = x509.load_der_x509_certificate(content)
        except ValueError:
            return False
        known = self._authorities()
        if offered in known:
            return True
        if offered.fingerprint(SHA256()) not in named:
            return self._renew(offered)
        self._write([*known, offered])
        _log.info("operators have named another TLS authority", authorities=len(known) + 1)
        return True

    def _renew(self, offered: x509.Certificate) -> bool:
        identity, pem = self._identity, offered.public_bytes(Encoding.PEM)
        key, authorities = identity.member.transport_identity, trusted_authorities(identity)
        now = x509.load_pem_x509_certificate(current_certificate(identity))
        if offered == now:
            return True
        is_newer = offered.not_valid_after_utc > now.not_valid_after_utc
        has_begun = offered.not_valid_before_utc.timestamp() <= time.time()
        is_same = _names(offered) == _names(now)
        is_good = is_good_certificate(pem, key, authorities)
        if not (is_newer and has_begun and is_same and is_good):
            return False
        replace_file(identity.certificate_path, pem)
        _log.info("the certificate was renewed", until=str(offered.not_valid_after_utc.date()))
        return True

    def _authorities(self) -> list[x509.Certificate]:
        return x509.load_pem_x509_certificates(trusted_authorities(self._identity))

    def _write(self, authorities: Iterable[x509.Certificate]) -> None:
        path = self._identity.certificate_path.with_name(CA_CERTIFICATE_FILE)
        replace_file(path, b"".join(each.public_bytes(Encoding.PEM) for each in authorities))


def _names(certificate: x509.Certificate) -> bytes:
    """The hosts that it is for, as bytes to compare."""
    try:
        found = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName)
    except x509.ExtensionNotFound:
        return b""
    return found.value.public_bytes()
