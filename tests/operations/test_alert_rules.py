"""The Prometheus alert rules use real metrics, link to the manual, and fire when they should."""

import re
import subprocess
from pathlib import Path

import pytest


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
    assert set(re.findall(r"tallystick_(\w+)", rules)) <= set(re.findall(r"`(\w+)", page))


@pytest.mark.operations
def test_alerts_fire_when_they_should(repository_root: Path) -> None:
    command = ["promtool", "test", "rules", "deploy/prometheus/alerts_test.yml"]
    done = subprocess.run(command, cwd=repository_root, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
