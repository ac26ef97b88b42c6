"""The Prometheus alert rules use real metrics, link to the manual, and fire when they should."""

import re
import subprocess
from pathlib import Path

import pytest

from tallystick_bridge.metrics import GAUGES, Metrics, RouteMetrics
from tallystick_ledger.records import ReturnReason


def test_each_alert_has_a_runbook_a_test_and_documented_metrics(repository_root: Path) -> None:
    rules, tests, page = (
        (repository_root / name).read_text()
        for name in (
            "deploy/prometheus/alerts.yml",
            "deploy/prometheus/alerts_test.yml",
            "docs/operations/monitoring.md",
        )
    )
    alerts = re.findall(r"- alert: (\w+)", rules)
    assert alerts == re.findall(r"- alertname: (\w+)", tests)
    links = re.findall(r"runbook: docs/operations/monitoring\.md#(\S+)", rules)
    headings = {each.lower().replace(" ", "-") for each in re.findall(r"### (.+)", page)}
    assert len(links) == len(alerts) > 0
    assert set(links) <= headings
    assert rules.count("description: >-") == len(alerts)
    metrics = (repository_root / "docs/reference/metrics.md").read_text()
    assert set(re.findall(r"tallystick_\w+", rules)) <= set(re.findall(r"`(\w+)`", metrics))


def test_the_relayer_has_the_metrics_of_its_alerts_and_counts_from_zero(
    repository_root: Path,
) -> None:
    metrics = Metrics()
    route = RouteMetrics(metrics, "r")
    route.set(**dict.fromkeys(GAUGES, 0))

    def series() -> set[tuple[str, ...]]:
        families = metrics.registry.collect()
        return {(it.name, *it.labels.values()) for each in families for it in each.samples}

    before = series()
    for outcome in ("PAID", "REFUNDED", *(reason.name for reason in ReturnReason)):
        route.count_outcome(outcome)
    route.observe_latency(1)
    assert series() == before
    rules = (repository_root / "deploy/prometheus/alerts.yml").read_text()
    assert set(re.findall(r"tallystick_bridge_\w+", rules)) <= {name for name, *_ in before}


@pytest.mark.extended
@pytest.mark.operations
def test_alerts_fire_when_they_should(repository_root: Path) -> None:
    command = ["promtool", "test", "rules", "deploy/prometheus/alerts_test.yml"]
    done = subprocess.run(command, cwd=repository_root, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def test_an_alert_about_one_instance_names_it(repository_root: Path) -> None:
    tests = (repository_root / "deploy/prometheus/alerts_test.yml").read_text()
    summaries = re.findall(r"exp_labels: .*instance: a\b.*\n.*\n +summary: (.*)", tests)
    assert len(summaries) > 20
    assert all(re.search("(?i)(node|gateway|relayer) a\\b", each) for each in summaries)
