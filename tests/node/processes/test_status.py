"""`tallystick status --check` and the readiness checks, against real nodes."""

import json
import re
import shutil
import time
import urllib.error
import urllib.request
from pathlib import Path
from typing import Any

import pytest
from grpc_health.v1 import health_pb2, health_pb2_grpc
from tests.client.whole_command import run, tallystick
from tests.cluster.nodes import Nodes, until
from tests.cluster.random_transfers import setup_traffic

from tallystick import Client, SigningKey
from tallystick.errors import AccessDenied
from tallystick_node.clients.health import LAST_BACKUP_FILE
from tallystick_node.clients.health_service import READINESS_SERVICE

pytestmark = [pytest.mark.cluster, pytest.mark.extended]


def _check(nodes: Nodes, *options: object) -> Any:
    ran = run("status", "--check", "--json", "-p", nodes.layout.directory, *options)
    found = json.loads(ran.out)
    assert ran.exit_code == bool(found["problems"])
    return found


def _get(nodes: Nodes, raft_id: int, path: str) -> tuple[int, str]:
    url = f"http://{nodes.layout.nodes[raft_id - 1].metrics}{path}"
    try:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        with error:
            return error.code, error.read().decode()


def _serves(nodes: Nodes, raft_id: int, service: str) -> bool:
    with nodes.channel(raft_id) as channel:
        request = health_pb2.HealthCheckRequest(service=service)
        status = health_pb2_grpc.HealthStub(channel).Check(request, timeout=30).status
    return status == health_pb2.HealthCheckResponse.SERVING


def test_a_backup_is_reported_by_auditors_only_and_survives_restarts(
    nodes: Nodes, tmp_path: Path
) -> None:
    home, layout = nodes.layout.directory, nodes.layout
    customer = setup_traffic(layout).parties[0].key
    tallystick("key", "add", "auditor", "--scope", "audit", "-p", home)
    with Client(layout.endpoints, layout.genesis, tls=layout.ca_pem) as client:
        address = nodes.address(nodes.leader())
        anonymous = client.health(address)
        assert (anonymous.not_ready, anonymous.details) == ("", None)
        for key in (customer, SigningKey(b"\x07" * 32)):
            with pytest.raises(AccessDenied):
                client.health(address, with_details=True, signer=key)
        assert client.proofs.report_backup(signer=customer) == 0
        assert client.proofs.report_backup(signer=layout.operator_key) == 0
    metrics = "".join(_get(nodes, each, "/metrics")[1] for each in nodes.raft_ids)
    denied = re.findall(r'refused_calls_total{code="PERMISSION_DENIED"} (\d+)', metrics)
    assert sum(map(int, denied)) >= 3
    assert 'tallystick_refused_calls_total{code="RESOURCE_EXHAUSTED"} 0.0' in metrics
    assert _check(nodes)["problems"] == ["No backup has been reported. Run `tallystick backup`."]
    assert _check(nodes, "--max-backup-hours", 0)["problems"] == []

    (nodes.directory(3) / LAST_BACKUP_FILE).mkdir()  # so that this node cannot record it
    tallystick("backup", tmp_path / "backup", "-k", "auditor", "-p", home)
    nodes.kill()
    nodes.start()
    nodes.ready()
    found = until(lambda: not (it := _check(nodes))["problems"] and it, "a healthy cluster")
    ages_s = {each["raft_id"]: each["details"]["backup_age_s"] for each in found["nodes"]}
    assert [each is None for _, each in sorted(ages_s.items())] == [False, False, True]
    text = tallystick("status", "--check", "-p", home)
    assert "quorum yes: 3 of 3 voters taking part, 2 needed" in text
    assert "alarms none" in text
    until(lambda: _check(nodes, "--max-backup-hours", 1e-6)["problems"], "an old backup")
    (home / "anonymous.toml").write_text(
        f'endpoints = {json.dumps(layout.endpoints)}\nca = "ca.pem"\ngenesis = "genesis.bin"\n'
    )
    blind = tallystick("status", "--check", "-p", home / "anonymous.toml", exit_code=1)
    assert "OPERATE or AUDIT key is required" in blind
    assert "free disk" not in blind


def test_responsive_node_outside_consensus_is_not_counted_as_active(nodes: Nodes) -> None:
    until(lambda: _get(nodes, 2, "/ready") == (200, "ready\n"), "readiness")
    assert _serves(nodes, 2, READINESS_SERVICE)
    nodes.kill(2, 3)
    home = nodes.directory(2)
    shutil.copytree(home.rename(home.with_name("original")), home)
    (nodes.directory(2) / LAST_BACKUP_FILE).write_text(f"{int(time.time()) - 27 * 3_600}\n")
    nodes.start(2)  # as a copy, it must hear from node 3 before it votes
    until(lambda: nodes.status(2), "node 2")

    until(lambda: "until it can reach node 3" in _get(nodes, 2, "/ready")[1], "the missing peer")
    found = _check(nodes)
    assert found["quorum"] == {"ok": False, "voters": [1, 2, 3], "active": [], "needed": 2}
    problems = "\n".join(found["problems"])
    for expected in (
        "The ledger has no quorum",
        "Node 2 does not take part: its directory is new or a copy",
        "Node 2 raised alarms in the last ten minutes: older_copy",
        f"No status from {nodes.address(3)}",
        "The last backup is 27 h",
    ):
        assert expected in problems
    assert _get(nodes, 1, "/ready")[0] == 503
    assert (_serves(nodes, 1, ""), _serves(nodes, 1, READINESS_SERVICE)) == (True, False)

    with nodes.channel(2) as channel:
        request = health_pb2.HealthCheckRequest(service=READINESS_SERVICE)
        updates = health_pb2_grpc.HealthStub(channel).Watch(request, timeout=60)
        assert next(updates).status == health_pb2.HealthCheckResponse.NOT_SERVING
        nodes.start(3)
        assert any(each.status == health_pb2.HealthCheckResponse.SERVING for each in updates)
    until(lambda: _check(nodes)["quorum"]["active"] == [1, 2, 3], "all voters")
