"""Fixtures of the tests that run whole clusters."""

import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.cluster.nodes import Nodes, nodes_in

from tallystick_cluster.layout import ClusterLayout, create_cluster
from tallystick_cluster.manage import stop_nodes
from tallystick_loadtests.hardware_probes import require_disk


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[Nodes]:
    """Three running nodes that agree on a leader. They are cleaned up afterwards."""
    with nodes_in(tmp_path) as made:
        made.start()
        made.ready()
        yield made


@pytest.fixture
def changeable(tmp_path: Path) -> Iterator[Nodes]:
    """Three nodes of a ledger that supports membership changes."""
    require_disk(tmp_path)
    directory = tmp_path / "cluster"
    made = Nodes(create_cluster(directory, node_count=3, now_ns=time.time_ns()))
    try:
        made.start()
        made.ready()
        yield made
    finally:
        stop_nodes(ClusterLayout.open(directory))
        made.put_away()
