"""The step that `tallystick cluster up` suggests works, and so does a first payment."""

import shlex
from pathlib import Path

import pytest
from tests.cli.commands.command_line import Run, run
from tests.cluster.user_directory import cluster_directory
from tests.manual import section

from tallystick.profile import CLUSTER_DIRECTORY

__all__ = ["cluster_directory", "run"]  # a fixture
pytestmark = [pytest.mark.cluster, pytest.mark.thorough]
PAYMENT = (
    "tallystick principal new alice bob",
    "tallystick unit new USD --issuer alice",
    "tallystick account open alice bob --unit USD",
    "tallystick issue alice.usd 100 USD",
    "tallystick transfer alice.usd bob.usd 12.50 USD",
)
PROOF = "tallystick receipt alice.usd 7", "tallystick verify 7.tlog-proof"


def test_a_new_cluster_produces_a_verified_receipt(run: Run) -> None:
    started = run("cluster", "up", "--nodes", "1", "--timeout-s", "200")
    assert started.exit_code == 0, started.err
    assert "1 node is running in tallystick-cluster; node 1 leads." in started.out
    (step,) = (line for line in started.out.splitlines() if line.startswith("  tallystick "))
    assert step.strip() in section("guides/nodes.md", "Create accounts and money")
    assert "Before you use real money" in started.out
    for line in (*PAYMENT, step, *PROOF):
        ran = run(*shlex.split(line, comments=True)[1:])
        assert ran.exit_code == 0, (line, ran.err)
    assert "12.50 USD" in ran.out
    assert ran.out.splitlines()[-1] == "Verified."
    again = run("cluster", "up", "--timeout-s", "200")  # alice and bob already exist
    assert again.out.splitlines()[-1] == "  tallystick status"
    handed_out = run("status", "--profile", f"{CLUSTER_DIRECTORY}/client")
    assert "1 of 1 nodes respond" in handed_out.out
    assert not [*Path(CLUSTER_DIRECTORY, "client").rglob("*.key")]
    status = run("status", "--digest")
    assert "1 of 1 nodes respond, node 1 leads. State digests agree" in status.out
    assert "tallystick-cluster/tallystick.toml" in status.out
