"""Three node processes that the tests of a module share."""

import time
from collections.abc import Iterator

import pytest

from tallystick_cluster.layout import ClusterLayout, create_cluster
from tallystick_cluster.manage import start_node, stop_nodes, wait_ready


@pytest.fixture(scope="module")
def layout(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ClusterLayout]:
    made = create_cluster(
        tmp_path_factory.mktemp("sdk") / "cluster", node_count=3, now_ns=time.time_ns()
    )
    try:
        for node in made.nodes:
            start_node(made, node.raft_id)
        wait_ready(made, 60)
        yield made
    finally:
        stop_nodes(made)
