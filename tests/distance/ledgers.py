"""Ledgers of real nodes behind the delaying proxy."""

import json
from collections.abc import Iterator
from contextlib import contextmanager

from typer.testing import CliRunner

from tallystick_cli import app
from tallystick_cluster.layout import ClusterLayout
from tallystick_cluster.manage import start_all, stop_nodes
from tallystick_loadtests.distance.network import Network

RTT_MS = 300
# A client that is RTT_MS from its nearest node can be twice as far from the other nodes.
FARTHEST_MS = {1: 2 * RTT_MS, 2: 2 * RTT_MS, 3: RTT_MS}


@contextmanager
def behind_proxy(layout: ClusterLayout) -> Iterator[Network]:
    """Runs a new cluster, without any delay at first, so that a test's set-up is quick."""
    with Network(client_rtt_ms=0) as network:
        network.add_cluster(layout)
        try:
            start_all(layout, 60)
            yield network
        finally:
            network.set_rtt(0)
            stop_nodes(layout)


def move_apart(network: Network) -> None:
    network.set_rtt(RTT_MS)
    network.set_client_rtt(RTT_MS)


def run(*words: object) -> dict:
    """Runs a command, which must succeed, with a new client. Returns its JSON output."""
    done = CliRunner().invoke(app, [*map(str, words), "--json"], catch_exceptions=False)
    assert done.exit_code == 0, done.output
    return json.loads(done.stdout)
