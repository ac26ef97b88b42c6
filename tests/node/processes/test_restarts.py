"""From an intact, stale, damaged or emptied directory, a node starts correctly or not at all.

tests/node covers the store's own checks byte by byte. These tests run a process with peers.
"""

import asyncio
import json
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from tests.campaign.acknowledgements import AcknowledgementLog
from tests.cluster.nodes import CALL_TIMEOUT_S, Nodes, forget
from tests.cluster.random_transfers import Party, RandomTransfers, setup_traffic

from tallystick import Signer
from tallystick.errors import ConnectionFailed
from tallystick_demo.log_replay import open_store
from tallystick_ledger.encoding.block import Block
from tallystick_ledger.ids import EnvelopeId
from tallystick_node.fatal_errors import ExitCode
from tallystick_node.peers.identity import DATABASE_DIRECTORY, initialise
from tallystick_node.storage.database import Database
from tallystick_node.storage.row_encoding import index_key
from tallystick_node.storage.sync_mark import MARK_FILE

pytestmark = [pytest.mark.cluster, pytest.mark.extended]

LOAD = 300


def _load(
    nodes: Nodes, traffic: RandomTransfers, witness: AcknowledgementLog, seed: int = 1
) -> None:
    asyncio.run(nodes.acknowledge(traffic, witness, LOAD, seed=seed))


def _checkpoints(nodes: Nodes, raft_id: int) -> list[Path]:
    """Returns a node's snapshot files, newest first."""
    directory = nodes.directory(raft_id) / DATABASE_DIRECTORY / "checkpoints"
    return sorted(directory.glob("*.checkpoint"), reverse=True)


def _flip_a_bit(path: Path) -> None:
    content = bytearray(path.read_bytes())
    content[len(content) // 2] ^= 1
    path.write_bytes(content)


def _replayed(nodes: Nodes, raft_id: int) -> tuple[int, int]:
    """Returns the index of the snapshot that the node started from, and the entries replayed."""
    (loaded,) = nodes.events(raft_id, "snapshot loaded")
    return loaded["index"], loaded["replays"]


def test_restart_after_clean_shutdown_replays_almost_nothing(nodes: Nodes) -> None:
    traffic, witness = setup_traffic(nodes.layout), AcknowledgementLog()
    _load(nodes, traffic, witness)
    digest = nodes.settled()
    nodes.stop()
    nodes.start()
    nodes.ready()
    assert nodes.settled() == digest
    for raft_id in nodes.raft_ids:
        index, replays = _replayed(nodes, raft_id)
        assert index > 0
        # At most Raft's own entries from leadership changes.
        assert replays <= 3
    _load(nodes, traffic, witness, seed=2)
    assert nodes.faults(witness) == []


def test_kill_before_the_first_snapshot_replays_the_whole_log(nodes: Nodes) -> None:
    traffic, witness = setup_traffic(nodes.layout), AcknowledgementLog()
    _load(nodes, traffic, witness)
    digest = nodes.settled()
    reached = {raft_id: nodes.must_say(raft_id).applied_index for raft_id in nodes.raft_ids}
    nodes.kill()
    assert not any(_checkpoints(nodes, raft_id) for raft_id in nodes.raft_ids)
    nodes.start()
    nodes.ready()
    assert nodes.settled() == digest
    for raft_id in nodes.raft_ids:
        (found,) = nodes.events(raft_id, "no snapshot")
        assert found["replays"] == reached[raft_id]
    assert nodes.faults(witness) == []


def test_corrupt_snapshots_are_skipped(nodes: Nodes) -> None:
    traffic, witness = setup_traffic(nodes.layout), AcknowledgementLog()
    _load(nodes, traffic, witness, seed=1)
    nodes.settled()
    nodes.stop()
    nodes.start()
    nodes.ready()
    _load(nodes, traffic, witness, seed=2)
    digest = nodes.settled()
    nodes.stop()
    newest, older = _checkpoints(nodes, 1)
    _flip_a_bit(newest)
    nodes.start()
    nodes.ready()
    assert nodes.settled() == digest
    assert _passed_over(nodes, 1) == [newest]
    index, replays = _replayed(nodes, 1)
    assert index == int(older.stem)
    assert replays > 0
    assert _replayed(nodes, 2)[1] <= 3

    nodes.kill()
    _flip_a_bit(older)
    nodes.start()
    nodes.ready()
    assert nodes.settled() == digest
    assert _passed_over(nodes, 1) == [newest, older]
    assert nodes.events(1, "no snapshot")
    assert nodes.faults(witness) == []


def _passed_over(nodes: Nodes, raft_id: int) -> list[Path]:
    found = nodes.events(raft_id, "skipped a damaged snapshot")
    return [Path(event["path"]) for event in found]


def _replace_payload(nodes: Nodes, raft_id: int, index: int) -> None:
    """Replaces the payload at an index in a way that RocksDB does not detect."""
    directory = nodes.directory(raft_id) / DATABASE_DIRECTORY / "rocks"
    database = Database.open(directory)
    found: bytes | None = database.log.get(index_key(index))
    assert found
    payload = bytearray(found)
    payload[-1] ^= 1
    batch = database.batch()
    batch.put(index_key(index), bytes(payload), database.handles["log"])
    database.write(batch)
    database.sync()
    database.close()


def _goes_on_without(
    nodes: Nodes, raft_id: int, traffic: RandomTransfers, witness: AcknowledgementLog
) -> None:
    """Checks that the other nodes keep settling, and the rejected node acknowledges nothing."""
    others = [each for each in nodes.raft_ids if each != raft_id]
    leader = nodes.leader(*others)
    before = nodes.match_index(leader, raft_id)
    _load(nodes, traffic, witness, seed=9)
    leader = nodes.leader(*others)
    assert nodes.match_index(leader, raft_id) <= before
    assert not any(
        peer.connected for peer in nodes.must_say(leader).peers if peer.raft_id == raft_id
    )


def _repair(nodes: Nodes, raft_id: int, index: int, witness: AcknowledgementLog) -> None:
    """Restores the damaged entry, and checks that the node has everything and continues."""
    command = Path(sys.executable).with_name("tallystick")
    done = subprocess.run(
        [command, "node", "repair", nodes.directory(raft_id), "--json"],
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    assert [each["index"] for each in json.loads(done.stdout)["put_back"]] == [index]
    nodes.start(raft_id)
    nodes.ready()
    assert nodes.faults(witness) == []


def test_corrupt_acknowledged_entry_blocks_startup_until_repaired(nodes: Nodes) -> None:
    traffic, witness = setup_traffic(nodes.layout), AcknowledgementLog()
    _load(nodes, traffic, witness)
    nodes.settled()
    nodes.kill()
    store = open_store(nodes.layout, 3)
    index = next(index for index, payload in store.payloads(10, 1_000) if payload)
    assert index <= store.commit_index
    store.close()
    _replace_payload(nodes, 3, index)
    nodes.start()
    assert nodes.exit_code(3) == ExitCode.REFUSED
    assert f"the payload or meta row of log entry {index} is missing or corrupt" in nodes.log(3)
    _goes_on_without(nodes, 3, traffic, witness)
    _repair(nodes, 3, index, witness)


def test_a_damaged_entry_before_the_snapshot_fails_only_its_reads(nodes: Nodes) -> None:
    """Startup does not read the entry. A request for it fails, and raises an alarm."""
    traffic, witness = setup_traffic(nodes.layout), AcknowledgementLog()
    _load(nodes, traffic, witness)
    nodes.settled()
    nodes.stop()
    store = open_store(nodes.layout, 3)
    index = next(index for index, payload in store.payloads(10, 1_000) if payload)
    payload = store.payload(index)
    store.close()
    assert payload
    _replace_payload(nodes, 3, index)
    nodes.start()
    nodes.ready()
    envelope = Block.parse(payload).envelopes[0].header
    with pytest.raises(ConnectionFailed):
        asyncio.run(_look_up(nodes, 3, traffic.party_of(envelope.signer), envelope.envelope_id))
    assert "failed_request" in [alarm["kind"] for alarm in nodes.events(3, "alarm")]
    nodes.settled()
    nodes.stop(3)
    assert f"the payload or meta row of log entry {index} is missing or corrupt" in nodes.log(3)
    _goes_on_without(nodes, 3, traffic, witness)
    _repair(nodes, 3, index, witness)


async def _look_up(nodes: Nodes, raft_id: int, party: Party, envelope_id: EnvelopeId) -> None:
    signer = Signer(party.key, party.principal)
    async with nodes.client(raft_id, signer) as client:
        await client.get_envelope(envelope_id, deadline_s=CALL_TIMEOUT_S)


def test_a_damaged_write_ahead_log_is_refused(nodes: Nodes) -> None:
    traffic, witness = setup_traffic(nodes.layout), AcknowledgementLog()
    _load(nodes, traffic, witness)
    nodes.settled()
    nodes.kill()
    wal = max(
        (nodes.directory(3) / DATABASE_DIRECTORY / "rocks").glob("*.log"),
        key=lambda path: path.stat().st_size,
    )
    _flip_a_bit(wal)
    nodes.start()
    assert nodes.exit_code(3) == ExitCode.REFUSED
    assert "synced writes are missing" in nodes.log(3)
    _goes_on_without(nodes, 3, traffic, witness)


def test_node_with_a_wiped_directory_cannot_rejoin(nodes: Nodes) -> None:
    """The directory is emptied in stages and finally recreated. The node never rejoins."""
    traffic, witness = setup_traffic(nodes.layout), AcknowledgementLog()
    _load(nodes, traffic, witness)
    nodes.kill(3)
    directory = nodes.directory(3)
    mark = directory / DATABASE_DIRECTORY / MARK_FILE
    content = mark.read_bytes()
    mark.unlink()
    _is_refused(nodes, 3, f"{mark} is missing")
    mark.write_bytes(content)
    rocks = directory / DATABASE_DIRECTORY / "rocks"
    rocks.rename(directory / "elsewhere")
    _is_refused(nodes, 3, "`tallystick node recover` to bring it back")
    (directory / "elsewhere").rename(rocks)
    shutil.rmtree(directory / DATABASE_DIRECTORY)
    _is_refused(nodes, 3, f"{mark} is missing")
    (directory / DATABASE_DIRECTORY).mkdir()
    forget(directory)
    _is_refused(nodes, 3, "`tallystick node recover` to bring it back")
    initialise(directory, nodes.layout.genesis, 3)
    _is_refused(nodes, 3, "is known here with a different incarnation")
    _goes_on_without(nodes, 3, traffic, witness)


def _is_refused(nodes: Nodes, raft_id: int, why: str) -> None:
    nodes.start(raft_id)
    assert nodes.exit_code(raft_id) == ExitCode.REFUSED
    assert why in nodes.log(raft_id)
    assert "Traceback" not in nodes.log(raft_id)


def test_recreated_node_does_not_count_towards_quorum(nodes: Nodes) -> None:
    """With one node down, the wiped node must not count towards an election or a commit."""
    traffic, witness = setup_traffic(nodes.layout), AcknowledgementLog()
    _load(nodes, traffic, witness)
    leader = nodes.leader()
    down, forgetful = (each for each in nodes.raft_ids if each != leader)
    nodes.settled()
    nodes.kill(down, forgetful)
    forget(nodes.directory(forgetful))
    initialise(nodes.directory(forgetful), nodes.layout.genesis, forgetful)
    committed = nodes.must_say(leader).commit_index
    nodes.start(forgetful)
    assert nodes.exit_code(forgetful) == ExitCode.REFUSED
    assert nodes.must_say(leader).commit_index == committed
    nodes.start(down)
    nodes.leader(leader, down)
    _load(nodes, traffic, witness, seed=2)
