"""A user's working directory and HOME, with room for a local cluster."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tallystick.profile import CLUSTER_DIRECTORY
from tallystick_cluster.layout import CLUSTER_FILE, ClusterLayout
from tallystick_cluster.manage import stop_nodes


@pytest.fixture(autouse=True)
def cluster_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """The directory for the cluster, whose nodes are stopped afterwards."""
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    # The default deadline of a few seconds is too short for a busy machine.
    monkeypatch.setattr("tallystick_cli.support.operators.cluster_health._DEADLINE_S", 60.0)
    monkeypatch.setattr("tallystick_cli.support.options._REACHABLE_WITHIN_S", 60.0)
    made = tmp_path / CLUSTER_DIRECTORY
    yield made
    if (made / CLUSTER_FILE).exists():
        stop_nodes(ClusterLayout.open(made))
