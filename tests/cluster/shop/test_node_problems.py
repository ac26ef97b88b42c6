"""Each finding of `tallystick status` becomes one problem for the seller."""

import time
from dataclasses import replace

import pytest
from tests.cluster.shop_guide import DOCS

from tallystick.reading.node_health import decode_health
from tallystick.reading.node_status import decode_status
from tallystick.reading.quotas import Quota
from tallystick_cli.support.operators.cluster_health import DAY_S, Probe
from tallystick_cluster.layout import create_cluster
from tallystick_cluster.shop import node_problems
from tallystick_cluster.shop.directory import Shop
from tallystick_node.consensus.actions import AlarmKind
from tallystick_proto.v1 import ledger_pb2, monitoring_pb2


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    home = tmp_path_factory.mktemp("problems") / "shop"
    return Shop(create_cluster(home, node_count=1, now_ns=time.time_ns()).directory)


def find(shop, log_days=0, quotas=(), **details):
    good = {"certificate_left_s": 61 * DAY_S, "ca_left_s": 61 * DAY_S, "capacity": {}}
    health = decode_health(monitoring_pb2.GetHealthResponse(voters=[1], details=good | details))
    capacity = replace(health.details.capacity, fullest_quotas=dict(quotas))
    health = replace(health, details=replace(health.details, capacity=capacity))
    log_time_ns = time.time_ns() + log_days * DAY_S * 10**9
    status = decode_status(ledger_pb2.GetStatusResponse(raft_id=1, log_time_ns=log_time_ns), "a:1")
    return node_problems.find(shop, [Probe("a:1", status, health=health)])


@pytest.mark.parametrize(
    ("given", "text"),
    [
        ({"certificate_left_s": 59 * DAY_S}, "tallystick authority renew"),
        ({"disk_low": True}, "only 0 MiB free"),
        ({"disk_low": True, "disk_full": True}, "only 0 MiB free"),
        ({"alarms": ["slow_disk"]}, "alarm slow_disk"),
        ({"alarms": ["clock_leap"], "log_days": -367}, "lead_with_any_clock"),
        ({"alarms": ["clock_leap", "wrong_clock"]}, "noticed a wrong clock"),
        ({"alarms": ["log_time_ahead"], "log_days": 399}, "budgets do not reset"),
        ({"alarms": ["log_time_ahead"], "log_days": 401}, "calls are refused until"),
        ({"quotas": {"recent_envelopes": Quota(used=9, limit=10)}}, "Lower the rate limits"),
        ({"quotas": {"idempotency_keys": Quota(used=9, limit=10)}}, "rules references"),
    ],
)
def test_a_finding_is_listed_once(shop, given, text):
    (problem,) = find(shop, **given)
    assert text in str(problem)


def test_a_finding_keeps_its_id_while_its_figures_change(shop):
    low, high, full = (
        [x.id for x in find(shop, quotas={"idempotency_keys": Quota(used=used, limit=1_000)})]
        for used in (10, 900, 1_000)
    )
    assert [] == low != high == full


def test_the_monitoring_guide_has_the_cure_for_each_alarm():
    guide = (DOCS / "operations/monitoring.md").read_text()
    assert not [each for each in (*AlarmKind, "refused frame") if f"\n| `{each}` |" not in guide]
