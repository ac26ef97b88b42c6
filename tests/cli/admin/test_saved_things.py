"""Providers restore by the manual alone, with only what it has told them to save."""

import re
import shutil

import pytest
from tests.cluster.nodes import until
from tests.cluster.parties import PAYMENT, SET_UP, Parties, kill
from tests.manual import FENCE, section

from tallystick_loadtests.distance.network import Network

pytestmark = [pytest.mark.cluster, pytest.mark.extended, pytest.mark.timeout(900)]

ONE_NODE = """
a$ tallystick prepare ledger --host 127.0.0.1:7401:7501
a$ tallystick node install ledger/node-1.zip node-1
a$ tallystick node run node-1 2> node.log &
a$ export TALLYSTICK_PROFILE=ledger
a$ tallystick principal new bank
a$ tallystick unit new USD --issuer bank
a$ tallystick account open bank --unit USD
a$ tallystick issue bank.usd 5 USD
a$ tallystick key add auditor --scope audit
a$ tallystick backup /backup/ledger -k auditor
"""


def test_two_providers_restore_pay_remove_the_third_and_back_up(tmp_path):
    def follow(text):
        text = re.sub(r"(?m)^(\w)(\$ .*)/media/stick", r"\1\2../stick_\1", text)
        return parties.follow(re.sub("/backup/ledger|ledger-backup", "../backup", text))

    def wait_for(voters):
        line = f"tallystick status --profile {b.profile}"
        until(lambda: f"yes: {voters} voters" in b.run(line, may_fail=True), voters, 120)

    with Network(rtt_ms=0) as network, Parties(tmp_path, network) as parties:
        a, b, c = (parties[each] for each in "abc")
        for line, said in follow(SET_UP).items():
            if re.search("tallystick (prepare|node install)", line):
                assert "the key backup, your operator key, your profile" in said
        wait_for("3 of 3")
        assert "USD has no ceiling" in follow(PAYMENT)["tallystick unit new USD --issuer bank"]
        creation = section("operations/backup.md", "Create a ledger backup")
        add_key, back_up = FENCE.search(creation)[2].splitlines()
        follow(f"b$ {add_key}\na$ tallystick proposal sign PROPOSAL\nb$ {back_up}")
        follow(section("operations/production-backups.md", "What to save"))

        for party in (a, b, c):
            kill(party.process)
            shutil.rmtree(party.home)
            party.home.mkdir()
            del party.variables["TALLYSTICK_PROFILE"]

        text = section("operations/disaster-recovery.md", "Restore without some nodes")
        restore, remove = (block for kind, block in FENCE.findall(text) if kind == "console")
        follow(restore)
        wait_for("2 of 3")
        b.run("tallystick transfer lab-b.usd lab-c.usd 1 USD")
        assert "86.50 USD" in b.run("tallystick account show lab-b.usd")
        follow(remove)
        checked = a.run("tallystick restore ../backup --keep keep")
        assert "2 of 2 operators, with the key backups of 2 of the nodes 1, 2\n" in checked


def test_a_provider_restores_its_only_node(tmp_path):
    def follow(text):
        text = text.replace("/media/stick", "../stick").replace("/backup/ledger", "../backup")
        return " ".join(parties.follow(re.sub(r"(?m)^b\$.*", "", text)).values())

    with Network(rtt_ms=0) as network, Parties(tmp_path, network) as parties:
        follow(ONE_NODE)
        follow(section("operations/production-backups.md", "What to save"))
        a = parties["a"]
        del a.variables["TALLYSTICK_PROFILE"]
        unasked = "tallystick restore ../backup --decide -k ledger/keys/operator.key"
        assert "no node was asked" in a.run(unasked, may_fail=True)
        a.run("tallystick prepare other --host 127.0.0.1")
        assert "another ledger" in a.run(f"{unasked} --profile other", may_fail=True)
        kill(a.process)
        shutil.rmtree(a.home)
        a.home.mkdir()

        said = follow(section("operations/disaster-recovery.md", "Your only node"))
        assert "not checked" not in said
        a.run("tallystick issue bank.usd 2 USD")
        assert "7.00 USD" in a.run("tallystick account show bank.usd")
        a.run("tallystick status --check -k auditor")
