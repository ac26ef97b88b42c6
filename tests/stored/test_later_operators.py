"""A ledger that operators with replaced keys restored under 0.7.0 works without the first keys."""

import shutil
import sys
from contextlib import contextmanager
from subprocess import Popen

import pytest
from tests.campaign.operator_actions import CommandError, run
from tests.stored.unpacking import move_to_free_ports, unpack

from tallystick import Client, ReferenceUsed

pytestmark = pytest.mark.cluster
BOBS_BALANCE = 13_250_000_000


@pytest.fixture(autouse=True)
def stored(tmp_path, monkeypatch):
    unpack("0.7.0-later-operators", tmp_path)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("TALLYSTICK_PROFILE", "c")
    shutil.rmtree("genesis-keys")
    move_to_free_ports(tmp_path, 39521, 46511, 39821, 39721)


@contextmanager
def running_node():
    """Starts the node, and yields a client of the auditor."""
    with Popen([sys.executable, "-m", "tallystick_node", "new/node-1"]) as node:
        try:
            with Client.from_profile("c", key="auditor") as auditor:
                auditor.history.cursor(deadline_s=120)
                yield auditor
        finally:
            node.terminate()


def test_old_payments_are_not_repeated_and_the_backup_continues():
    assert run("restore", "backup")["last_sequence"] == 22
    with running_node() as auditor, Client.from_profile("c", key="alice") as alice:
        assert auditor.accounts.balance("bob.usd") == BOBS_BALANCE
        assert len(auditor.proofs.restorations()) == 1
        alice.payments.transfer("alice.usd", "bob.usd", 1)  # also prunes expired keys
        payout = "transfer", "alice.usd", "--file", "c/payout.csv", "-k", "alice"
        if alice.payments.find("row-a"):
            assert [row["status"] for row in run(*payout)["rows"]] == ["PAID_BEFORE"] * 2
            with pytest.raises(ReferenceUsed):
                alice.payments.transfer("alice.usd", "bob.usd", 10**10, idempotency_key="after")
        else:
            with pytest.raises(CommandError, match="no longer retains its key"):
                run(*payout)
        assert auditor.accounts.balance("bob.usd") == BOBS_BALANCE + 1
        run("backup", "backup", "-k", "auditor")
    assert run("restore", "backup")["last_sequence"] > 22
    run("audit", "backup")


def test_the_operators_in_office_upgrade_the_rules():
    with running_node() as auditor:
        run("backup", "backup", "-k", "auditor")
        assert "an issuer or a ceiling" not in str(run("status")["problems"])
        assert run("rules", "upgrade", "approvals.txt", "--profile", "b")["approved"] == 1
        assert run("rules", "upgrade", "approvals.txt")["version"] == 5
        assert "an issuer or a ceiling" in str(run("status")["problems"])
        assert auditor.accounts.balance("bob.usd") == BOBS_BALANCE
        run("backup", "backup", "-k", "auditor")
    run("audit", "backup")
