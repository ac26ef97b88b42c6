"""A newcomer types the commands of the manual's core. test_dev.py follows its first page."""

import re
import shutil

import pytest
from tests.cluster.nodes import until
from tests.cluster.parties import ROOT, Parties, Party, kill
from tests.manual import DOCS, FENCE, save_programs, section

from tallystick_loadtests.distance.network import Network

pytestmark = [pytest.mark.cluster, pytest.mark.extended, pytest.mark.timeout(900)]

NODES = "guides/nodes.md"
BACKUP = "operations/backup.md"
LOAD_TEST = "guides/load-testing.md"


def shell_commands(text: str) -> list[str]:
    blocks = [block for kind, block in FENCE.findall(text) if kind == "sh"]
    return "".join(blocks).replace("\\\n", "").splitlines()


def follow(party: Party, text: str) -> str:
    """Runs the commands of the text's `sh` blocks, and returns all that they print."""
    return "".join(party.run(line.replace("CLONE", str(ROOT))) for line in shell_commands(text))


def check_page(party: Party, page: str, *promised: str) -> str:
    """Follows a page. Both the page and the commands' output must contain each promised text."""
    text = (DOCS / page).read_text(encoding="utf-8")
    output = follow(party, text)
    for each in promised:
        assert each in text
        assert each in output
    return output


def on_loopback(text: str) -> str:
    """Replaces each example host with a party's directory or local ports."""
    text = re.sub(r"scp (.*) (\w)\.example\.org:", r"cp \1 ../\2", text)
    for number, host in enumerate("abc", 1):
        text = text.replace(f"{host}.example.org", f"127.0.0.1:740{number}:750{number}")
    return text


def test_three_nodes_pay_are_restored_and_take_a_load_test(tmp_path):
    with Party(tmp_path / "newcomer", 0) as newcomer:
        save_programs("getting-started.md", newcomer.home)
        (newcomer.home / "tallystick-cluster").mkdir()  # what `tallystick dev` has left
        try:
            check_page(newcomer, NODES, "Earned: 13.75 USD", "2 of 3 voters taking part")
            restored = check_page(newcomer, BACKUP, "The backup is complete up to record")
            (step,) = re.findall(r"To create the nodes, run `(.*?)`", restored)
            assert step.split() in map(str.split, shell_commands((DOCS / BACKUP).read_text()))
            assert "Earned: 15.00 USD" in restored  # after the backup, and so discarded
            assert restored.endswith("earnings can spend 13.75 USD.\n")
            check_page(newcomer, LOAD_TEST, "all 160 balances match the acknowledged transfers")
        finally:
            newcomer.run("tallystick cluster down", may_fail=True)


def test_nodes_on_separate_machines_pay_and_are_restored(tmp_path):
    def wait_for_all_nodes():
        def has_all_voters():
            return "3 of 3 voters taking part" in operator.run("tallystick status", may_fail=True)

        until(has_all_voters, "three voters", 120)

    with Network(rtt_ms=0) as network, Parties(tmp_path, network) as parties:
        operator = parties["op"]
        parties.follow(on_loopback(section(NODES, "On separate machines")))
        wait_for_all_nodes()
        follow(operator, section(NODES, "Create accounts and money"))
        follow(operator, section(BACKUP, "Create a ledger backup"))

        hosts = [parties[name] for name in "abc"]
        for host in hosts:
            kill(host.process)
            shutil.rmtree(host.home)
            host.home.mkdir()

        block = FENCE.search(
            section("operations/production-backups.md", "Restore on separate machines")
        )[2]
        decision, for_each_host = block.split("\n", 1)
        parties.follow(decision)
        for host in hosts:
            commands = for_each_host.replace("node-1", host.node.name)
            parties.follow(on_loopback(re.sub(r"\ba(?=[$.])", host.home.name, commands)))
        wait_for_all_nodes()
        operator.run("tallystick transfer acme.USD earnings 1 USD")
        assert "can spend 99.00 USD" in operator.run("tallystick account show acme.USD")
