"""What 0.11.0 stored during outages is still settled: a rebate, a late capture and a wire."""

import json
import shutil
import sys
import time
from contextlib import ExitStack
from pathlib import Path
from subprocess import Popen

import pytest
from tests.apps.console.conftest import eventually
from tests.campaign.operator_actions import run
from tests.earlier_clock import earlier_clock
from tests.node.archive_tools import epoch_numbers
from tests.released.programs import TODAY
from tests.stored.unpacking import move_to_free_ports, unpack

from tallystick import Client

pytestmark = pytest.mark.cluster
USD = 10**9


@pytest.fixture
def expected(tmp_path, monkeypatch):
    """Unpacks the data, a minute after it was written: a hold cannot be charged much later."""
    unpack("0.11.0-recovery", tmp_path)
    move_to_free_ports(tmp_path, 17257, 17258, 17259, 42237)
    monkeypatch.chdir(tmp_path)
    found = json.loads(Path("expected.json").read_text())
    with earlier_clock((time.time_ns() - found["written_ns"]) // 10**9 - 60):
        yield found


@pytest.fixture
def start(expected):  # noqa: ARG001 - the programs need its clock
    with ExitStack() as stack:
        yield lambda *command: stack.callback(stack.enter_context(Popen(command)).terminate)


@pytest.fixture
def auditor(start):
    start(sys.executable, "-m", "tallystick_node", "tallystick-cluster/node-1")
    with Client.from_profile(key="auditor") as client:
        client.history.cursor(deadline_s=120)
        yield client


def test_the_journals_rebate_and_the_late_capture_are_settled(expected, start, auditor):
    balance, cost = auditor.accounts.balance, expected["late_call"]["cost"]
    start(TODAY.binaries / "tallystick", "gateway", "run", "--release")
    eventually(lambda: balance("bob.USD") == USD - expected["cut_call"]["cost"])
    assert balance("ann.USD") == 0
    run("issue", "ann.USD", "1 USD", "-k", "shop")
    eventually(lambda: balance("ann.USD") == USD - cost * 60 // 100)


@pytest.mark.usefixtures("auditor")
def test_a_wire_in_the_archive_is_not_recorded_again(expected):
    received = "netting", "received", "lab-a.due", "25 DUE", "--from", "lab-b.due"
    repeat = run(*received, "--reference", "bank-4711")
    assert (repeat["replayed"], repeat["sequence"]) == (True, expected["wire"])
    (account,) = run("netting", "show", "IOU", "-k", "lab-a")["settlement_accounts"]
    assert [*account["owed_by"].values()] == [str(expected["unpaid"])]


@pytest.mark.usefixtures("expected")
def test_a_copy_of_the_epochs_restores_a_short_log():
    node = Path("tallystick-cluster/node-1")
    Path("archive").rename("lost")
    shutil.copytree("lost/epochs", "archive/epochs")
    shutil.rmtree(node)
    run("restore", "archive", node, "--decide", "--yes", "--accept-loss", "-k", "operator")
    # Epoch 8 has the newest snapshot. With 97 days, the node would also copy the seven before it.
    assert epoch_numbers(file.name for file in node.glob("db/epochs/*.epoch")) == {8}
