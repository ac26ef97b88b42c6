"""A peer's misbehaviour within TLS cannot stall a node or a program that uses the SDK."""

import asyncio
import re
import socket
import ssl
import sys
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from unittest.mock import Mock

import pytest
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA384
from cryptography.hazmat.primitives.kdf.hkdf import HKDFExpand
from tests.node.clients.direct_clients import (
    connect,
    envelope_of,
    ledger,
    make_principals,
    until_ended,
)

from tallystick.limits import MESSAGES_IN_FLIGHT
from tallystick.transport.direct_connection import open_direct_connection
from tallystick_ledger.records import Transfer
from tallystick_proto.transport.tls import (
    MAX_RECORDS_WITHOUT_DATA,
    RECORDS_AT_ONCE,
    SecureTransport,
)

# The last byte of a record's plaintext is its content type (RFC 8446, section 5.2).
DATA, HANDSHAKE = b"\x17", b"\x16"
KEY_UPDATE = b"\x18\0\0\1\0" + HANDSHAKE
HALF_A_KEY_UPDATE = b"\x18\0\0\1" + HANDSHAKE

GREEN = """
from gevent import monkey
monkey.patch_all()
import asyncio, os, sys, time
from tallystick import Client, SigningKey
from tallystick.transport import gevent_threads

endpoint, ledger, authority, seed = sys.argv[1], *map(bytes.fromhex, sys.argv[2:])
with Client([endpoint], ledger, tls=authority, signer=SigningKey(seed)) as client:
    until = time.monotonic() + 20
    while time.monotonic() < until:
        client.principals.register(SigningKey(os.urandom(32)))
        if client._async_object._connection.pool.target.can_send_directly(1):
            client.principals.register(SigningKey(os.urandom(32)))
            print("linked")
            break
print(gevent_threads.start(asyncio.to_thread(len, "four"), gevent_threads.start_loop()).result(20))
"""


def framed(message: bytes) -> bytes:
    return len(message).to_bytes(4, "little") + message


def derive(secret: bytes, label: bytes, size: int) -> bytes:
    """Derives a TLS 1.3 secret as in RFC 8446, section 7.1."""
    return HKDFExpand(SHA384(), size, bytes([0, size, len(label), *label, 0])).derive(secret)


def encrypt(secret: bytes, plain_texts: Iterable[bytes]) -> bytes:
    """Encrypts each as a TLS record, even if OpenSSL would not (sections 5.3, 7.2 and 7.3)."""
    records, number = [], 0
    for plain in plain_texts:
        if number == 0:
            key = AESGCM(derive(secret, b"tls13 key", 32))
            iv = int.from_bytes(derive(secret, b"tls13 iv", 12))
        header = b"\x17\3\3" + (len(plain) + 16).to_bytes(2)
        records.append(header + key.encrypt((iv ^ number).to_bytes(12), plain, header))
        number += 1
        if plain == KEY_UPDATE:
            secret, number = derive(secret, b"tls13 traffic upd", 48), 0
    return b"".join(records)


def send_records(port: int, authority: bytes, keys: Path, plain_texts: list[bytes]) -> bytes:
    """Sends records and returns the first bytes received, or none if the connection closes."""
    context = ssl.create_default_context(cadata=authority.decode())
    context.keylog_filename = keys
    with socket.create_connection(("127.0.0.1", port), timeout=30) as raw:
        with context.wrap_socket(raw.dup(), server_hostname="127.0.0.1") as link:
            assert link.cipher()[0] == "TLS_AES_256_GCM_SHA384"
        secret = bytes.fromhex(re.search(r"CLIENT_TRAFFIC_SECRET_0 \w+ (\w+)", keys.read_text())[1])
        with suppress(ConnectionError):
            raw.sendall(encrypt(secret, plain_texts))
            return raw.recv(1 << 16)
    return b""


@pytest.mark.extended
async def test_tls_write_failure_closes_connection_and_node_keeps_serving(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    async with ledger(tmp_path) as (node, layout, client):
        await make_principals(client)
        draft, before = client.draft(), node.reads.next_sequence
        draft.add(Transfer(b"a" * 16, b"b" * 16, 1))
        records = [framed(draft.seal().envelope) + DATA, HALF_A_KEY_UPDATE]
        await asyncio.to_thread(
            send_records, node.direct_connections.port, layout.ca_pem, tmp_path / "keys", records
        )
        assert node.reads.next_sequence > before
        assert len(await make_principals(client)) == 1
    assert "failed to respond" not in capsys.readouterr().out


@pytest.mark.extended
async def test_too_many_empty_tls_records_close_connection(tmp_path: Path) -> None:
    async with ledger(tmp_path) as (node, layout, client):
        await make_principals(client)
        for number, record in enumerate((KEY_UPDATE, DATA)):
            for count in (MAX_RECORDS_WITHOUT_DATA, MAX_RECORDS_WITHOUT_DATA + 1):
                keys = tmp_path / f"keys-{number}-{count}"
                records = [*[record] * count, framed(b"junk") + DATA]
                answer = await asyncio.to_thread(
                    send_records, node.direct_connections.port, layout.ca_pem, keys, records
                )
                assert bool(answer) == (count == MAX_RECORDS_WITHOUT_DATA)


@pytest.mark.extended
async def test_tiny_tls_records_are_processed_in_bounded_batches(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    read, most_read, most_unread = 0, 0, 0
    decrypt, take = ssl.SSLObject.read, SecureTransport.data_received

    def count(tls: ssl.SSLObject, size: int) -> bytes:
        nonlocal read
        read += 1
        return decrypt(tls, size)

    def weigh(transport: SecureTransport, data: bytes) -> None:
        nonlocal most_unread
        most_unread = max(most_unread, len(transport._unread))
        take(transport, data)

    async with ledger(tmp_path) as (node, layout, client):
        await make_principals(client)
        monkeypatch.setattr(ssl.SSLObject, "read", count)
        monkeypatch.setattr(SecureTransport, "data_received", weigh)
        records = [bytes([byte]) + DATA for byte in framed(bytes(20_000))]
        arguments = (node.direct_connections.port, layout.ca_pem, tmp_path / "keys", records)
        sending = asyncio.create_task(asyncio.to_thread(send_records, *arguments))
        while not sending.done():
            before = read
            await asyncio.sleep(0)
            most_read = max(most_read, read - before)
        assert await sending, "the message is answered"
    assert RECORDS_AT_ONCE <= most_read <= 2 * RECORDS_AT_ONCE, "what was left, and what is new"
    assert most_unread < 23, "less than a record, whenever more is taken"


@pytest.mark.extended
@pytest.mark.parametrize("tickets", [MAX_RECORDS_WITHOUT_DATA, MAX_RECORDS_WITHOUT_DATA + 1])
async def test_sdk_limits_empty_tls_records_from_node(tmp_path: Path, tickets: int) -> None:
    async with ledger(tmp_path) as (node, layout, client):
        message = await envelope_of(client)
        node.direct_connections._certificates.for_clients().num_tickets = tickets
        link = await connect(node, layout)
        if tickets > MAX_RECORDS_WITHOUT_DATA:
            await until_ended(link)
        else:
            assert (await link.send(message, 10)).outcomes
            link.end()


async def test_connection_accepts_no_message_after_corrupt_tls_record(tmp_path: Path) -> None:
    async with ledger(tmp_path) as (node, layout, _):
        link = await connect(node, layout)
        assert link.can_send(1)
        link._transport.data_received(b"\x17\3\3\0\x20" + bytes(32))
        assert not link.can_send(1)
        await until_ended(link)


def test_reading_pauses_during_each_handshake_step() -> None:
    context, connection = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), Mock(is_closing=lambda: False)
    transport = SecureTransport(asyncio.Protocol(), context, "node", None)
    transport.connection_made(connection)
    transport.data_received(b"\x16")
    connection.pause_reading.assert_called_once()


def test_all_in_flight_responses_fit_in_one_read_batch() -> None:
    """Otherwise a deadline that passed while the loop was busy would fail answered calls."""
    assert MESSAGES_IN_FLIGHT < RECORDS_AT_ONCE


async def test_sdk_rejects_certificate_hostname_mismatch(tmp_path: Path) -> None:
    async with ledger(tmp_path) as (node, layout, _):
        with pytest.raises(ssl.SSLCertVerificationError, match="mismatch"):
            await open_direct_connection(
                layout.endpoints[0], node.direct_connections.port, layout.ca_pem, "other.example"
            )


@pytest.mark.extended
async def test_gevent_program_connects_by_hostname_and_exits_cleanly(tmp_path: Path) -> None:
    async with ledger(tmp_path) as (_, layout, _):
        endpoint = layout.endpoints[0].replace("127.0.0.1", "localhost")
        known = (layout.genesis, layout.ca_pem, layout.operator_key.seed)
        arguments = ("-c", GREEN, endpoint, *(each.hex() for each in known))
        process = await asyncio.create_subprocess_exec(
            sys.executable, *arguments, stdout=asyncio.subprocess.PIPE
        )
        try:
            said, _ = await asyncio.wait_for(process.communicate(), 60)
        finally:
            with suppress(ProcessLookupError):
                process.kill()
    assert said.decode().split() == ["linked", "4"]
    assert process.returncode == 0
