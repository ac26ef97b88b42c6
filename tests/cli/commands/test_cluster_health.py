"""What `tallystick status` concludes from the nodes' responses."""

from dataclasses import replace
from unittest.mock import Mock

import pytest
from tests.cli.commands.command_line import Run, cluster, market, run

from tallystick import Client
from tallystick.errors import ConnectionFailed, ProtocolError
from tallystick.reading.node_health import HealthDetails, NodeCapacity, NodeHealth, OldLogStatus
from tallystick.reading.node_status import decode_status
from tallystick.reading.quotas import Quota
from tallystick_cli.support.operators.cluster_health import DAY_S, ClusterHealth, Probe
from tallystick_proto.v1 import ledger_pb2 as pb

pytestmark = pytest.mark.thorough

__all__ = ["cluster", "market", "run"]  # fixtures

GOOD = HealthDetails((), 2**40, False, False, 99 * DAY_S, 99 * DAY_S, 60, ())
DEAD = Probe("old:1", error=ConnectionFailed("Refused."))


def node(raft_id: int, applied: int = 5_000, not_ready: str = "", **details: object) -> Probe:
    """Returns the probe of one of three voters, of which node 1 leads."""
    peers = [
        pb.PeerStatus(raft_id=each, connected=True, match_index=5_000, state="replicate")
        for each in {1, 2, 3} - {raft_id}
    ]
    status = pb.GetStatusResponse(
        raft_id=raft_id,
        role="leader" if raft_id == 1 else "follower",
        leader=pb.LeaderHint(raft_id=1),
        commit_index=applied,
        applied_index=applied,
        peers=peers,
    )
    health = NodeHealth(not_ready, frozenset({1, 2, 3}), replace(GOOD, **details))
    return Probe("host:1", decode_status(status, "host:1"), health=health, not_ready=not_ready)


@pytest.mark.parametrize(
    ("probes", "active", "problems"),
    [
        ([node(1), node(2), node(3), DEAD], {1, 2, 3}, []),
        ([node(1), node(2), node(3), node(4, not_ready="it is not a voter")], {1, 2, 3}, []),
        ([node(1)], {1, 2, 3}, []),
        ([node(1, silent_peers=(3,)), DEAD], {1, 2}, ["3 does not take part", "old:1: Refused"]),
        ([node(2)], {1, 2}, ["Node 3 could not be checked"]),
        (
            [node(1), node(2, 7, "it is behind")],
            {1, 3},
            ["part: it is behind", "4,993 log entries"],
        ),
        ([node(1, disk_low=True)], {1, 2, 3}, ["nearly full disk"]),
        (
            [node(1, disk_low=True, disk_full=True)],
            {1, 2, 3},
            ["rejects writes: 1,048,576 MiB are free.", "keeps its whole log. Enlarge the disk"],
        ),
        (
            [node(1, disk_low=True, disk_full=True, old_log=OldLogStatus(2, True, "why", 5 << 30))],
            {1, 2, 3},
            ["of which 5,120 MiB are set aside for deleting", "deletes no old log: why"],
        ),
        (
            [node(1, certificate_left_s=2 * DAY_S)],
            {1, 2, 3},
            ["certificate that expires in 2 days"],
        ),
        ([node(1, ca_left_s=-1)], {1, 2, 3}, ["an expired CA"]),
        ([node(1, backup_age_s=None), node(2, backup_age_s=DAY_S), node(3)], {1, 2, 3}, []),
    ],
)
def test_health_summary_reports_each_problem(
    probes: list[Probe], active: set[int], problems: list[str]
) -> None:
    health = ClusterHealth(probes, None)
    assert (health.active, health.has_quorum) == (active, True)
    for found, expected in zip(health.problems(3_600), problems, strict=True):
        assert expected in found


@pytest.mark.parametrize(
    ("connected", "match_index", "lag"), [(False, 0, None), (False, 3_000, 2_000), (True, 0, 5_000)]
)
def test_a_lag_is_reported_only_if_the_leader_has_reached_the_peer(connected, match_index, lag):
    leader = node(1)
    peers = [replace(x, connected=connected, match_index=match_index) for x in leader.status.peers]
    health = ClusterHealth([replace(leader, status=replace(leader.status, peers=peers))], None)
    assert (health.lag.get(3), health.active) == (lag, {1})
    assert any("entries behind" in each for each in health.problems(3_600)) == (lag is not None)


@pytest.mark.usefixtures("market")
def test_status_passes_healthy_nodes(run: Run) -> None:
    ran = run("status", "--check", "--json")
    assert (ran.exit_code, ran.json["problems"], ran.json["unchecked"]) == (0, [], [])
    assert ran.json["quorum"] == {"ok": True, "voters": [1, 2, 3], "active": [1, 2, 3], "needed": 2}


@pytest.mark.usefixtures("market")
def test_a_node_without_a_health_response_fails_the_check(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A proxy may route only the ledger service."""
    monkeypatch.setattr(Client, "health", Mock(side_effect=ProtocolError("UNIMPLEMENTED")))
    ran = run("status", "--check", "--json")
    assert ran.exit_code == 1
    assert "could not be checked" in ran.json["problems"][0]


@pytest.mark.parametrize(
    ("trees", "pairs"),
    [
        (((7, b"a"), (7, b"a"), (8, b"b")), []),
        (((7, b"a"), (7, b"a"), (7, b"b")), ["1 and 3", "2 and 3"]),
        (((8, b"c"), (7, b"a"), (7, b"b")), ["2 and 3"]),
    ],
)
def test_different_roots_are_a_problem_only_at_the_same_tree_size(trees, pairs) -> None:
    probes = [
        replace(probe, status=replace(probe.status, tree_size=size, tree_root=root))
        for probe, (size, root) in zip(map(node, (1, 2, 3)), trees, strict=True)
    ]
    found = [each.partition(":")[0] for each in ClusterHealth(probes, None).problems(0)]
    assert found == [f"Nodes {each} have different logs" for each in pairs]


def placed(raft_id: int, **fields: object) -> Probe:
    probe = node(raft_id)
    return replace(probe, health=replace(probe.health, **fields))


def test_only_a_round_trip_beyond_the_supported_distance_is_a_problem() -> None:
    probes = [placed(1, round_trips_ms={2: 900, 3: 450}), placed(2, round_trips_ms={1: 303})]
    health = ClusterHealth(probes, None)
    assert health.round_trips_ms == {(1, 2): 303, (1, 3): 450}
    (problem,) = health.problems(0)
    assert "nodes 1 and 3 is 450 ms, above the supported 300 ms" in problem


@pytest.mark.parametrize(
    ("settings", "preferred", "problems"),
    [
        ((2, 2, None), 2, []),
        ((2,), None, []),
        ((2, 2, 1), 2, ["The voters prefer different leaders"]),
        ((2, None, None), None, ["Fewer than 2 voters prefer node 2 as leader"]),
        ((7, 7, 7), None, ["The preferred leader, node 7, is not a voter"]),
    ],
)
def test_preferences_that_have_no_effect_are_problems(settings, preferred, problems) -> None:
    probes = [placed(raft_id, preferred_leader=each) for raft_id, each in enumerate(settings, 1)]
    health = ClusterHealth(probes, None)
    assert health.preferred_leader == preferred
    assert [each.partition(".")[0] for each in health.problems(0)] == problems


@pytest.mark.parametrize(
    ("change", "problems"),
    [
        ({"disk_left_s": 7_200}, []),
        ({"disk_left_s": 7_200, "disk_filling": True}, ["2 will have a full disk in 2 h 00 min"]),
        ({"state_bytes": 4 << 30}, ["2 needs 9.0 GiB of memory to restart, and can get 10.0 GiB"]),
        ({"memory_bytes": 0, "memory_limit_bytes": 0}, []),
        ({"fullest_quotas": {"daily_log_bytes": Quota(80, 100)}}, ["80% of its quota of daily"]),
        ({"fullest_quotas": {"open_holds": Quota(45, 100)}}, ["45% of its quota of open holds"]),
        ({"fullest_quotas": {"idempotency_keys": Quota(5, 10)}}, ["omit keys"]),
        ({"fullest_quotas": {"of_a_later_release": Quota(1, 100)}}, []),
    ],
)
def test_the_fullest_node_decides_about_capacity(change, problems) -> None:
    quotas = {"daily_log_bytes": Quota(79, 100)}
    ample = NodeCapacity({}, 2 << 30, 5 << 30, 10 << 30, None, False, quotas)
    probes = [node(1), node(2, capacity=replace(ample, **change)), node(3, capacity=ample)]
    for found, expected in zip(ClusterHealth(probes, None).problems(0), problems, strict=True):
        assert expected in found
