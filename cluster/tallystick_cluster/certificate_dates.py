"""Reads the dates of the local nodes' certificates from their files, even after they expire."""

from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from cryptography import x509

from tallystick_cluster.layout import ClusterLayout
from tallystick_node.peers.identity import CERTIFICATE_FILE, IDENTITY_DIRECTORY


@dataclass(frozen=True, slots=True)
class Validity:
    """The period of a certificate, in Unix seconds."""

    path: Path
    starts_s: int
    ends_s: int


def read_validities(layout: ClusterLayout) -> dict[int, Validity]:
    """Returns the certificates by Raft ID. A node itself reports a missing or damaged file."""
    found = {}
    for node in layout.nodes:
        path = layout.node_directory(node.raft_id) / IDENTITY_DIRECTORY / CERTIFICATE_FILE
        with suppress(OSError, ValueError):
            certificate = x509.load_pem_x509_certificate(path.read_bytes())
            found[node.raft_id] = Validity(
                path,
                starts_s=int(certificate.not_valid_before_utc.timestamp()),
                ends_s=int(certificate.not_valid_after_utc.timestamp()),
            )
    return found
