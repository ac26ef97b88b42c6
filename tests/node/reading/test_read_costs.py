"""Reads cost what they return: a record wakes only its watches, and a block is verified once."""

import asyncio
import time
from contextlib import aclosing
from types import SimpleNamespace

import pytest
import pytest_asyncio
from tests.node.history_tools import (
    CHUNK_RECORDS,
    client_of,
    new_market,
    node_at,
    pay,
    pay_oneself,
)

from tallystick import Scope, Signer, SigningKey, errors
from tallystick.limits import READ_TOKEN_REUSE_S
from tallystick.reading.read_tokens import ReadTokens
from tallystick.transport.nodes import WATCH_CHANGES
from tallystick_cluster.layout import create_cluster
from tallystick_node.applying.history_index import HistoryIndex
from tallystick_node.clients.authentication import _is_signed
from tallystick_node.limits import CACHED_BLOCK_OVERHEAD_BYTES
from tallystick_node.reading import watch_dispatcher
from tallystick_node.reading.block_cache import BlockCache
from tallystick_proto.v1.changes_pb2 import ListChangesRequest

pytestmark = [pytest.mark.asyncio(loop_scope="module"), pytest.mark.thorough]
ROW_BYTES = 240


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def ledger(tmp_path_factory):
    directory = tmp_path_factory.mktemp("watches") / "cluster"
    layout = create_cluster(directory, node_count=1, now_ns=time.time_ns())
    async with node_at(layout.node_directory(1)) as node, client_of(layout) as client:
        yield node, client, await new_market(client)


def watch(ledger, *accounts):
    node, client, market = ledger
    request = ListChangesRequest(
        accounts=b"".join(accounts), from_sequence=node.reads.next_sequence
    )
    return aclosing(client._connection.reader.stream(WATCH_CHANGES, request, market.alice.key))


async def sequences(responses, count):
    found = []
    while len(found) < count:
        records = (await anext(responses)).records
        found += [
            int.from_bytes(records[at : at + 8], "little")
            for at in range(0, len(records), ROW_BYTES)
        ]
    return found


async def test_only_the_affected_account_is_searched(ledger, monkeypatch):
    node, client, market = ledger
    alice = market.accounts["alice"]
    unit = (await client.accounts.get(alice, signer=market.alice)).unit
    idle = (await client.accounts.open(unit, signer=market.alice)).id
    while node.history._gathering.first_sequence < node.reads.next_sequence:
        await pay_oneself(client, market)  # until a new chunk begins
    searched, search = [], HistoryIndex.search

    def spy(self, *arguments, account, **named):
        searched.append(account)
        search(self, *arguments, account=account, **named)

    async with watch(ledger, idle, alice) as both, watch(ledger, idle) as only_idle:
        await asyncio.gather(anext(both), anext(only_idle))
        monkeypatch.setattr(HistoryIndex, "search", spy)
        await pay_oneself(client, market)
        await pay(client, market, 1)
        assert await sequences(both, 1) == market.histories["alice"][-1:]
    assert searched == [alice]


async def test_no_record_is_missed_when_postings_leave_the_kernel(ledger):
    _, client, market = ledger
    count = 3 * CHUNK_RECORDS
    async with watch(ledger, market.accounts["alice"]) as responses:
        await anext(responses)
        await pay(client, market, count)
        assert await sequences(responses, count) == market.histories["alice"][-count:]


async def test_another_principals_account_stays_unreadable_in_every_response(ledger, monkeypatch):
    monkeypatch.setattr(watch_dispatcher, "WATCH_PROGRESS_S", 0.05)
    node, client, market = ledger
    bob, missing = market.accounts["bob"], b"\xab" * 16
    async with watch(ledger, bob, market.accounts["alice"], missing) as responses:
        await anext(responses)
        sequence = await pay_oneself(client, market)
        async for response in responses:
            assert (response.records, response.unreadable) == (b"", bob + missing)
            if response.next_sequence > sequence:
                break
    async with asyncio.timeout(30):
        while node.watches._subscriptions:  # noqa: ASYNC110 - nothing signals the end of a call
            await asyncio.sleep(0.01)
    await asyncio.wait(node.watches._tasks, timeout=30)
    assert all(task.cancelled() for task in node.watches._tasks)


async def test_a_failure_of_the_dispatcher_ends_its_watches_but_not_later_ones(ledger, monkeypatch):
    node, client, market = ledger
    async with watch(ledger, market.accounts["alice"]) as responses:
        await anext(responses)
        monkeypatch.setattr(node.history, "find_watchers", lambda *_: 1 // 0)
        await pay(client, market, 1)
        with pytest.raises(Exception, match="the read failed on this node"):
            await sequences(responses, 1)
    monkeypatch.undo()
    async with watch(ledger, market.accounts["alice"]) as responses:
        await anext(responses)
        await pay(client, market, 1)
        assert await sequences(responses, 1) == market.histories["alice"][-1:]


async def test_a_watch_from_the_start_survives_a_page_without_progress(ledger, monkeypatch):
    """A page can use up its time before it has found where its accounts begin."""
    node, client, market = ledger
    openings = iter([None])
    monkeypatch.setattr(node.history_reads, "_first_opening", lambda *x: next(openings, x[1]))
    request = ListChangesRequest(accounts=market.accounts["alice"])
    responses = client._connection.reader.stream(WATCH_CHANGES, request, market.alice.key)
    async with aclosing(responses), asyncio.timeout(30):
        assert (await sequences(responses, 1))[0] == market.histories["alice"][0]


async def test_readers_verify_a_block_once(ledger, monkeypatch):
    node, client, market = ledger
    await pay(client, market, 3)
    read, payload = [], node.store.payload
    monkeypatch.setattr(node.store, "payload", lambda index: read.append(index) or payload(index))
    for signer, name in ((market.alice, "alice"), (market.bob, "bob")):
        page = await client.history.page(market.accounts[name], page_size=3, signer=signer)
        assert [each.sequence for each in page.records] == market.histories[name][:-4:-1]
    assert node.reads.find(market.histories["alice"][-1])
    assert len(read) == 3


async def test_the_block_cache_evicts_the_least_recently_used(ledger):
    node, client, market = ledger
    await pay(client, market, 3)
    first, second, third = market.histories["alice"][-3:]
    size_bytes = len(node.reads.blocks.block_of(first).content) + CACHED_BLOCK_OVERHEAD_BYTES
    cache = BlockCache(node.store, max_bytes=2 * size_bytes)
    blocks = [cache.block_of(each) for each in (first, second, first, third)]
    assert [each.first_sequence for each in blocks] == [first, second, first, third]
    assert cache.block_of(first) is blocks[0]
    assert cache.block_of(second) is not blocks[1]


async def test_a_reused_token_is_verified_once_but_still_expires_and_is_revoked(
    ledger, monkeypatch
):
    node, client, market = ledger
    key, now_ns = SigningKey(b"\x77" * 32), time.time_ns()
    await client.keys.add(key, Scope.READ, signer=market.alice)
    stopped = SimpleNamespace(now_ns=lambda: now_ns, jitter=lambda: 0)
    monkeypatch.setattr(client._connection.reader, "_environment", stopped)
    monkeypatch.setattr(node.authenticator, "clock_ns", stopped.now_ns)

    def read():
        signer = Signer(key, market.alice.principal)
        return client.accounts.get(market.accounts["alice"], signer=signer)

    before = await read()
    await pay(client, market, 1)
    verified_count = _is_signed.cache_info().misses
    assert (await read()).balance == before.balance - 1
    assert _is_signed.cache_info().misses == verified_count
    await client.keys.revoke(key.public_key, signer=market.alice)
    with pytest.raises(errors.AccessDenied, match="is revoked"):
        await read()
    monkeypatch.setattr(node.authenticator, "clock_ns", lambda: now_ns + 40 * 10**9)
    with pytest.raises(errors.AccessDenied, match="the token expired"):
        await read()


async def test_a_token_is_reused_only_briefly_and_for_the_same_call():
    key, other, reuse_ns = SigningKey(bytes(32)), SigningKey(b"\1" * 32), READ_TOKEN_REUSE_S * 10**9
    for call, is_reused in (
        ((key, "/a", b"x", 2 * reuse_ns - 1), True),
        ((key, "/a", b"x", 2 * reuse_ns), False),
        ((key, "/a", b"x", reuse_ns - 1), False),
        ((key, "/a", b"y", reuse_ns), False),
        ((key, "/b", b"x", reuse_ns), False),
        ((other, "/a", b"x", reuse_ns), False),
    ):
        tokens = ReadTokens(bytes(32))
        assert (tokens.token(key, "/a", b"x", reuse_ns) == tokens.token(*call)) is is_reused
