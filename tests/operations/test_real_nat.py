"""Payments continue through elections behind the kernel's NAT, and behind one balancer address."""

import shutil
import sys
from pathlib import Path

import pytest
from tests.cluster.nodes import until
from tests.operations.network import Network
from typer.testing import CliRunner

from tallystick.profile import write_profile
from tallystick_cli import app

pytestmark = [pytest.mark.operations, pytest.mark.extended]

HOSTS = ("one", "two", "three")
IS_LEADER = "\ntallystick_is_leader 1"


def tallystick(*words: object) -> None:
    done = CliRunner().invoke(app, list(map(str, words)))
    assert done.exit_code == 0, done.output


def prepare(network: Network, directory: Path) -> None:
    """Installs three nodes, and writes the profiles `nat` and `balancer` for the outsider."""
    network.add_router()
    public, ledger = network.add_outsider("outsider"), directory / "ledger"
    options = ["--metrics-host", "0.0.0.0"]
    for port, host in enumerate(HOSTS, 17_401):
        options += ["--host", network.add_host(host), "--public", f"{public}:{port}"]
        network.publish(public, port, [host], 7401)
    network.publish(public, 8401, HOSTS, 7401)
    network.publish(public, 7701, HOSTS, 7701)  # direct connections often reach the wrong node
    tallystick("prepare", ledger, *options)
    for raft_id, host in enumerate(HOSTS, 1):
        tallystick("node", "install", ledger / f"node-{raft_id}.zip", directory / host / "node")
    for profile in ("nat", "balancer"):
        shutil.copytree(ledger / "client", directory / profile)
    write_profile(directory / "balancer/tallystick.toml", endpoints=(f"{public}:8401",))


def test_payments_continue_through_three_leader_changes(tmp_path: Path) -> None:
    with Network(tmp_path) as network:
        prepare(network, tmp_path)

        def start(host: str):
            directory = tmp_path / host / "node"
            return network.start(host, sys.executable, "-m", "tallystick_node", directory)

        def metrics(host: str) -> str:
            return network.get(f"http://{network.addresses[host]}:7601/metrics")

        def leader() -> str | None:
            return next((each for each in HOSTS if IS_LEADER in metrics(each)), None)

        def paid(name: str) -> int:
            output = (tmp_path / f"{name}.log").read_text()
            assert payers[name].poll() is None, output
            return output.count("paid\n")

        def await_payments() -> None:
            goals = {name: paid(name) + 20 for name in payers}
            until(lambda: all(paid(name) >= goals[name] for name in payers), "payments")

        nodes = {host: start(host) for host in HOSTS}
        payer, key = Path(__file__).with_name("payer.py"), tmp_path / "ledger/keys/operator.key"
        payers = {
            name: network.start("outsider", sys.executable, payer, tmp_path / name, key, log=name)
            for name in ("nat", "balancer")
        }
        await_payments()
        for change in range(1, 4):
            killed = until(leader, "a leader")
            nodes[killed].kill()
            nodes[killed].wait()
            await_payments()
            if change < 3:
                nodes[killed] = start(killed)
                until(lambda: all(map(metrics, HOSTS)), "all nodes")
        for name, process in payers.items():
            process.terminate()
            assert process.wait(60) == 0, (tmp_path / f"{name}.log").read_text()
    logs = "".join((tmp_path / f"{host}.log").read_text() for host in HOSTS)
    assert logs.count('"leading": true') > 3
