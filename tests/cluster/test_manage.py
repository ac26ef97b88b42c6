"""Managing a cluster directory's node processes: start, find, kill, stop and diagnose."""

import errno
import fcntl
import json
import os
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import psutil
import pytest
from tests.cluster.nodes import until

from tallystick.keys.keyfile import new_key_file, write_key_file
from tallystick.profile import FILE_NAME, write_profile
from tallystick_admin.errors import ClusterError, NodeFailedError, NotReadyError
from tallystick_cli.commands.status.command import compare_digests
from tallystick_cluster import layout as layout_module
from tallystick_cluster import manage
from tallystick_cluster.errors import ClusterExistsError, NoClusterError, NodeStateError
from tallystick_cluster.layout import ClusterLayout, create_cluster, free_addresses
from tallystick_cluster.manage import (
    LOG_FILE,
    PID_FILE,
    cluster_directory,
    kill_node,
    log_tail,
    node_states,
    process_of,
    start_node,
    stop_nodes,
    wait_answer,
    wait_ready,
)
from tallystick_cluster.port_reassignment import reassign_taken_ports
from tallystick_ledger import rules
from tallystick_ledger.genesis import Genesis
from tallystick_node.config import NodeConfig
from tallystick_node.peers.identity import INCARNATION_FILE

pytestmark = pytest.mark.thorough

# With many threads and much memory to free, it takes a while to exit.
LOCK_HOLDER = """
import fcntl, sys, threading, time
file = open(sys.argv[1], "w")
fcntl.flock(file, fcntl.LOCK_EX)
memory = bytearray(256 << 20)
for _ in range(200):
    threading.Thread(target=time.sleep, args=(60,), daemon=True).start()
print("locked", flush=True)
time.sleep(60)
"""


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[ClusterLayout]:
    """A new single-node cluster, not started. Any node that a test starts is stopped afterwards."""
    made = create_cluster(tmp_path / "cluster", node_count=1, now_ns=time.time_ns())
    yield made
    stop_nodes(made)


def test_a_cluster_is_made_once_and_read_back(cluster: ClusterLayout) -> None:
    assert ClusterLayout.open(cluster.directory) == cluster
    assert Genesis.decode(cluster.genesis).rules_version == rules.NEWEST
    with pytest.raises(ClusterExistsError):
        create_cluster(cluster.directory, node_count=1, now_ns=time.time_ns())


def test_secret_files_are_owner_only(cluster: ClusterLayout) -> None:
    secrets = [*cluster.directory.rglob("*.key"), *cluster.directory.rglob("*.seed")]
    assert len(secrets) >= 3
    assert all(path.stat().st_mode & 0o077 == 0 for path in secrets)


def test_cluster_accepts_an_operator_key_from_key_new(cluster: ClusterLayout) -> None:
    path, key = cluster.directory / "keys" / "operator.key", cluster.operator_key
    path.unlink()
    write_key_file(path, new_key_file(key.seed))
    assert cluster.operator_key.public_key == key.public_key


@pytest.mark.parametrize(
    ("places", "agree", "said"),
    [
        ([], None, "No state digests"),
        ([(9, "a")], None, "No state digests"),
        ([(9, "a"), (9, "a")], True, "agree"),
        ([(9, "a"), (9, "b"), (9, "a")], False, "DIFFER"),
        ([(7, "a"), (9, "b"), (9, "b")], None, "node 1 at 7, node 2 at 9"),  # it may be on a fork
        ([(7, "a"), (9, "b"), (9, "c")], False, "DIFFER"),
    ],
)
def test_digests_agree_only_if_all_nodes_were_compared(
    places: list[tuple[int, str]], agree: bool | None, said: str
) -> None:
    nodes = [
        {"raft_id": raft_id, "next_sequence": sequence, "state_digest": digest}
        for raft_id, (sequence, digest) in enumerate(places, start=1)
    ]
    found, sentence = compare_digests(nodes, 3)
    assert found is agree
    assert said in sentence


def test_a_directory_without_cluster_is_refused(tmp_path: Path) -> None:
    with pytest.raises(NoClusterError, match="cluster up"):
        ClusterLayout.open(tmp_path)


def test_cluster_directory_defaults_to_tallystick_cluster(tmp_path: Path) -> None:
    assert cluster_directory(None) == Path("tallystick-cluster")
    assert cluster_directory(tmp_path) == tmp_path


def test_clusters_that_have_not_started_share_no_port(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(layout_module, "FIRST_PORT", 20_000)
    monkeypatch.setattr(layout_module, "_first_outgoing_port", lambda: 21_000)
    addresses = [address for _ in range(30) for address in free_addresses(9)]
    assert len(set(addresses)) == 270


def test_free_ports_are_distinct_and_outside_the_ephemeral_range(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(layout_module, "FIRST_PORT", 20_000)
    monkeypatch.setattr(layout_module, "_first_outgoing_port", lambda: 21_000)
    addresses = free_addresses(27)
    assert len(set(addresses)) == 27
    assert all(20_000 <= int(address.split(":")[1]) < 21_000 for address in addresses)


def test_port_allocation_skips_ports_in_use(monkeypatch: pytest.MonkeyPatch) -> None:
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        port = taken.getsockname()[1]
        monkeypatch.setattr(layout_module, "FIRST_PORT", port)
        monkeypatch.setattr(layout_module, "_first_outgoing_port", lambda: port + 1)
        with pytest.raises(ClusterError, match="failed to find 1 free ports"):
            free_addresses(1)


def test_a_node_that_was_never_started_is_not_found(cluster: ClusterLayout) -> None:
    assert process_of(cluster, 1) is None
    (state,) = node_states(cluster)
    assert (state.pid, state.status) == (None, None)
    assert log_tail(cluster, 1) == "(no log)"
    assert stop_nodes(cluster) == []
    with pytest.raises(NodeStateError, match="is not running"):
        kill_node(cluster, 1)


@pytest.mark.parametrize(
    "content",
    [
        json.dumps({"pid": os.getpid(), "started": 1.0}),
        json.dumps({"pid": 2**22 + 1, "started": 1.0}),
        json.dumps({"pid": os.getpid(), "started": time.time(), "start": "a boot/1"}),
        json.dumps({"pid": os.getpid()}),
        "{",
    ],
    ids=["who got the id later", "nobody", "from an earlier boot", "without a time", "damaged"],
)
def test_unrelated_process_is_not_mistaken_for_the_node(
    cluster: ClusterLayout, content: str
) -> None:
    (cluster.node_directory(1) / PID_FILE).write_text(content)
    assert process_of(cluster, 1) is None


@pytest.mark.parametrize("has_start", [True, False], ids=["as now", "as 0.1.0 wrote it"])
def test_node_process_is_found_after_a_system_clock_change(
    cluster: ClusterLayout, has_start: bool
) -> None:
    pid = os.getpid()
    started = psutil.Process(pid).create_time()
    noted: dict[str, object] = {"pid": pid, "started": started}
    if has_start:  # an hour ago, by the clock at the time
        noted |= {"started": started - 3600, "start": manage.process_identity(pid)}
    (cluster.node_directory(1) / PID_FILE).write_text(json.dumps(noted))
    process = process_of(cluster, 1)
    (cluster.node_directory(1) / PID_FILE).unlink()  # so that this process is not stopped
    assert process is not None
    assert process.pid == pid


def test_an_unknown_node_cannot_be_started(cluster: ClusterLayout) -> None:
    with pytest.raises(NodeStateError, match="node 2 not found"):
        start_node(cluster, 2)


def test_node_starts_on_a_full_disk_after_freeing_space(
    cluster: ClusterLayout, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    program = tmp_path / "node"
    program.write_text("#!/bin/sh\nexec sleep 60\n")
    program.chmod(0o700)
    monkeypatch.setattr(sys, "executable", str(program))
    write, full = Path.write_text, [OSError(errno.ENOSPC, "No space left on device")] * 2

    def write_text(path: Path, text: str) -> int:
        if full:
            raise full.pop()
        return write(path, text)

    monkeypatch.setattr(Path, "write_text", write_text)
    process = start_node(cluster, 1)
    try:
        found = process_of(cluster, 1)
        assert found is not None
        assert found.pid == process.pid
    finally:
        process.kill()
        process.wait()


@pytest.mark.extended
@pytest.mark.cluster
def test_node_can_be_started_killed_restarted_and_stopped(cluster: ClusterLayout) -> None:
    start_node(cluster, 1)
    assert wait_ready(cluster) == 1
    with pytest.raises(NodeStateError, match="is already running"):
        start_node(cluster, 1)
    process = process_of(cluster, 1)
    assert process is not None

    assert kill_node(cluster, 1) == process.pid
    assert process_of(cluster, 1) is None
    (state,) = node_states(cluster)
    assert state.status is None

    start_node(cluster, 1)
    assert wait_answer(cluster, 1, timeout_s=60)
    assert wait_ready(cluster) == 1
    (state,) = node_states(cluster, with_digest=True)
    assert state.status is not None
    assert len(state.status.state_digest) == 32
    assert state.pid != process.pid

    assert stop_nodes(cluster) == [1]
    assert process_of(cluster, 1) is None
    assert not (cluster.node_directory(1) / PID_FILE).exists()


@pytest.mark.extended
@pytest.mark.cluster
def test_startup_failure_error_quotes_the_node_log(cluster: ClusterLayout) -> None:
    (cluster.node_directory(1) / INCARNATION_FILE).unlink()
    process = start_node(cluster, 1)
    process.wait()
    with pytest.raises(NodeFailedError, match=INCARNATION_FILE):
        wait_ready(cluster)
    with pytest.raises(NodeFailedError, match=INCARNATION_FILE):
        wait_answer(cluster, 1)


def test_log_tail_returns_the_exit_reason_or_whole_lines(cluster: ClusterLayout) -> None:
    log = cluster.node_directory(1) / LOG_FILE
    lines = [f'{{"event": "{number} {"x" * 90}"}}' for number in range(50)]
    log.write_text("\n".join(lines))
    assert log_tail(cluster, 1).splitlines() == lines[-len(log_tail(cluster, 1).splitlines()) :]
    log.write_text("\n".join([*lines, "tallystick node: cannot listen on 127.0.0.1:1\n"]))
    assert log_tail(cluster, 1) == "cannot listen on 127.0.0.1:1"
    with pytest.raises(NodeFailedError, match=r"^node 1 exited: cannot listen on 127.0.0.1:1$"):
        wait_ready(cluster)


def test_cluster_reassigns_ports_that_are_in_use(cluster: ClusterLayout) -> None:
    write_profile(cluster.directory / FILE_NAME, endpoints=cluster.endpoints, key="k")
    (node,) = cluster.nodes
    host, _, port = node.peer.rpartition(":")
    assert reassign_taken_ports(cluster) == {}
    with socket.create_server((host, int(port))):
        moved = reassign_taken_ports(cluster)
        assert list(moved) == [node.peer]
        after = ClusterLayout.open(cluster.directory)
        assert after.nodes == (replace(node, peer=moved[node.peer]),)
        config = NodeConfig.load(cluster.node_directory(1))
        assert config.listen_peer == config.nodes[1].peer == moved[node.peer]
        assert reassign_taken_ports(after) == {}
    client_host, _, client_port = node.client.rpartition(":")
    with socket.create_server((client_host, int(client_port))):
        moved = reassign_taken_ports(after)
    assert moved[node.client] in (cluster.directory / FILE_NAME).read_text()


def test_no_leader_error_reports_expired_certificates(tmp_path: Path) -> None:
    then_ns = time.time_ns() - 826 * 86_400 * 10**9
    expired = create_cluster(tmp_path / "expired", node_count=1, now_ns=then_ns)
    with pytest.raises(NotReadyError, match=r"`tallystick node renew`: .*node-1/identity/node.pem"):
        wait_ready(expired, 0)


@pytest.mark.extended
@pytest.mark.cluster
def test_one_node_of_three_never_leads(tmp_path: Path) -> None:
    three = create_cluster(tmp_path / "three", node_count=3, now_ns=time.time_ns())
    start_node(three, 1)
    try:
        until(lambda: node_states(three)[0].status, "node 1 answers")
        with pytest.raises(NotReadyError, match="no leader was elected within 3 s"):
            wait_ready(three, 3.0, nodes=1)
        (state, _, _) = node_states(three)
        assert state.status is not None
        assert state.status.role != "leader"
    finally:
        stop_nodes(three)


@pytest.mark.extended
def test_a_killed_process_counts_until_its_last_thread_is_gone(tmp_path: Path) -> None:
    """The main thread exits first, while the other threads still hold the store's lock."""
    lock = tmp_path / "lock"
    process = subprocess.Popen(
        [sys.executable, "-c", LOCK_HOLDER, str(lock)], stdout=subprocess.PIPE
    )
    assert process.stdout is not None
    process.stdout.readline()
    process.kill()
    assert manage._wait_gone(psutil.Process(process.pid), 30.0)
    with lock.open() as file:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    process.wait()
    process.stdout.close()


def test_only_a_node_that_responds_gets_minutes_for_its_digest(tmp_path, monkeypatch):
    layout = create_cluster(tmp_path / "cluster", node_count=3, now_ns=time.time_ns())
    silent, waited_s = layout.nodes[0].client, []

    def ask_status(_, address, *, with_digest=False, timeout_s):
        if address == silent:
            waited_s.append(timeout_s)
            return None
        if with_digest:
            return "digest" if timeout_s > 300 else None
        return "status"

    monkeypatch.setattr(manage, "ask_status", ask_status)
    monkeypatch.setattr(manage, "process_of", lambda *_: psutil.Process())
    states = node_states(layout, with_digest=True, timeout_s=manage.DIGEST_TIMEOUT_S)
    assert [each.status for each in states] == [None, "digest", "digest"]
    assert sum(waited_s) <= 30
