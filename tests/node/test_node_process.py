"""A node process that must not run prints a one-line reason and exits."""

import asyncio
import os
import socket
import subprocess
import sys
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import pytest_asyncio
from tests.node.replica_tools import Cluster, Node
from tests.node.settings_file import write_settings
from tests.tiers import first_in_ci

from tallystick_node.fatal_errors import ExitCode
from tallystick_node.peers.identity import initialise
from tallystick_node.process_setup import launch_environment

pytestmark = pytest.mark.thorough


@pytest_asyncio.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[Cluster]:
    made = Cluster(tmp_path)
    yield made
    await made.stop()


async def run(node: Node, seconds: float = 60) -> subprocess.CompletedProcess[str]:
    """Runs the node's process until it exits."""
    return await asyncio.to_thread(
        subprocess.run,
        [sys.executable, "-m", "tallystick_node", str(node.directory)],
        check=False,
        capture_output=True,
        text=True,
        timeout=seconds,
        env=launch_environment(os.environ),
    )


@pytest.mark.extended
async def test_reinitialised_node_with_old_id_exits(cluster: Cluster) -> None:
    await cluster.start()
    blocks = await cluster.commit(2)
    await cluster.until_all_have(blocks)
    node = cluster.followers()[0]
    await node.stop()
    cluster.wipe(node.raft_id)
    initialise(node.directory, cluster.genesis.encode(), node.raft_id)
    write_settings(node)
    done = await run(node)
    assert done.returncode == ExitCode.REFUSED, done.stderr
    last = done.stderr.strip().splitlines()[-1]
    assert last.startswith("tallystick node stops: peers: RefusedByPeerError")
    assert "a different incarnation" in last
    await cluster.commit(1)


@pytest.mark.parametrize(
    "gone", first_in_ci(["db", "db/rocks", "db/SYNCED", "INCARNATION", "genesis.bin"])
)
async def test_an_emptied_directory_does_not_start(cluster: Cluster, gone: str) -> None:
    node = cluster.nodes[1]
    write_settings(node)
    (node.directory / gone).rename(node.directory / "gone")
    done = await run(node)
    assert done.returncode == ExitCode.REFUSED
    assert "Traceback" not in done.stderr
    assert "missing" in done.stderr or "no store" in done.stderr


async def test_config_missing_a_member_prevents_startup(cluster: Cluster) -> None:
    """Any node may become leader, and clients must then be told its address."""
    node = cluster.nodes[1]
    del cluster.addresses[3]
    write_settings(node)
    done = await run(node)
    assert done.returncode == ExitCode.REFUSED, done.stderr
    assert "Traceback" not in done.stderr
    said = f"{node.directory}/node.toml: `nodes` has no entry for these nodes of the ledger: 3"
    assert said in done.stderr


@pytest.mark.parametrize(
    "setting",
    first_in_ci(
        [
            "listen_client",
            "listen_peer",
            "listen_metrics",
        ]
    ),
)
async def test_port_in_use_error_names_address_and_setting(cluster: Cluster, setting: str) -> None:
    node = cluster.nodes[1]
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        settings = node.directory / "node.toml"
        write_settings(node)
        lines = [line for line in settings.read_text().splitlines() if setting not in line]
        settings.write_text("\n".join([f'{setting} = "{address}"', *lines]) + "\n")
        done = await run(node)
    assert done.returncode == ExitCode.TEMPORARY, done.stderr
    assert "Traceback" not in done.stderr
    assert f"cannot listen on {address} ({setting})" in done.stderr.splitlines()[-1]
    assert "change it in node.toml" in done.stderr.splitlines()[-1]


async def test_a_locked_store_is_a_temporary_failure(cluster: Cluster) -> None:
    node = cluster.nodes[1]
    write_settings(node)
    await node.start()
    done = await run(node)
    assert done.returncode == ExitCode.TEMPORARY, done.stderr
    assert "the node is already running" in done.stderr
