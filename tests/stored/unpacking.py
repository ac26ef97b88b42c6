"""Unpacks the data that a release wrote, so that it starts on any date."""

import re
import tarfile
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path

from tallystick_admin import pki
from tallystick_cluster.layout import free_addresses

DATA = Path(__file__).parent / "data"
# Some tests move the clock forward by months. A certificate that outlasts them stays as it is.
MIN_VALIDITY = timedelta(days=400)


def unpack(name: str, directory: Path) -> None:
    """Unpacks an archive such as `0.5.0-shop`, renews its certificates and allows its clock."""
    with _open(name) as archive:
        archive.extractall(directory, filter="data")
    renew_certificates(directory)
    for settings in directory.rglob("node.toml"):
        # Otherwise a node refuses to lead once its last block is more than a year old.
        settings.write_text(f"{settings.read_text()}\n[raft]\nlead_with_any_clock = true\n")


def move_to_free_ports(directory: Path, *ports: int) -> None:
    """Replaces stored ports that the system may have given to outgoing connections."""
    free = dict(zip(map(str, ports), free_addresses(len(ports)), strict=True))
    stored = re.compile(rf"[0-9.]+:({'|'.join(free)})")
    for file in directory.rglob("*.toml"):
        file.write_text(stored.sub(lambda found: free[found[1]], file.read_text()))


def has_expired(name: str) -> bool:
    """Whether a node's certificate in an archive, and so in its shop's backup, has expired."""
    with _open(name) as archive:
        member = next(x for x in archive if x.name.endswith(f"/{pki.NODE_CERTIFICATE_FILE}"))
        certificate = pki._load_certificate(archive.extractfile(member).read())
    return certificate.not_valid_after_utc < datetime.now(UTC)


def _open(name: str) -> tarfile.TarFile:
    (file,) = DATA.glob(f"{name}.tar.*")
    return tarfile.open(file)


def renew_certificates(directory: Path) -> None:
    (key_file,) = directory.rglob(pki.CA_KEY_FILE)
    authority, now_ns = pki.read_ca(key_file.parent), time.time_ns()
    if _expires_soon(authority.certificate_pem):
        name = pki._load_certificate(authority.certificate_pem).subject
        authority = pki._build_ca(pki._load_key(authority.key_pem), name, now_ns)
        for path in directory.rglob(pki.CA_CERTIFICATE_FILE):
            path.write_bytes(authority.certificate_pem)
    for path in directory.rglob(pki.NODE_CERTIFICATE_FILE):
        if _expires_soon(old := path.read_bytes()):
            path.write_bytes(pki.renew_node_certificate(authority, old, now_ns=now_ns))


def _expires_soon(certificate_pem: bytes) -> bool:
    return pki.expires_on(certificate_pem) < datetime.now(UTC).date() + MIN_VALIDITY
