"""A client says why it rejects a certificate, and catches up with a CA rotation that it missed."""

import asyncio
import hashlib
import ssl
import time
from collections.abc import Sequence
from contextlib import suppress

import pytest
from tests.client.reading.membership_nodes import AUTHORITY, DEAD, Teller, client_of, telling
from tests.differential.builders.raw_proposals import authority
from tests.ledger.governance.membership_history import OPERATORS, Ledger

from tallystick import AsyncClient
from tallystick.errors import ConnectionFailed
from tallystick.limits import MAX_UNVERIFIED_BYTES
from tallystick.transport.nodes import NotConnected
from tallystick.transport.unverified_members import get_members_unverified
from tallystick_admin import pki
from tallystick_ledger.proofs.receipts import SignedReceipt

pytestmark = pytest.mark.thorough

DAY_NS = 86_400 * 10**9
ADD, END = 1, 2
OLDER, NEWER = (pki.make_ca(now_ns=time.time_ns()) for _ in range(2))


def der(ca: pki.CertificateAuthority) -> bytes:
    return ssl.PEM_cert_to_DER_cert(ca.certificate_pem.decode())


def changes(
    ledger: Ledger, *steps: tuple[int, pki.CertificateAuthority]
) -> tuple[SignedReceipt, ...]:
    return tuple(
        ledger.send(OPERATORS[0], authority(operation, hashlib.sha256(der(ca)).digest()))
        for operation, ca in steps
    )


@pytest.mark.parametrize(
    ("age_days", "names", "is_known", "cause"),
    [
        (0, pki.DEFAULT_NAMES, False, "from an unknown CA"),
        (0, ("other.example",), True, "for another host name"),
        (900, pki.DEFAULT_NAMES, True, "has expired"),
        (-2, pki.DEFAULT_NAMES, True, "not valid yet"),
    ],
)
async def test_the_error_names_the_cause(
    monkeypatch: pytest.MonkeyPatch, age_days: int, names: Sequence[str], is_known: bool, cause: str
) -> None:
    ca = pki.make_ca(now_ns=time.time_ns() - 1_000 * DAY_NS)
    own = pki.issue_node_certificate(ca, 1, now_ns=time.time_ns() - age_days * DAY_NS, names=names)
    monkeypatch.setattr(pki, "issue_node_certificate", lambda *_, **__: own)
    node, trusted = Teller(1), ca if is_known else AUTHORITY
    async with (
        telling(node),
        AsyncClient([node.place], bytes(32), tls=trusted.certificate_pem) as client,
    ):
        for _ in range(50):  # a busy machine may time out first
            with pytest.raises(ConnectionFailed) as caught:
                await client.status(deadline_s=0.1)
            if cause in str(caught.value):
                break
    assert cause in str(caught.value)
    assert not node.asked


async def test_a_port_without_tls_is_not_said_to_be_closed() -> None:
    async def answer(_reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"HTTP/1.1 400 Bad Request\r\n\r\n")
        writer.close()

    async with await asyncio.start_server(answer, "127.0.0.1") as server:
        address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        async with AsyncClient([address], bytes(32), tls=AUTHORITY.certificate_pem) as client:
            with pytest.raises(ConnectionFailed, match="client port"):
                await client.status(deadline_s=2)


async def trusted_after_failures(ledger: Ledger, node: Teller, *others: Teller) -> bytes | None:
    """Fails three handshakes with the node, and returns the CAs that the client then trusts."""
    async with telling(node, *others):
        places = [each.place for each in (node, *others)]
        client = AsyncClient(places, ledger.genesis, tls=AUTHORITY.certificate_pem)
        connection = client._connection
        async with client, asyncio.timeout(20):
            failures = 0
            while failures < 3 and connection.pool.tls == AUTHORITY.certificate_pem:
                with suppress(NotConnected):
                    await connection.pool.target.connect(5)
                await connection.background_tasks.close(10)
                failures += bool(node.asked)
            assert not connection.members.file.addresses
            return connection.pool.tls


async def test_missed_ca_rotation_is_fetched() -> None:
    ledger = Ledger()
    steps = changes(ledger, (ADD, OLDER), (ADD, AUTHORITY), (ADD, NEWER), (END, AUTHORITY))
    node = Teller(1, steps, certificates=(der(OLDER), der(NEWER)), signed_by=NEWER)
    assert await trusted_after_failures(ledger, node) == NEWER.certificate_pem


@pytest.mark.parametrize("length", [0, 1, 2])
async def test_a_history_that_is_cut_short_does_not_bring_back_an_older_ca(length: int) -> None:
    ledger = Ledger()
    steps = changes(ledger, (ADD, OLDER), (ADD, AUTHORITY), (END, OLDER))
    node = Teller(1, steps[:length], certificates=(der(OLDER),), signed_by=OLDER)
    assert await trusted_after_failures(ledger, node) == AUTHORITY.certificate_pem
    assert node.asked == 1, "fetches are rate-limited"


async def test_an_honest_node_exposes_a_withheld_removal() -> None:
    ledger = Ledger()
    steps = changes(ledger, (ADD, AUTHORITY), (ADD, NEWER), (END, NEWER))
    thief = Teller(1, steps[:2], certificates=(der(NEWER),), signed_by=NEWER)
    assert (
        await trusted_after_failures(ledger, thief, Teller(2, steps)) == AUTHORITY.certificate_pem
    )


async def test_an_honest_node_exposes_a_longer_forged_history() -> None:
    real, forged = Ledger(), Ledger()
    honest = Teller(2, changes(real, (ADD, OLDER)))
    steps = changes(forged, (ADD, AUTHORITY), (ADD, NEWER))
    thief = Teller(1, steps, certificates=(der(NEWER),), signed_by=NEWER)
    assert await trusted_after_failures(real, thief, honest) == AUTHORITY.certificate_pem
    assert NEWER.certificate_pem in await trusted_after_failures(real, thief), "the known limit"


async def test_a_change_that_is_inserted_into_the_real_history_is_rejected() -> None:
    ledger = Ledger()
    first, inserted, last = changes(ledger, (ADD, AUTHORITY), (ADD, NEWER), (ADD, OLDER))
    thief = Teller(1, (first, inserted, last), certificates=(der(NEWER),), signed_by=NEWER)
    honest = Teller(2, (first, last))
    assert await trusted_after_failures(ledger, thief, honest) == AUTHORITY.certificate_pem


async def test_a_configured_endpoint_is_asked_after_others_were_learned() -> None:
    ledger = Ledger()
    steps = changes(ledger, (ADD, AUTHORITY), (ADD, NEWER))
    node = Teller(1, steps, certificates=(der(NEWER),), signed_by=NEWER)
    async with telling(node):
        pool, members = client_of(ledger.genesis, node.place)
        pool.update_members({DEAD: "node-1"})
        await members._discover_ca()
    assert NEWER.certificate_pem in pool.tls


async def test_a_withheld_certificate_is_accepted_later() -> None:
    ledger, used, spare = Ledger(), OLDER, NEWER
    steps = changes(ledger, (ADD, AUTHORITY), (ADD, used), (ADD, spare))
    node = Teller(1, steps, certificates=(der(spare),), signed_by=used)
    async with telling(node):
        pool, members = client_of(ledger.genesis, node.place)
        await members._discover_ca()
        assert used.certificate_pem not in pool.tls
        node.certificates = (der(used), der(spare))
        await members._discover_ca()
        assert used.certificate_pem in pool.tls


async def test_another_ledger_adds_no_ca() -> None:
    steps = changes(Ledger(), (ADD, AUTHORITY), (ADD, NEWER))
    node = Teller(1, steps, certificates=(der(NEWER),), signed_by=NEWER)
    assert await trusted_after_failures(Ledger(quorum=2), node) == AUTHORITY.certificate_pem


async def test_the_size_of_an_unverified_response_is_limited() -> None:
    node = Teller(1, certificates=(bytes(MAX_UNVERIFIED_BYTES // 2),))
    async with telling(node), asyncio.timeout(30):
        assert (
            tuple((await get_members_unverified(node.place, 0)).certificates) == node.certificates
        )
        node.certificates *= 2
        with pytest.raises(ConnectionError, match="too large"):
            await get_members_unverified(node.place, 0)
