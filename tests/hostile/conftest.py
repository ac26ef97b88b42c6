"""One cluster shared by all attack tests, checked for data loss at the end."""

from collections.abc import Iterator

import grpc
import pytest
from tests.campaign.acknowledgements import AcknowledgementLog
from tests.cluster.nodes import nodes_in
from tests.cluster.random_transfers import setup_traffic
from tests.hostile.arena import Arena, same_leader


@pytest.fixture(scope="session")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Arena]:
    """Three running nodes, whose stores are compared with all responses at the end."""
    with nodes_in(tmp_path_factory.mktemp("hostile")) as nodes:
        # Other tests can starve the leader for longer than the default election timeout.
        nodes.start(env={"TALLYSTICK_RAFT__TICK_MS": "100"})
        nodes.ready()
        arena = Arena(nodes, setup_traffic(nodes.layout), AcknowledgementLog())
        yield arena
        assert nodes.faults(arena.witness) == []
        print(f"\nread back from three stores: {arena.witness.count:,} acknowledged, none lost")


@pytest.fixture
def arena(cluster: Arena) -> Iterator[Arena]:
    """The cluster, which must have the same leader and still commit after the attack."""
    with same_leader(cluster):
        yield cluster


@pytest.fixture
def forger(arena: Arena) -> Iterator[grpc.Channel]:
    """A channel that the leader may block."""
    with arena.nodes.channel(arena.leader) as channel:
        yield channel
