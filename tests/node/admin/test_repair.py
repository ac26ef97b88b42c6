"""Damaged entries are repaired from other nodes, with exactly the original bytes."""

from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path

import grpc
import pytest
import pytest_asyncio
from grpc import aio
from tests.node.replica_tools import Cluster, Node
from tests.node.store_tools import (
    OWNER,
    append,
    break_payload,
    entry,
    flip,
    leave_uncompressed,
    new_store,
)

from tallystick_node.admin.repair import NoAnswerError, repair, repair_entries
from tallystick_node.applying.segment_writer import SegmentBuilder
from tallystick_node.errors import DamagedLogError, StartRefusedError
from tallystick_node.peers.grpc_channels import open_peer_channel
from tallystick_node.peers.wire import ENTRY, REFUSAL_KEY, SERVICE, Hello
from tallystick_node.storage import Store
from tallystick_node.storage.row_encoding import index_key

pytestmark = pytest.mark.thorough

LAST = 12


def has_all(index: int) -> bytes:
    return entry(index, size=100 * index).payload


def peers_with(*answers: Callable[[int], bytes]) -> Callable[[int, int], Awaitable[bytes]]:
    """Returns peers 1, 2, … that respond with these functions."""

    async def ask(peer: int, index: int) -> bytes:
        return answers[peer - 1](index)

    return ask


def silent(_index: int) -> bytes:
    raise NoAnswerError("does not answer")


def ignore(_checked: int, _total: int) -> None:
    pass


@pytest.fixture
def damaged(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A store whose entries 3, 4 and 9 are missing or changed, each in its own way."""
    leave_uncompressed(monkeypatch)
    store = new_store(tmp_path)
    entries = [entry(index, size=100 * index) for index in range(1, LAST + 1)]
    append(store, entries, commit=LAST - 1)
    store._database.log.flush()
    break_payload(store, 3, None)
    break_payload(store, 4, b"something else")
    store.close()
    (table,) = (path for path in (tmp_path / "rocks").glob("*.sst") if has_all(9) in _bytes(path))
    flip(table, has_all(9))
    return tmp_path


def _bytes(path: Path) -> bytes:
    return path.read_bytes()


async def test_repair_restores_only_damaged_entries(damaged: Path) -> None:
    asked = []

    def remembers(index: int) -> bytes:
        asked.append(index)
        return has_all(index)

    told: list[tuple[int, int]] = []
    store = Store.open(damaged, OWNER, for_repair=True)
    put_back = await repair_entries(
        store, (1, 2), peers_with(silent, remembers), lambda *each: told.append(each)
    )
    store.close()
    assert put_back == dict.fromkeys(asked, 2)
    # One flipped bit makes a whole RocksDB block unreadable.
    assert {3, 4, 9} <= set(asked) <= {3, 4, *range(7, LAST + 1)}
    assert told[-1] == (LAST, LAST)
    store = Store.open(damaged, OWNER)
    assert [payload for _, payload in store.payloads(1, LAST + 1)] == [
        has_all(index) for index in range(1, LAST + 1)
    ]
    assert await repair_entries(store, (1,), peers_with(silent), ignore) == {}
    store.close()


async def test_repair_rejects_mismatching_entry_from_peer(damaged: Path) -> None:
    store = Store.open(damaged, OWNER, for_repair=True)
    answers = peers_with(lambda index: has_all(index + 1), silent)
    with pytest.raises(DamagedLogError) as caught:
        await repair_entries(store, (1, 2), answers, ignore)
    assert caught.value.index == 3
    assert "node 1 has a different entry at that index; node 2: does not answer" in str(
        caught.value
    )
    with pytest.raises(DamagedLogError):
        store.payload(3)
    store.close()


async def test_repair_restores_damaged_segment(tmp_path: Path) -> None:
    """The lost data comes from one node, and is accepted only if it matches the original."""
    store = new_store(tmp_path)
    append(store, [entry(index, size=100 * index) for index in range(1, LAST + 1)], commit=LAST)
    cutter = SegmentBuilder(store, segment_entries=5)
    while cutter.write_next_batch(LAST):
        pass
    store.segments.paths()[1].unlink()
    peers = peers_with(lambda index: has_all(index) if index < 9 else b"something else", has_all)
    put_back = await repair_entries(store, (1, 2), peers, ignore)
    assert put_back == dict.fromkeys(range(6, 11), 2)
    assert await repair_entries(store, (1,), peers_with(silent), ignore) == {}
    store.close()


async def test_a_lost_meta_row_cannot_be_repaired(damaged: Path) -> None:
    store = Store.open(damaged, OWNER, for_repair=True)
    store._database.meta.delete((7).to_bytes(8, "big"))
    store.close()
    with pytest.raises(DamagedLogError) as caught:
        Store.open(damaged, OWNER, for_repair=True)
    assert caught.value.index == 7


# -- between nodes ---------------------------------------------------------------------------------


@pytest_asyncio.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[Cluster]:
    made = Cluster(tmp_path)
    yield made
    await made.stop()


async def test_node_repairs_its_log_from_peers(cluster: Cluster) -> None:
    await cluster.start()
    blocks = await cluster.commit(6)
    await cluster.until_all_have(blocks)
    whole = await cluster.leader()
    broken, other = cluster.followers()
    last = broken.running.status().last_index
    with pytest.raises(StartRefusedError):
        await repair(broken.config, broken.identity, ignore)  # the node is running
    await broken.stop(graceful=True)
    store = Store.open(broken.directory / "db", broken.identity)
    for index in (last - 3, last):
        break_payload(store, index, b"something else")
    store.close()
    assert other.store is not None
    break_payload(other.store, last, None)
    told = await _ask(other, broken, index_key(last), raft_id=broken.raft_id)
    assert told.code() is grpc.StatusCode.DATA_LOSS
    with pytest.raises(DamagedLogError):
        await broken.start()
    repaired = await repair(broken.config, broken.identity, ignore)
    assert repaired.entries == last
    assert set(repaired.put_back) == {last - 3, last}
    assert repaired.put_back[last] == whole.raft_id
    assert not other.ended, "it was asked for what it has not, and goes on"
    await broken.start()
    await cluster.until_all_have(blocks + await cluster.commit(1))


@pytest.mark.parametrize(
    ("key", "code"),
    [
        (b"", grpc.StatusCode.FAILED_PRECONDITION),
        (bytes(9), grpc.StatusCode.FAILED_PRECONDITION),
        (bytes(8), grpc.StatusCode.NOT_FOUND),
        (b"\xff" * 8, grpc.StatusCode.NOT_FOUND),
    ],
)
async def test_invalid_repair_request_is_rejected(
    cluster: Cluster, key: bytes, code: grpc.StatusCode
) -> None:
    target, asks = cluster.nodes[1], cluster.nodes[2]
    await target.start()
    assert (await _ask(target, asks, key, raft_id=2)).code() is code


async def test_repair_request_with_wrong_node_id_is_rejected(cluster: Cluster) -> None:
    target, asks = cluster.nodes[1], cluster.nodes[2]
    await target.start()
    error = await _ask(target, asks, bytes(8), raft_id=3)
    assert dict(error.trailing_metadata() or ()).get(REFUSAL_KEY) == "wrong_node"


async def _ask(target: Node, asks: Node, key: bytes, *, raft_id: int) -> aio.AioRpcError:
    """Returns the outcome of a request with one node's certificate and another's name."""
    identity = asks.identity
    hello = Hello(identity.ledger_id, raft_id, identity.incarnation)
    async with open_peer_channel(identity, target.raft_id, target.config.listen_peer) as channel:
        call: aio.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(f"/{SERVICE}/{ENTRY}")
        with pytest.raises(aio.AioRpcError) as caught:
            await call(key, metadata=hello.metadata(), timeout=10)
    return caught.value
