"""Runs the commands of docs/guides/top-up.md in order, starting in an empty directory."""

import csv
import json
import re
import shlex
from pathlib import Path

import pytest
from tests.cli.commands.command_line import Run, run
from tests.cluster.user_directory import cluster_directory

from tallystick_gateway.settings import PaymentLink, Settings, Stripe, TopUp

__all__ = ["cluster_directory", "run"]  # fixtures


@pytest.fixture
def page(repository_root: Path) -> str:
    return (repository_root / "docs/guides/top-up.md").read_text(encoding="utf-8")


def test_reference_lists_every_setting(repository_root: Path):
    page = (repository_root / "docs/reference/settings.md").read_text(encoding="utf-8")
    names = {*TopUp.model_fields, *Stripe.model_fields, *PaymentLink.model_fields}
    assert names <= {*re.findall(r"[`.](\w+)[`\]]", page)}


@pytest.mark.extended
@pytest.mark.cluster
@pytest.mark.usefixtures("cluster_directory")
def test_guide_commands_run(run: Run, page: str):
    said = {}
    for line in re.findall(r"(?m)^\$ tallystick (.+)", page):
        words = shlex.split(line, comments=True)
        if words[:3] == ["top-up", "init", "--spend-key"]:
            for owner in ("shop", "treasury"):
                refused = run("top-up", "init", "--daily", "5 USD", "-k", owner)
                assert "could spend all the money" in refused.err
        ran = run(*words, *(["--timeout-s", "200"] if words[0] == "cluster" else []), "--json")
        assert ran.exit_code == line.endswith("# exit code 1"), (line, ran.out, ran.err)
        said[" ".join(words[:2])] = json.loads(ran.out or "{}")
    listed = said["top-up list"]
    assert [listed[x] for x in ("credited", "float_available")] == ["130.00", "70.00"]
    assert (listed["daily_remaining"], listed["pending"]) == ("2000.00", "0.00")
    assert said["top-up retry"] == {"credited": 1, "pending": 0, "unsettled_debits": []}
    verified = json.loads(run("top-up", "retry", "--verify", "--json").out)
    assert verified == {"credited": 0, "pending": 0, "unsettled_debits": [], "lost": 0}
    assert len({*said["top-up codes"]["codes"]}) == 100
    with Path("bank.csv").open() as file:
        rows = [(x["payment_id"], x["amount"], x["status"]) for x in csv.DictReader(file)]
    assert rows[0] == ("2026-1044", "900.00", "cancelled")
    assert rows[1:] == [("2026-1043", "80.00", "credited"), ("2026-1042", "50.00", "credited")]
    assert "2026-1042" in run("top-up", "list").out
    for option in (("--source", "stripe"), ("--to", "2020-01-01"), ("--from", "2200-01-01")):
        assert json.loads(run("top-up", "list", *option, "--json").out)["credits"] == []
    for amount in ("50", "12.00", "3 EUR"):
        assert run("top-up", "credit", "acme", amount, "--id", "3").exit_code == 2
        assert run("top-up", "codes", amount).exit_code == 2
    assert "already has a float" in run("top-up", "init", "--daily", "1", "-k", "float").err
    with Path("gateway/gateway.toml").open("a") as file:
        file.write("[console]\n" + re.findall(r"(?s)```toml\n(.*?)```", page)[0])
    assert Settings.load("gateway").top_up.stripe.links[0].label == "20 USD"
