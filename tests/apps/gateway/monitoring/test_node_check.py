"""What `tallystick status` finds with a gateway's key is in the gateway's list of problems."""

import pytest

from tallystick import ConnectionFailed
from tallystick.reading.node_status import decode_status
from tallystick_cli.support.operators.cluster_health import ClusterHealth, Probe
from tallystick_gateway.monitoring.node_check import ClusterStatus, problems_of
from tallystick_proto.v1.ledger_pb2 import GetStatusResponse

NOW_S = 10**6


def kinds(roots, host="10.0.0.1", backups_s=()):
    """`roots` has each node's root hash, or None if it is down."""
    probes = []
    for raft_id, root in enumerate(roots, 1):
        address = f"{host}:{raft_id}"
        if root is None:
            probes.append(Probe(address, error=ConnectionFailed("Refused.")))
        else:
            response = GetStatusResponse(raft_id=raft_id, tree_size=9, tree_root=root * 32)
            probes.append(Probe(address, decode_status(response, address)))
    health = ClusterHealth(probes, frozenset({1, 2, 3}))
    gauges = {str(x): {"last_backup_timestamp_seconds": x} for x in backups_s}
    found = ClusterStatus(probes, health, tuple(health.problems(0)), gauges=gauges)
    return [(each.kind.name, each.values.get("node")) for each in problems_of(found, NOW_S)]


@pytest.mark.parametrize(
    ("roots", "host", "expected"),
    [
        ((b"a", b"a", b"a"), "10.0.0.1", []),
        ((b"a", None, b"a"), "10.0.0.1", [("NODE_ABSENT", "2")]),
        ((None, b"a", b"a"), "127.0.0.1", [("LOCAL_NODE_ABSENT", "1")]),
        ((b"a", b"b", None), "10.0.0.1", [("NODE_ABSENT", "3"), ("OPERATORS_FINDING", None)]),
    ],
)
def test_a_dead_node_and_differing_logs_are_each_listed_once(roots, host, expected):
    assert kinds(roots, host) == expected


@pytest.mark.parametrize(
    ("backups_s", "is_listed"),
    [((), False), ((0, 0), True), ((0, NOW_S - 93_600), False), ((NOW_S - 93_601,), True)],
)
def test_a_backup_is_missing_after_26_hours_if_the_gauges_show_it(backups_s, is_listed):
    assert kinds([b"a"] * 3, backups_s=backups_s) == [("NO_RECENT_BACKUP", None)] * is_listed
