"""What 0.8.0 stored under rules version 4 holds on its node, and on a restore of its backup."""

import json
import shutil
import sys
from pathlib import Path
from subprocess import Popen

import pytest
from tests.campaign.operator_actions import run
from tests.stored.unpacking import move_to_free_ports, unpack

from tallystick import CapExceeded, Client, ReferenceUsed, UnitNotFound

pytestmark = pytest.mark.cluster
USD = 10**9
NODE = "node/node-1"


@pytest.fixture(autouse=True)
def expected(tmp_path, monkeypatch):
    unpack("0.8.0-rules-4", tmp_path)
    move_to_free_ports(tmp_path, 46885, 35769, 47185, 47085)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("TALLYSTICK_PROFILE", "c")
    return json.loads(Path("expected.json").read_text())


@pytest.fixture(params=["stopped", "restored"])
def auditor(request):
    if request.param == "restored":
        assert run("restore", "backup")["last_sequence"] == 42
        shutil.rmtree(NODE)
        shutil.copytree("node/keep/node-1", NODE)
        for key in ("b/operator.key", "c/operator.key"):
            run("restore", "backup", "--decide", "--yes", "-k", key)
        run("restore", "backup", NODE)
    with Popen([sys.executable, "-m", "tallystick_node", NODE]) as node:
        try:
            with Client.from_profile(key="auditor") as client:
                client.history.cursor(deadline_s=120)
                yield client
        finally:
            node.terminate()


def test_the_ledger_opens_whole(auditor, expected):
    assert auditor.status().rules_version == 4
    check_shared_envelope(auditor, expected)
    check_ceiling(auditor)
    check_proposals(auditor, expected)
    check_hold(auditor, expected)
    check_issuers(auditor)
    run("backup", "later", "-k", "auditor")
    run("audit", "later")


def check_shared_envelope(auditor, expected):
    assert auditor.accounts.get("bob.usd").balance == 6 * USD
    records = [x for x in auditor.history("bob.usd") if x.sequence in expected["captures"]]
    assert [each.record.amount for each in records] == [USD] * 6
    assert len({each.envelope_id for each in records}) == expected["envelopes"]
    assert run("verify", "receipts/shared-capture.tlog-proof")["sequence"] in expected["captures"]


def check_ceiling(auditor):
    (totals,) = auditor.units.totals(["USD"])
    assert (totals.issued, totals.credit_granted) == (600 * USD, 50 * USD)
    with Client.from_profile(key="heir") as heir:
        with pytest.raises(CapExceeded):
            heir.units.issue("USD", "alice.usd", 350 * USD + 1)
        deposit = heir.payments.find("deposit-2")
        if deposit.complete_since_ns <= auditor.get_envelope(15).receipt.timestamp_ns:
            with pytest.raises(ReferenceUsed):
                heir.units.issue("USD", "alice.usd", 1, idempotency_key="deposit-2")
        heir.units.issue("USD", "alice.usd", 350 * USD)


def check_proposals(auditor, expected):
    is_open = auditor.now_ns() < expected["pending_until_ns"]
    with Client.from_profile("b") as first, Client.from_profile("c") as second:
        pending = [(each.name, each.signers) for each in second.orders()]
        assert pending == ([(expected["pending"], (first.principal,))] if is_open else [])
        second.units.set_ceiling("USD", 2_000 * USD)
    assert auditor.units.controls(["USD"])[0].ceiling == (2_000 if is_open else 1_000) * USD


def check_hold(auditor, expected):
    with Client.from_profile(key="bob") as bob:
        if auditor.now_ns() < expected["hold_until_ns"]:
            bob.holds.capture(expected["hold"], 5 * USD)
            assert bob.accounts.get("bob.usd").balance == 11 * USD
    assert auditor.accounts.get("alice.usd").debits_pending == 0


def check_issuers(auditor):
    with Client.from_profile(key="bank") as bank, pytest.raises(UnitNotFound):
        bank.units.issue("USD", "alice.usd", 1)
    with Client.from_profile(key="standby") as standby:
        for profile in ("b", "c"):
            with Client.from_profile(profile) as operator:
                operator.units.replace_issuer("USD", standby.principal)
        assert auditor.units.get("USD").issuer == standby.principal
