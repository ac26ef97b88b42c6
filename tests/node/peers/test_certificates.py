"""Nodes warn before certificates expire and load renewed ones without restarting."""

import asyncio
import contextlib
import ssl
import time
from collections.abc import AsyncIterator, Mapping, Sequence
from pathlib import Path

import pytest
import pytest_asyncio
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric.ec import EllipticCurvePrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, load_pem_private_key
from structlog.testing import capture_logs
from tests.node.replica_tools import Cluster, Node

from tallystick_admin import pki
from tallystick_node.peers.certificates import (
    TlsContexts,
    _CredentialFiles,
    current_certificate,
    seconds_left,
    watch_certificate,
)

DAY_S = 86_400
LIFETIME_DAYS = 825


@pytest_asyncio.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[Cluster]:
    made = Cluster(tmp_path)
    yield made
    await made.stop()


@pytest.fixture
def loads_expired(monkeypatch: pytest.MonkeyPatch) -> None:
    """Lets an expired file stand in for a certificate that has expired since it was loaded."""
    monkeypatch.setattr(_CredentialFiles, "_check_replacement", lambda *_: None)


def replace_certificate(node: Node, *, days_old: float) -> None:
    """Replaces the certificate as `tallystick node renew` would have, some days ago."""
    path = node.identity.certificate_path
    now_ns = time.time_ns() - int(days_old * DAY_S) * 10**9
    path.write_bytes(pki.renew_node_certificate(node.cluster.ca, path.read_bytes(), now_ns=now_ns))


def of_another_authority(certificate_pem: bytes) -> bytes:
    """Returns a certificate for the same key from another CA."""
    other = pki.make_ca(now_ns=time.time_ns())
    old = x509.load_pem_x509_certificate(certificate_pem)
    key = load_pem_private_key(other.key_pem, password=None)
    assert isinstance(key, EllipticCurvePrivateKey)
    issuer = x509.load_pem_x509_certificate(other.certificate_pem).subject
    made = x509.CertificateBuilder(
        issuer, old.subject, old.public_key(), 1, old.not_valid_before_utc, old.not_valid_after_utc
    )
    return made.sign(key, hashes.SHA256()).public_bytes(Encoding.PEM)


def served(certificates: TlsContexts) -> bytes:
    """Returns the PEM certificate that the node presents to callers."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    there, back = ssl.MemoryBIO(), ssl.MemoryBIO()
    dialling = context.wrap_bio(back, there)
    listening = certificates.for_inbound_peers().wrap_bio(there, back, server_side=True)
    for end in (dialling, listening, dialling):
        with contextlib.suppress(ssl.SSLWantReadError):
            end.do_handshake()
    shown = x509.load_der_x509_certificate(dialling.getpeercert(binary_form=True) or b"")
    return shown.public_bytes(Encoding.PEM)


async def events_of(node: Node) -> list[tuple[str, object]]:
    """Returns the events that the monitor logs immediately."""
    with capture_logs() as logs:
        task = asyncio.create_task(watch_certificate(node.identity))
        await asyncio.sleep(0)
        task.cancel()
    return [(each["log_level"], each.get("days_left")) for each in logs]


async def until_logged(logs: Sequence[Mapping[str, object]], why: str) -> None:
    async with asyncio.timeout(20):
        while True:
            if any(log.get("why") == why for log in logs):
                return
            await asyncio.sleep(0.05)


@pytest.mark.usefixtures("loads_expired")
async def test_node_warns_60_days_before_certificate_expiry(cluster: Cluster) -> None:
    node = cluster.nodes[1]
    for left, expected in ((61, []), (59.5, [("warning", 59)]), (-0.5, [("error", None)])):
        replace_certificate(node, days_old=LIFETIME_DAYS - left)
        assert seconds_left(node.identity) == pytest.approx(left * DAY_S, abs=60)
        assert await events_of(node) == expected


async def test_invalid_certificate_file_keeps_current_certificate(cluster: Cluster) -> None:
    identity = cluster.nodes[1].identity
    now_ns = time.time_ns()
    stranger = pki.issue_node_certificate(cluster.ca, 1, now_ns=now_ns).certificate_pem
    foreign = of_another_authority(identity.certificate_pem)
    for content in (stranger, foreign, identity.certificate_pem[:100], b""):
        identity.certificate_path.write_bytes(content)
        with capture_logs() as logs:
            task = asyncio.create_task(watch_certificate(identity))
            await asyncio.sleep(0)
            task.cancel()
        assert [each["event"] for each in logs] == ["the certificate's file cannot be used"]
        assert current_certificate(identity) == identity.certificate_pem
    identity.certificate_path.unlink()
    assert current_certificate(identity) == identity.certificate_pem


async def test_direct_connections_never_serve_invalid_certificate(cluster: Cluster) -> None:
    """This includes an unusable file that replaces a valid one."""
    node = cluster.nodes[1]
    certificates = TlsContexts(node.identity)
    path = node.identity.certificate_path
    replace_certificate(node, days_old=1)
    newer = path.read_bytes()
    assert served(certificates) == newer
    path.write_bytes(of_another_authority(newer))
    assert served(certificates) == newer


@pytest.mark.thorough
@pytest.mark.usefixtures("loads_expired")
async def test_renewed_certificates_load_without_restart(cluster: Cluster) -> None:
    """Expired certificates disconnect the nodes, which log it and recover without a restart."""
    for node in cluster.nodes.values():
        replace_certificate(node, days_old=LIFETIME_DAYS + 1)
    with capture_logs() as logs:
        await cluster.start()
        await until_logged(logs, "certificate has expired")
    assert cluster.leader_or_none() is None
    for node in cluster.nodes.values():
        replace_certificate(node, days_old=0)
    await cluster.until_all_have(await cluster.commit(2))
