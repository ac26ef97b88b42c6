"""Node processes repair damaged segment files with entries from their peers, without stopping."""

import shutil
import urllib.request
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest
from tests.cli.admin.backup_commands import ProvingPayer, client_of
from tests.cluster.nodes import Nodes, nodes_in, until

from tallystick import ConnectionFailed
from tallystick_demo.log_replay import open_store
from tallystick_node.applying.segment_writer import SegmentBuilder
from tallystick_node.fatal_errors import ExitCode
from tallystick_node.peers.identity import DATABASE_DIRECTORY

pytestmark = [pytest.mark.cluster, pytest.mark.extended]

OFTEN = {"TALLYSTICK_WORK__SCRUB_PAUSE_S": "0.1"}
NEVER = {"TALLYSTICK_WORK__SCRUB_BYTES_PER_S": "0"}


@dataclass
class Sealed:
    """Three stopped nodes. Node 3 has missed the payments, and the others have sealed them."""

    nodes: Nodes
    shop: ProvingPayer
    payment: int

    def segments(self, raft_id: int) -> list[Path]:
        return sorted((self.nodes.directory(raft_id) / DATABASE_DIRECTORY).glob("*/*.segment"))

    def metric(self, raft_id: int, name: str) -> float:
        address = self.nodes.layout.nodes[raft_id - 1].metrics
        with urllib.request.urlopen(f"http://{address}/metrics") as response:
            lines = response.read().decode().splitlines()
        (line,) = [each for each in lines if each.startswith(f"tallystick_{name} ")]
        return float(line.split()[1])

    def flip(self, *raft_ids: int) -> None:
        """Flips a bit in every segment of these nodes."""
        for raft_id in raft_ids:
            for path in self.segments(raft_id):
                flip(path)


def flip(path: Path) -> None:
    content = bytearray(path.read_bytes())
    content[100] ^= 1
    path.write_bytes(content)


@pytest.fixture
def sealed(tmp_path: Path) -> Iterator[Sealed]:
    with nodes_in(tmp_path) as nodes:
        nodes.start(1, 2)
        nodes.leader(1, 2)
        shop = ProvingPayer(nodes)
        payment, *_ = [shop.pay(1, 2) for _ in range(12)]
        nodes.stop(1, 2)
        for raft_id in (1, 2):
            store = open_store(nodes.layout, raft_id)
            cutter = SegmentBuilder(store, segment_entries=4)
            while cutter.write_next_batch(store.commit_index):
                pass
            cutter.close()
            store.close()
        yield Sealed(nodes, shop, payment)


def test_the_scrub_repairs_segments_or_raises_an_alarm(sealed: Sealed) -> None:
    nodes, alarms = sealed.nodes, 'alarms_total{kind="damaged_segment"}'
    nodes.start(1, 2, env=OFTEN)
    nodes.leader(1, 2)
    until(lambda: sealed.metric(1, "scrub_passes_total"), "a scrub")
    assert sealed.metric(1, "scrubbed_bytes_total") > 0
    for name in ("segments_repaired_total", "damaged_segments", alarms):
        assert sealed.metric(1, name) == 0
    originals = {path: path.read_bytes() for path in sealed.segments(1)}
    flipped, truncated, missing, *_ = originals
    flip(flipped)
    truncated.write_bytes(originals[truncated][:-50])
    missing.unlink()
    until(lambda: sealed.metric(1, "segments_repaired_total") == 3, "three repairs")
    assert {path: path.read_bytes() for path in sealed.segments(1)} == originals
    assert sealed.metric(1, alarms) == 0

    nodes.stop(2)
    flip(sealed.segments(2)[0])
    nodes.start(2, env=NEVER)
    nodes.leader(1, 2)
    flip(flipped)
    until(lambda: "corrupt on this node too" in nodes.log(1), "no peer has the entries")
    until(lambda: sealed.metric(1, alarms), "an alarm")
    assert sealed.metric(1, "damaged_segments") == 1
    sealed.shop.pay(1, 2)
    flipped.write_bytes(originals[flipped])  # an operator finds a copy
    for raft_id in (1, 2):
        until(lambda each=raft_id: not sealed.metric(each, "damaged_segments"), "the repair")
    assert sealed.segments(2)[0].read_bytes() == originals[flipped]
    nodes.stop(1, 2)


def test_readers_and_followers_do_not_stop_a_node_with_damaged_segments(sealed: Sealed) -> None:
    nodes, shop = sealed.nodes, sealed.shop
    nodes.start(1, 2, env=NEVER)
    leader = nodes.leader(1, 2)
    other = 3 - leader

    sealed.flip(leader)
    with client_of(nodes, leader) as client:  # a refund reads the payment when it is applied
        client.payments.refund(sealed.payment, 1, signer=shop.signer)
    assert sealed.metric(leader, "segments_repaired_total") == 1
    with client_of(nodes, leader, other) as client:
        assert len(list(client.history(shop.shop, signer=shop.signer))) > 12

    assert sealed.metric(leader, "segments_repaired_total") < len(sealed.segments(leader))
    nodes.start(3)  # it needs every segment from the leader
    nodes.settled()
    assert sealed.metric(leader, "segments_repaired_total") == len(sealed.segments(leader))

    nodes.stop()  # otherwise they would respond from their caches of verified chunks
    nodes.start(1, 2, env=NEVER)
    leader = nodes.leader(1, 2)
    sealed.flip(1, 2)
    uncached = sealed.payment + 4  # replaying the refund may read the first payment's segment
    with client_of(nodes, leader) as client, pytest.raises(ConnectionFailed, match="another node"):
        client.get_envelope(uncached, signer=shop.signer, deadline_s=3)
    nodes.start(3)
    until(lambda: nodes.status(3), "node 3 is back")
    with client_of(nodes, 1, 2, 3) as client:
        assert client.get_envelope(uncached, signer=shop.signer)
    nodes.stop()


def test_the_replay_at_startup_waits_for_repairs(sealed: Sealed) -> None:
    nodes = sealed.nodes
    shutil.rmtree(nodes.directory(1) / DATABASE_DIRECTORY / "checkpoints")
    count = len(sealed.segments(1))
    shutil.rmtree(sealed.segments(1)[0].parent)
    nodes.start(1)
    assert nodes.exit_code(1) == ExitCode.REFUSED
    assert "no peer supplied a valid copy" in nodes.log(1)
    nodes.start(2)
    until(lambda: nodes.status(2), "node 2 is up")
    nodes.start(1, env=NEVER)
    nodes.leader(1, 2)
    assert sealed.metric(1, "segments_repaired_total") == count
    assert sealed.shop.balance(sealed.shop.shop) == 12
