"""The demo as a user runs it: three real nodes, a real kill, and every exit path."""

import asyncio
import json
import os
import signal
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

import pytest

from tallystick_cluster.interrupts import run_interruptible
from tallystick_cluster.layout import ClusterLayout
from tallystick_cluster.manage import process_of
from tallystick_demo.log_replay import replay_nodes
from tallystick_ledger.genesis import Genesis

pytestmark = [pytest.mark.cluster, pytest.mark.extended, pytest.mark.unforked]

COMMAND = (sys.executable, "-c", "from tallystick.cli import main; main()", "demo")
REQUESTS = 300


@pytest.fixture(scope="module")
def kept(tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, dict[str, Any]]:
    """Runs one small demo, and returns its directory and figures."""
    directory = tmp_path_factory.mktemp("demo") / "kept"
    result = subprocess.run(
        [*COMMAND, "--requests", str(REQUESTS), "--json", "--keep", str(directory)],
        capture_output=True,
        text=True,
        check=False,
    )
    assert result.returncode == 0, result.stderr
    (line,) = result.stdout.splitlines()
    return directory, json.loads(line)


def test_report_totals_are_consistent(kept: tuple[Path, dict[str, Any]]) -> None:
    _, figures = kept
    assert figures["ok"] is True
    assert all(proof["ok"] for proof in figures["proofs"])
    assert figures["requests"] == REQUESTS
    providers, consumers = figures["providers"], figures["consumers"]
    assert sum(each["requests"] for each in providers) == figures["settled"]
    assert sum(each["settled"] for each in consumers) == figures["settled"]
    assert sum(each["settled"] + each["refused"] for each in consumers) == REQUESTS
    tokens = figures["tokens"]["input"] + figures["tokens"]["output"]
    assert sum(each["tokens"] for each in providers) == tokens
    spent = sum(each["deposit_nano_usd"] - each["left_nano_usd"] for each in consumers)
    assert spent == figures["money_nano_usd"] == sum(each["money_nano_usd"] for each in providers)


def test_some_requests_are_rejected_for_insufficient_funds(
    kept: tuple[Path, dict[str, Any]],
) -> None:
    _, figures = kept
    assert 0 < figures["settled"] < REQUESTS
    assert figures["refusals"]["INSUFFICIENT_FUNDS"] > 0


def test_new_leader_takes_over_after_the_kill(kept: tuple[Path, dict[str, Any]]) -> None:
    _, figures = kept
    outage = figures["outage"]
    assert outage["node"] != outage["successor"]
    assert outage["silent_s"] > 0
    assert outage["back_s"] > 0


def test_audit_verifies_each_nodes_log(kept: tuple[Path, dict[str, Any]], tmp_path: Path) -> None:
    directory, _ = kept

    def run(*arguments: str) -> "subprocess.CompletedProcess[str]":
        command = [*COMMAND[:-1], *arguments]
        return subprocess.run(command, capture_output=True, text=True, check=False)

    found: dict[int, dict[str, Any]] = {}
    for name in ("node-1", "node-2", "node-3"):
        ran = run("audit", str(directory / name), "--json")
        assert ran.returncode == 0, ran.stderr
        said = json.loads(ran.stdout)
        # A node may have stopped before it learned that the last tick was committed.
        assert found.setdefault(said["blocks"], said) == said
    file, genesis = tmp_path / "log", str(directory / "genesis.bin")
    assert run("node", "export", str(directory / "node-2"), str(file)).returncode == 0
    assert (
        run("node", "export", str(directory / "node-2"), str(file)).returncode == 1
    )  # never over it
    ran = run("audit", str(file), "--genesis", genesis, "--json")
    said = json.loads(ran.stdout)
    assert found[said["blocks"]] == said
    assert run("audit", str(file)).returncode == 2
    content = bytearray(file.read_bytes())
    content[len(content) // 2] ^= 1
    file.write_bytes(content)
    ran = run("audit", str(file), "--genesis", genesis)
    assert ran.returncode == 1
    assert "block " in ran.stderr


def test_keep_option_leaves_a_stopped_cluster(kept: tuple[Path, dict[str, Any]]) -> None:
    directory, _ = kept
    layout = ClusterLayout.open(directory)
    assert Genesis.decode(layout.genesis).nodes[2].raft_id == 3
    assert [each.name for each in sorted(directory.glob("node-*"))] == [
        "node-1",
        "node-2",
        "node-3",
    ]
    assert all(process_of(layout, node.raft_id) is None for node in layout.nodes)
    keys = {path.name for path in (directory / "keys").glob("*.key")}
    assert {"operator.key", "issuer.key", "client-5-spend.key", "aster-meter.key"} <= keys


def test_kept_node_stores_match_the_report(kept: tuple[Path, dict[str, Any]]) -> None:
    directory, figures = kept
    nodes = replay_nodes(ClusterLayout.open(directory), ())
    assert len({node.state_digest for node in nodes}) == 1
    assert len({tuple(node.entries) for node in nodes}) == 1
    for node in nodes:
        assert node.violations == []
        assert node.checkpoints
        assert all(saved == replayed for _, saved, replayed in node.checkpoints)
        # Each request has a money hold and a token hold, and both were created and captured.
        assert len(node.reserved) == len(node.captured) == 2 * figures["settled"]
        tokens = figures["tokens"]["input"] + figures["tokens"]["output"]
        assert sum(node.captured.values()) == tokens + figures["money_nano_usd"]


def test_demo_refuses_to_reuse_a_kept_directory(kept: tuple[Path, dict[str, Any]]) -> None:
    directory, _ = kept
    result = subprocess.run(
        [*COMMAND, "--keep", str(directory)], capture_output=True, text=True, check=False
    )
    assert result.returncode == 1
    assert "already" in result.stderr


def test_signal_cancels_the_task_instead_of_raising_inside_it() -> None:
    seen: list[type[BaseException]] = []

    async def main() -> None:
        os.kill(os.getpid(), signal.SIGTERM)
        # An exception out of the handler would come here, as it would in native code.
        time.sleep(0.01)  # noqa: ASYNC251 - the handler runs while the loop does not
        try:
            await asyncio.sleep(60)
        except BaseException as error:
            seen.append(type(error))
            raise

    with pytest.raises(KeyboardInterrupt):
        run_interruptible(main())
    assert seen == [asyncio.CancelledError]
    assert signal.getsignal(signal.SIGTERM) is signal.SIG_DFL


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_an_interrupted_demo_stops_its_nodes(tmp_path: Path, number: signal.Signals) -> None:
    directory = tmp_path / "kept"
    command = [*COMMAND, "--keep", str(directory)]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdout=pipe, stderr=pipe, text=True) as demo:
        assert demo.stdout is not None
        assert demo.stderr is not None
        for line in demo.stdout:
            if "nodes started with mutual TLS" in line:
                break
        layout = ClusterLayout.open(directory)
        assert all(process_of(layout, node.raft_id) is not None for node in layout.nodes)
        demo.send_signal(number)
        demo.stdout.read()
        assert "interrupted" in demo.stderr.read()
    assert demo.returncode == 130
    assert all(process_of(layout, node.raft_id) is None for node in layout.nodes)
