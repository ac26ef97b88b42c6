"""Updates a running node's TLS certificate and trusted CAs.

Anyone may offer a certificate; the sender's identity does not matter. A node accepts:

1. A CA certificate whose hash operators have recorded in the ledger with an AUTHORITY proposal. The
   node then trusts that CA as well.
2. A certificate for its own key that is signed by a trusted CA, names the same hosts as the current
   one and expires later. Between two CAs, the newer one has precedence (`_supersedes`).
3. A certificate for the keys that `tallystick node rekey` has staged, signed by a trusted CA.

An operator can thus rotate the CA and renew all certificates without copying files to each machine.
CAs that operators have retired are removed from the node's file (`remove_cas`). Each change is also
written to the key backup, if that is next to the node's directory.
"""

import asyncio
import threading
import time
from collections.abc import Callable, Collection, Iterable, Sequence
from pathlib import Path

import structlog
from cryptography import x509
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding

from tallystick_ledger.governance.members_file import History
from tallystick_node.admin.key_backup import refresh_certificates
from tallystick_node.admin.key_rotation import save_certificate
from tallystick_node.directory_sync import replace_file
from tallystick_node.limits import (
    MEMBERS_CHECK_S,
    MIN_REPLACEMENT_LIFETIME_S,
    NEWER_CA_PRECEDENCE_S,
)
from tallystick_node.peers.certificates import (
    current_certificate,
    is_issued_by,
    is_valid_certificate,
    trusted_authorities,
)
from tallystick_node.peers.identity import CA_CERTIFICATE_FILE, NodeIdentity

_log = structlog.get_logger(__name__)


class CertificateUpdates:
    """Installs renewed certificates and approved CAs, and removes retired CAs. Thread-safe."""

    def __init__(self, identity: NodeIdentity) -> None:
        self._identity = identity
        self._writing = threading.Lock()

    def install(self, certificates: Sequence[bytes], named: Collection[bytes]) -> int:
        """Installs the valid certificates and returns how many are in use.

        Args:
            certificates: DER-encoded certificates.
            named: The SHA-256 hashes of the CAs that operators have approved, oldest first.

        Raises:
            OSError: A file cannot be written.
        """
        with self._writing:
            return sum(self._install_one(each, named) for each in certificates)

    async def watch_retired_cas(self, history: Callable[[], History]) -> None:
        """Removes CAs as operators retire them, until cancelled."""
        seen = warned = 0
        while True:
            known = history()
            if len(known.steps) > seen:
                count = len(known.steps)
                try:
                    await asyncio.to_thread(self.remove_cas, known.ended)
                    seen = count
                except OSError:
                    if warned != count:
                        _log.exception("failed to remove a retired certificate authority; retrying")
                    warned = count
            await asyncio.sleep(MEMBERS_CHECK_S)

    def remove_cas(self, ended: Collection[bytes]) -> None:
        """Stops trusting the CAs with these fingerprints, unless none would remain.

        Raises:
            OSError: The CA file cannot be written.
        """
        with self._writing:
            known = self._trusted_cas()
            left = [each for each in known if each.fingerprint(SHA256()) not in ended]
            if left and len(left) < len(known):
                self._write(left)
                _log.warning("operators retired a certificate authority", left=len(left))

    def _install_one(self, content: bytes, named: Collection[bytes]) -> bool:
        try:
            offered = x509.load_der_x509_certificate(content)
        except ValueError:
            return False
        known = self._trusted_cas()
        if offered in known:
            return True
        if offered.fingerprint(SHA256()) not in named:
            return self._renew(offered, named)
        self._write([*known, offered])
        _log.info("operators added a certificate authority", authorities=len(known) + 1)
        return True

    def _renew(self, offered: x509.Certificate, named: Collection[bytes]) -> bool:
        identity, pem = self._identity, offered.public_bytes(Encoding.PEM)
        key, authorities = identity.member.transport_identity, trusted_authorities(identity)
        now = x509.load_pem_x509_certificate(current_certificate(identity))
        if offered == now or save_certificate(
            identity.certificate_path.parent.parent, pem, authorities
        ):
            return True
        is_newer = self._supersedes(offered, now, named)
        has_begun = offered.not_valid_before_utc.timestamp() <= time.time()
        is_same = _alternative_names(offered) == _alternative_names(now)
        is_good = is_valid_certificate(pem, key, authorities)
        if not (is_newer and has_begun and is_same and is_good):
            return False
        self._install(identity.certificate_path, pem)
        _log.info("the certificate was renewed", until=str(offered.not_valid_after_utc.date()))
        return True

    def _supersedes(
        self, offered: x509.Certificate, present: x509.Certificate, named: Collection[bytes]
    ) -> bool:
        """Returns whether to prefer the offered certificate.

        Operators end a CA only once no node uses it. If the later expiry always won, that CA's
        holder could prevent this by offering certificates of its own.
        """
        trusted = {each.fingerprint(SHA256()): each for each in self._trusted_cas()}
        by_age = [trusted[each] for each in named if each in trusted]
        offered_rank, present_rank = (
            next((rank for rank, ca in enumerate(by_age) if is_issued_by(each, ca)), -1)
            for each in (offered, present)
        )
        now_s, least_s = time.time(), present.not_valid_after_utc.timestamp()
        if offered_rank > present_rank:
            least_s = min(least_s, now_s + MIN_REPLACEMENT_LIFETIME_S)
        age_s = now_s - present.not_valid_before_utc.timestamp()
        if offered_rank < present_rank and age_s < NEWER_CA_PRECEDENCE_S:
            return False
        return offered.not_valid_after_utc.timestamp() > least_s

    def _trusted_cas(self) -> list[x509.Certificate]:
        return x509.load_pem_x509_certificates(trusted_authorities(self._identity))

    def _write(self, authorities: Iterable[x509.Certificate]) -> None:
        path = self._identity.certificate_path.with_name(CA_CERTIFICATE_FILE)
        self._install(path, b"".join(each.public_bytes(Encoding.PEM) for each in authorities))

    def _install(self, path: Path, pem: bytes) -> None:
        replace_file(path, pem)
        try:
            refresh_certificates(path.parent.parent)
        except OSError as error:  # a system service may be restricted to its own directory
            _log.warning("the key backup has outdated certificates", why=str(error))


def _alternative_names(certificate: x509.Certificate) -> bytes:
    """Returns a certificate's encoded subject alternative names, or b"" if none."""
    try:
        found = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName)
    except x509.ExtensionNotFound:
        return b""
    return found.value.public_bytes()
