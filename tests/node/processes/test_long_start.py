"""A node that takes long to load its state says so, and a local cluster waits for it."""

import time

import pytest

from tallystick_cluster import manage
from tallystick_cluster.layout import create_cluster

pytestmark = [pytest.mark.cluster, pytest.mark.extended]

SLOW_SNAPSHOT = """
import time
from tallystick_node.applying import replay
replay.PROGRESS_INTERVAL_S = 1
replay.Store.load_snapshot = lambda _: time.sleep(18)
"""


def test_a_long_start_logs_progress_and_outlasts_the_timeout(tmp_path):
    (tmp_path / "sitecustomize.py").write_text(SLOW_SNAPSHOT)
    layout = create_cluster(tmp_path / "x", node_count=1, now_ns=time.time_ns())
    manage.start_node(layout, 1, extra_env={"PYTHONPATH": str(tmp_path)})
    try:
        deadline_s = time.monotonic() + 60
        while "memory_mib" not in manage.log_tail(layout, 1):
            assert time.monotonic() < deadline_s
            time.sleep(0.1)
        assert manage.wait_ready(layout, timeout_s=15) == 1
        assert not manage.is_loading(layout)
    finally:
        manage.stop_nodes(layout)
