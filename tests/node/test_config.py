"""Settings from node.toml and the environment."""

import errno
import os
import resource
import socket
import sys
from contextlib import closing
from dataclasses import replace
from http.client import HTTPConnection
from pathlib import Path

import pytest
from tests.client.fake_node import make_genesis

from tallystick_ledger.config.settings import CLIENT_VARIABLES, NODE_VARIABLES, PREFIX
from tallystick_node import metrics, process_setup
from tallystick_node.capacities import (
    Pool,
    new_capacities,
)
from tallystick_node.config import NodeConfig
from tallystick_node.errors import ConfigError, StartRefusedError
from tallystick_node.listener import listen
from tallystick_node.process_setup import (
    LAUNCH_ENV,
    launch_environment,
    max_client_connections,
    max_direct_connections,
    restart_with_environment,
)

pytestmark = pytest.mark.thorough

MINIMAL = """
raft_id = 2
listen_client = "127.0.0.1:7002"
listen_peer = "127.0.0.1:7102"

[nodes.1]
peer = "127.0.0.1:7101"
client = "127.0.0.1:7001"

[nodes.2]
peer = "127.0.0.1:7102"
client = "127.0.0.1:7002"
"""


def write(directory: Path, text: str) -> Path:
    (directory / "node.toml").write_text(text)
    return directory


def test_minimal_config_loads_with_defaults(tmp_path: Path) -> None:
    config = NodeConfig.load(write(tmp_path, MINIMAL))
    assert config.raft_id == 2
    assert config.directory == tmp_path
    assert list(config.nodes) == [1, 2]
    assert config.listen_metrics is None
    assert config.raft.max_clock_ahead_ms == 500
    assert config.work.threads(8) == 8


@pytest.mark.parametrize("longer", ["dns:///", "dns:", "ipv4:"])
def test_legacy_peer_address_formats_are_accepted(tmp_path: Path, longer: str) -> None:
    text = MINIMAL.replace('peer = "', f'peer = "{longer}')
    config = NodeConfig.load(write(tmp_path, text))
    assert config.listen_peer == "127.0.0.1:7102"
    assert config.nodes[1].peer == "127.0.0.1:7101"


def test_config_must_have_address_for_every_node(tmp_path: Path) -> None:
    config = NodeConfig.load(write(tmp_path, MINIMAL))
    genesis = make_genesis(node_count=2)
    members = config.membership(genesis).members.values()
    assert [(each.client_address, each.peer_address) for each in members] == [
        ("127.0.0.1:7001", "127.0.0.1:7101"),
        ("127.0.0.1:7002", "127.0.0.1:7102"),
    ]
    assert [each.ledger_key for each in members] == [each.ledger_key for each in genesis.nodes]
    # Settings for a node that is not in the ledger are ignored.
    assert list(config.membership(make_genesis(node_count=1)).members) == [1]
    with pytest.raises(ConfigError, match=r"node\.toml: `nodes` has no entry for .* ledger: 3, 4$"):
        config.membership(make_genesis(node_count=4))


@pytest.mark.parametrize(
    ("bad", "why"),
    [
        ("unix:/run/node.sock", "must be HOST:PORT"),
        ("ipv4:10.0.0.1:7101,10.0.0.2:7101", "must be HOST:PORT"),
        ("dns://10.0.0.53/node1:7101", "must be HOST:PORT"),
        ("dns:///node1", "must be HOST:PORT"),
        ("node1:72637", "must have a port up to 65535"),
    ],
)
@pytest.mark.parametrize("place", ['listen_peer = "127.0.0.1:7102"', 'peer = "127.0.0.1:7101"'])
def test_unsupported_address_is_rejected_with_line_number(
    tmp_path: Path, place: str, bad: str, why: str
) -> None:
    name = place.partition(" = ")[0]
    text = MINIMAL.replace(place, f'{name} = "{bad}"')
    with pytest.raises(ConfigError, match=rf"line \d+: .*{name} {why}"):
        NodeConfig.load(write(tmp_path, text))


def test_environment_overrides_config_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TALLYSTICK_LISTEN_CLIENT", "0.0.0.0:9000")
    monkeypatch.setenv("TALLYSTICK_WORK__NODES_PER_MACHINE", "4")
    monkeypatch.setenv("TALLYSTICK_RAFT__TICK_MS", "77")
    config = NodeConfig.load(write(tmp_path, MINIMAL + "\n[raft]\ntick_ms = 20\n"))
    assert config.listen_client == "0.0.0.0:9000"
    assert config.raft.tick_ms == 77
    assert config.work.threads(8) == 2
    assert config.work.threads(2) == 1
    assert config.work.fast_path_threads(2) == 2
    monkeypatch.setenv("TALLYSTICK_WORK__VERIFY_THREADS", "1")
    assert NodeConfig.load(tmp_path).work.fast_path_threads(2) == 1


@pytest.mark.parametrize(
    ("text", "named"),
    [
        (MINIMAL.replace("raft_id = 2", "raft_id = 0"), "raft_id"),
        (MINIMAL.replace("raft_id = 2", "raft_id = 3"), "nodes"),
        (MINIMAL.replace("listen_peer", "listen_pear"), "line 4: listen_pear is unknown; did you"),
        (MINIMAL + "\n[raft]\ntick_ms = 'often'\n", "raft.tick_ms"),
        (MINIMAL + "\n[raft]\nticks = 1\n", "line 15: raft.ticks is unknown; did you mean tick_ms"),
        (
            MINIMAL.replace("\npeer", "\npear", 1),
            r"line 7: nodes\.1\.pear is unknown; did",
        ),
        (
            MINIMAL.replace('"127.0.0.1:7102"\n\n', "7102\n\n"),
            "listen_peer must be a string in quotes",
        ),
        (MINIMAL.replace(":7002", "", 1), "line 3: listen_client must be HOST:PORT"),
        (MINIMAL.replace("127.0.0.1:7002", "::1:7002", 1), "HOST:PORT"),
        (MINIMAL + "\n[log]\nlevel = 'loud'\n", "log.level must be 'debug', 'info'"),
        (MINIMAL.replace("raft_id = 2\n", ""), "raft_id is missing"),
        (MINIMAL + "\n[raft]\nheartbeat_ticks = 20\n", "line 14: raft must have heartbeat_ticks"),
        ("raft_id = ", r"node\.toml: line 1, column 10"),
        ("raft_id = " + "[" * 5_000, "node.toml"),
    ],
)
@pytest.mark.usefixtures("no_garbage_collection")
def test_error_names_invalid_setting(tmp_path: Path, text: str, named: str) -> None:
    with pytest.raises(ConfigError, match=named):
        NodeConfig.load(write(tmp_path, text))


@pytest.mark.parametrize(
    ("name", "value", "told"),
    [
        (
            "REFLECTON",
            "false",
            "unknown environment variable TALLYSTICK_REFLECTON; did you mean .*REFLECTION",
        ),
        ("LOG_LEVEL", "warning", "did you mean TALLYSTICK_LOG__LEVEL"),
        ("ENDPOINT", "a:1", "did you mean TALLYSTICK_ENDPOINTS"),
        ("RAFT__TICK_MS", "often", "^TALLYSTICK_RAFT__TICK_MS must be a whole number, not 'often'"),
        ("NODES__2__CLIENT", "nowhere", "^TALLYSTICK_NODES__2__CLIENT must be HOST:PORT"),
        ("RAFT", "{'", "raft"),
    ],
)
def test_error_names_invalid_environment_variable(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str, value: str, told: str
) -> None:
    monkeypatch.setenv(f"TALLYSTICK_{name}", value)
    with pytest.raises(ConfigError, match=told):
        NodeConfig.load(write(tmp_path, MINIMAL))


def test_unrelated_environment_variables_are_ignored(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("KEY", "PROFILE", "LOAD_DIR", "SERVICE_HOST", "PORT", "RAFT_PORT_7401_TCP_ADDR"):
        monkeypatch.setenv(f"TALLYSTICK_{name}", "x")
    assert NodeConfig.load(write(tmp_path, MINIMAL)).raft_id == 2


def test_known_variable_list_matches_config_fields() -> None:
    names = {
        f"{name}__{inner}" if inner else name
        for name, field in NodeConfig.model_fields.items()
        for inner in ("", *getattr(field.annotation, "model_fields", ()))
    }
    assert {name.upper() for name in names} == NODE_VARIABLES
    assert not NODE_VARIABLES & CLIENT_VARIABLES
    assert NodeConfig.model_config["env_prefix"] == PREFIX


def test_max_inflight_messages_is_capped_by_peer_queue_size(tmp_path: Path) -> None:
    text = f"{MINIMAL}[raft]\nmax_inflight_messages = 256\n"
    assert NodeConfig.load(write(tmp_path, text)).raft.max_inflight_messages == 30


def test_config_loads_in_common_text_encodings(tmp_path: Path) -> None:
    (write(tmp_path, "") / "node.toml").write_bytes(MINIMAL.replace("\n", "\r\n").encode("utf-16"))
    assert NodeConfig.load(tmp_path).raft_id == 2


@pytest.mark.parametrize(
    ("said", "meant"),
    [('"[::1]:7601"', "[::1]:7601"), ('"7601"', "7601"), ('":7601"', ":7601"), ('""', None)],
)
def test_listen_metrics_setting_is_parsed(tmp_path: Path, said: str, meant: str | None) -> None:
    text = f"listen_metrics = {said}\n{MINIMAL}"
    assert NodeConfig.load(write(tmp_path, text)).listen_metrics == meant


def test_a_grpc_address_is_rejected_for_metrics(tmp_path):
    with pytest.raises(ConfigError, match=r"listen_metrics.*HOST:PORT"):
        NodeConfig.load(write(tmp_path, f'listen_metrics = "unix:metrics"\n{MINIMAL}'))


def test_error_names_undecodable_config_file(tmp_path: Path) -> None:
    directory = write(tmp_path, MINIMAL)
    (directory / "node.toml").write_bytes(b"raft_id = '\x9d'")
    with pytest.raises(ConfigError, match=r"node\.toml"):
        NodeConfig.load(directory)


def test_error_names_missing_config_file(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match=r"node\.toml"):
        NodeConfig.load(tmp_path)


def test_launch_environment_keeps_existing_variables() -> None:
    environment = launch_environment({"MALLOC_TOP_PAD_": "1", "PATH": "/bin"})
    assert environment["MALLOC_TOP_PAD_"] == "1"
    assert environment["PATH"] == "/bin"
    assert set(LAUNCH_ENV) <= set(environment)


@pytest.mark.parametrize(
    ("quota", "count"),
    [("150000 100000", 2), ("50000 100000", 1), ("900000 100000", 4), ("max 100000", 4), ("", 4)],
)
def test_processor_count_respects_container_quota(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, quota: str, count: int
) -> None:
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: {1, 2, 5, 6})
    monkeypatch.setattr(process_setup, "GROUPS_DIRECTORY", tmp_path)
    monkeypatch.setattr(process_setup, "OWN_GROUPS_FILE", tmp_path / "cgroup")
    (tmp_path / "cpu.max").write_text(quota + "\n")
    for groups in ("0::/\n", "0::/where/the/machine/has/it\n"):
        (tmp_path / "cgroup").write_text(groups)
        assert process_setup.processor_count() == count


@pytest.mark.parametrize(
    ("groups", "limits", "count"),
    [
        ("0::/a.slice/b.service", {"a.slice/b.service/cpu.max": "200000 100000"}, 2),
        (
            "0::/a.slice/b.service",
            {"a.slice/cpu.max": "100000 100000", "a.slice/b.service/cpu.max": "200000 100000"},
            1,
        ),
        (
            "5:memory:/b\n3:cpu,cpuacct:/a/b\n0::/",
            {"cpu/a/b/cpu.cfs_quota_us": "300000", "cpu/a/b/cpu.cfs_period_us": "100000"},
            3,
        ),
        (
            "3:cpuacct,cpu:/a/b",
            {"cpu/cpu.cfs_quota_us": "-1", "cpu/cpu.cfs_period_us": "100000"},
            4,
        ),
        ("5:cpuset:/b", {"b/cpu.max": "100000 100000"}, 4),
    ],
)
def test_processor_count_respects_nested_cgroup_quotas(
    monkeypatch: pytest.MonkeyPatch,
    tmp_path: Path,
    groups: str,
    limits: dict[str, str],
    count: int,
) -> None:
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: {1, 2, 5, 6})
    monkeypatch.setattr(process_setup, "GROUPS_DIRECTORY", tmp_path)
    monkeypatch.setattr(process_setup, "OWN_GROUPS_FILE", tmp_path / "groups")
    (tmp_path / "groups").write_text(groups + "\n")
    for name, limit in limits.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(limit + "\n")
    assert process_setup.processor_count() == count


@pytest.mark.parametrize(
    ("groups", "files", "free_bytes"),
    [
        ("0::/a", {"a/memory.max": "max"}, 4_096),
        ("0::/a/b", {"a/memory.max": "900", "a/memory.stat": "anon 300\nfile 600"}, 600),
        (
            "5:memory:/a",
            {"memory/memory.limit_in_bytes": "900", "memory/memory.stat": "total_rss 200"},
            700,
        ),
    ],
)
def test_memory_limit_respects_machine_and_cgroups(
    monkeypatch, tmp_path, groups, files, free_bytes
):
    monkeypatch.setattr(process_setup, "GROUPS_DIRECTORY", tmp_path)
    monkeypatch.setattr(process_setup, "OWN_GROUPS_FILE", tmp_path / "groups")
    monkeypatch.setattr(process_setup, "PROC", tmp_path)
    monkeypatch.setattr(process_setup, "resident_bytes", lambda: 100)
    for name, text in (files | {"groups": groups, "meminfo": "MemAvailable:  4 kB"}).items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text + "\n")
    assert process_setup.memory_limit_bytes() == 100 + free_bytes


@pytest.mark.parametrize(
    ("files", "connections", "links"), [(200, 50, 12), (700, 175, 43), (1_024, 256, 64)]
)
def test_connection_limits_scale_with_open_file_limit(
    monkeypatch: pytest.MonkeyPatch, files: int, connections: int, links: int
) -> None:
    monkeypatch.setattr(resource, "getrlimit", lambda _: (files, files))
    assert new_capacities()[Pool.CONNECTIONS].size == connections
    assert max_direct_connections() == links


def test_low_open_file_limit_prevents_startup(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(resource, "getrlimit", lambda _: (64, 64))
    with pytest.raises(StartRefusedError, match=r"open file limit is 64.*ulimit -Hn"):
        max_client_connections()


def test_node_reexecs_once_to_set_launch_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    started = []
    monkeypatch.setattr(os, "execve", lambda *arguments: started.append(arguments))
    monkeypatch.setattr(sys, "orig_argv", ["python", "-m", "tallystick_node", "node-1"])
    monkeypatch.setattr(sys, "argv", ["tallystick_node/__main__.py", "node-1"])
    monkeypatch.delenv("MALLOC_TOP_PAD_", raising=False)
    restart_with_environment()
    ((program, arguments, environment),) = started
    assert (program, arguments[1:]) == (sys.executable, ["-m", "tallystick_node", "node-1"])
    for name, value in environment.items():
        monkeypatch.setenv(name, value)
    restart_with_environment()  # the environment is already complete
    monkeypatch.delenv("MALLOC_TOP_PAD_")
    monkeypatch.setattr(sys, "argv", ["tallystick", "node", "run", "node-1"])
    restart_with_environment()  # a test that runs the command in its own process
    assert len(started) == 1


@pytest.mark.parametrize(
    ("address", "host"), [("[::1]:7601", "::1"), ("0.0.0.0:7601", "0.0.0.0"), ("7601", "127.0.0.1")]
)
def test_metrics_server_binds_configured_address(
    monkeypatch: pytest.MonkeyPatch, address: str, host: str
) -> None:
    asked = []
    monkeypatch.setattr(metrics, "listen", lambda where: asked.append(where) or [])
    metrics.serve_metrics(metrics.NodeMetrics(), address, str)
    assert [each.replace("[", "").replace("]", "") for each in asked] == [f"{host}:7601"]


def test_the_metrics_port_on_any_address_takes_ipv4_and_ipv6(monkeypatch) -> None:
    opened = []

    def listen_and_note(address: str) -> list[socket.socket]:
        opened.extend(listen(address))
        return opened

    monkeypatch.setattr(metrics, "listen", listen_and_note)
    stop = metrics.serve_metrics(metrics.NodeMetrics(), "0.0.0.0:0", str)
    try:
        assert (opened[0].family == socket.AF_INET6) is socket.has_dualstack_ipv6()
        with closing(HTTPConnection("127.0.0.1", opened[0].getsockname()[1])) as http:
            http.request("GET", "/ready")
            assert http.getresponse().read() == b"ready\n"
    finally:
        stop()


@pytest.mark.parametrize(
    ("number", "said"),
    [(errno.EADDRINUSE, "the address is in use"), (errno.EMFILE, "Too many open files")],
)
def test_metrics_bind_error_reports_address_and_cause(
    monkeypatch: pytest.MonkeyPatch, number: int, said: str
) -> None:
    def start(*_: object, **__: object) -> None:
        raise OSError(number, os.strerror(number))

    monkeypatch.setattr(metrics, "listen", start)
    with pytest.raises(StartRefusedError, match=rf"127\.0\.0\.1:7601 \(listen_metrics\): {said}"):
        metrics.serve_metrics(metrics.NodeMetrics(), "127.0.0.1:7601", str)


def test_configured_address_is_fallback_for_ledger_address(tmp_path: Path) -> None:
    config = NodeConfig.load(write(tmp_path, MINIMAL))
    members = config.membership(make_genesis(node_count=2)).members
    own, entry = members[2], members[1]
    assert own.raft_id == config.raft_id
    recorded = replace(entry, client_address="ledger:1", peer_address="ledger:2")
    assert config.peer_addresses(entry) == (entry.peer_address,)
    assert config.peer_addresses(recorded) == ("ledger:2", entry.peer_address)
    assert config.client_address(recorded, entry.peer_address) == entry.client_address
    assert config.client_address(recorded, "ledger:2") == "ledger:1"
    same_peer = replace(entry, client_address="ledger:1")
    assert config.client_address(same_peer, entry.peer_address) == "ledger:1"
    assert config.client_address(replace(own, client_address="ledger:1"), "") == own.client_address


@pytest.mark.parametrize(("value", "raft_id"), [('"node-2"', 2), ("2", 2), ('""', 0)])
def test_preferred_leader_is_a_name_or_a_raft_id(tmp_path: Path, value: str, raft_id: int) -> None:
    config = NodeConfig.load(write(tmp_path, f"preferred_leader = {value}\n{MINIMAL}"))
    assert config.preferred_leader == raft_id


@pytest.mark.parametrize("value", ["true", '"paris"', "-1", "70000", "[1]"])
def test_invalid_preferred_leader_is_rejected(tmp_path: Path, value: str) -> None:
    with pytest.raises(ConfigError, match="preferred_leader"):
        NodeConfig.load(write(tmp_path, f"preferred_leader = {value}\n{MINIMAL}"))
