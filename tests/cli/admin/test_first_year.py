"""Providers follow "A shared ledger's first year", and go on until no founder is left.

Locust pays all the while. Then all nodes are lost, and the present providers restore the ledger.
"""

import json
import re
import shutil
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

import pytest
from tests.cli.admin.stolen_issuer_key import survive_the_theft
from tests.cluster.nodes import until
from tests.cluster.parties import PAYMENT, SET_UP, Parties, Party, kill
from tests.manual import section

from tallystick import AccessDenied, Client, ConnectionFailed, Signer
from tallystick.keys.keyfile import read_key_file
from tallystick_ledger.ids import NO_ID
from tallystick_ledger.records import Scope
from tallystick_loadtests.distance.network import Network

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(3_000), pytest.mark.extended]

GUIDE = "guides/first-year.md"


@dataclass
class Group:
    """The providers. `keeper` runs the backup, with the AUDIT key `auditor`."""

    parties: Parties
    directory: Path
    rehearses: bool
    present: str = "abc"
    keeper: str = "c"
    former: list[Party] = field(default_factory=list)

    def follow(self, heading: str) -> dict[str, str]:
        return self.parties.follow(section(GUIDE, heading))

    def client(self, name: str, key: str | Signer | None = None) -> Client:
        party = self.parties[name]
        return Client.from_profile(party.home / party.variables["TALLYSTICK_PROFILE"], key=key)

    def wait_for_voters(self) -> None:
        wanted = {self.parties[each].number for each in self.present}
        with self.client(self.keeper) as client:

            def is_complete() -> bool:
                with suppress(ConnectionFailed):
                    client.proofs.members()
                newest = client.node_history.newest
                return newest.voters == wanted == {*newest.members}

            until(is_complete, f"the voters {wanted}", 120, poll_s=0.5)

    @property
    def quorum(self) -> int:
        return len(self.present) // 2 + 1

    def agree(self, line: str, count: int) -> None:
        for name in self.present[-count:]:
            self.parties[name].run(f"tallystick {line}")

    def add_key(self, owner: str, name: str, scope: str) -> None:
        others = self.present.replace(owner, "")[: self.quorum - 1]
        approvals = "".join(f"\n{each}$ tallystick proposal sign PROPOSAL" for each in others)
        self.parties.follow(f"{owner}$ tallystick key add {name} --scope {scope}{approvals}")

    def add(self, name: str) -> None:
        """Repeats the guide's steps for another newcomer. D holds the CA by now."""
        number, text = self.parties[name].number, section(GUIDE, "Add a provider")
        text = re.sub(r"(?<=[-0 ])4\b", str(number), text)
        for old, new in (("d", name), ("a", "d")):
            text = re.sub(rf"(?m)^{old}\$", f"{new}$", text).replace(f"../{old}\n", f"../{new}\n")
        if len(self.present) % 2:
            self.agree(f"rules quorum {self.quorum + 1}", self.quorum)
        self.parties.follow(text)
        self.present += name

    def has_left(self, name: str) -> None:
        self.present = self.present.replace(name, "")
        self.former.append(self.parties[name])

    def check(self) -> None:
        """Checks what must hold after each step."""
        self.wait_for_voters()
        self.parties[self.keeper].run("tallystick backup ../backup -k auditor")
        with self.client(self.keeper) as client:
            powers = client.orders.powers()
        votes = {x.key: x.principal for x in powers.keys if x.scope is Scope.OPERATE}
        assert (powers.quorum, len(powers.operators)) == (self.quorum, len(self.present))
        for home in filter(Path.is_dir, self.directory.iterdir()):
            held = {votes.get(each.public_key) for each in keys_in(home)} - {None}
            assert len(held) == (home.name in {*self.present}), f"the votes of {home.name}"
        for party in self.former:
            self._check_reads_nothing(party)
        checked = json.loads(self.parties[self.keeper].run("tallystick restore ../backup --json"))
        assert {*checked["operators"]} == {each.hex() for each in powers.operators}
        if self.rehearses:
            shutil.copytree(self.directory / "backup", self.directory / "rehearsal")
            for home in (self.parties[name].home for name in self.present):
                shutil.copytree(home / "keep", home / "rehearsed/keep")
            self.restore("../rehearsal", "rehearsed/")
            for each in ("rehearsal", *(f"{name}/rehearsed" for name in self.present)):
                shutil.rmtree(self.directory / each)

    def _check_reads_nothing(self, party: Party) -> None:
        party.process.wait(120)
        assert "operators have removed node" in (party.home / "node.log").read_text()
        book = json.loads((self.directory / "acme/tallystick-book.json").read_text())
        account = bytes.fromhex(book["accounts"]["acme.usd"]["id"])
        for key in keys_in(party.home):
            with self.client(self.keeper, Signer(key, NO_ID)) as client:
                with suppress(AccessDenied):
                    assert client.accounts.get(account) is None
                with pytest.raises(AccessDenied):
                    client.orders()

    def restore(self, backup: str, place: str = "") -> None:
        """The newest providers decide, and each provider creates its node.

        A rehearsal goes without the profile, through which the command would find the live nodes.
        """
        command = f"{'env -u TALLYSTICK_PROFILE ' if place else ''}tallystick restore {backup}"
        for name in self.present[-self.quorum :]:
            self.parties[name].run(f"{command} --decide --yes -k operator.key")
        waiting = [*map(self.parties.__getitem__, self.present)]
        for is_first_round in (True, False):  # a majority of the nodes may have to attest first
            for party in [*waiting]:
                line = f"{command} {place}{party.node.name}"
                if "Restored 1 node" in party.run(line, may_fail=is_first_round):
                    waiting.remove(party)
        assert not waiting


def keys_in(home: Path):
    return [read_key_file(each).key for each in home.rglob("*.key")]


@pytest.fixture
def group(tmp_path: Path, rtt_ms: int) -> Iterator[Group]:
    with Network(rtt_ms=rtt_ms) as network, Parties(tmp_path, network) as parties:
        yield Group(parties, tmp_path, rehearses=bool(rtt_ms))


def found_and_trade(group: Group) -> None:
    parties = group.parties
    parties.follow(SET_UP)
    with Client.from_profile(parties["c"].home / parties["c"].profile) as client:

        def has_leader() -> bool:
            with suppress(ConnectionFailed):
                return bool(client.status().leader_raft_id)
            return False

        until(has_leader, "a leader", 120)
    parties.follow(PAYMENT)
    status = parties["c"].run("tallystick status")
    assert not re.search("older_copy|alone", status)

    listed = group.follow("See who holds which power")["tallystick provider list"]
    for line in ("provider-1\tcertificate authority", "provider-2\tOPERATE key", "issuer of USD"):
        assert line in listed
    said = group.follow("Watch the supply, and back up")
    assert "issuer of USD, of which 500.00 USD exist" in said["tallystick provider list -k auditor"]
    group.follow("Admit and fund a consumer")
    group.follow("Charge for usage")
    bill, *_, verdict = group.follow("Prove revenue").values()
    assert "1.25 USD" in bill
    assert "Verified." in verdict
    group.follow("Cash out")
    assert "498.75 USD exist" in parties["c"].run("tallystick provider list -k auditor")


def replace_the_founders(group: Group, newcomers: str) -> None:
    parties = group.parties
    group.follow("Keep the quorum a majority")
    group.follow("Add a provider")
    group.present += "d"
    group.check()

    for name, scope in (("auditor", "audit"), ("signup", "register")):
        group.add_key("a", name, scope)
    warned = group.follow("Remove a provider")["tallystick provider remove 1"]
    for words in ("AUDIT key", "REGISTER key", "holds the certificate", "USD by"):
        assert words in warned
    group.has_left("a")
    group.check()
    assert "no node and no keys left" in parties["b"].run("tallystick provider remove provider-1")

    group.follow("Replace the certificate authority")
    group.follow("Replace an operator key")
    (parties["b"].home / "operator.key").unlink()
    group.check()

    for name in newcomers:
        group.add(name)
        group.check()
    group.add_key("d", "auditor", "audit")
    group.keeper = "d"
    for leaving in "bc":
        quorum = group.quorum
        group.agree(f"provider remove {parties[leaving].number}", quorum)
        group.has_left(leaving)
        if group.quorum < quorum:
            group.agree(f"rules quorum {group.quorum}", quorum)
        group.check()


@pytest.mark.parametrize(("newcomers", "rtt_ms"), [("e", 0), ("ef", 150)])
def test_the_ledger_outlives_its_founders(group: Group, newcomers: str) -> None:
    parties, acme, load = group.parties, group.parties["acme"], group.parties["load"]
    found_and_trade(group)
    locust = load.start_locust("../b/node-2-profile", "-u 4 -r 4 --user-rate 5 --singles 100")
    log = load.home / "locust.log"
    until(lambda: "All users spawned" in log.read_text(), "Locust's users", 120)
    follower = acme.enter_context(Client.from_profile(acme.home))
    check = group.check
    group.check = lambda: (check(), follower.proofs.members())

    survive_the_theft(group)
    replace_the_founders(group, newcomers)
    keeper = parties[group.keeper]
    listed = json.loads(keeper.run("tallystick provider list --json"))
    assert {each["holder"] for each in (*listed["keys"], *listed["authorities"])} == {
        f"provider-{parties[each].number}" for each in group.present
    }
    with group.client(group.keeper) as client:
        goal = client.status().next_sequence + 40
        until(lambda: client.status().next_sequence > goal, "Locust's payments", 120)
    temporary = next(load.home.glob("tallystick-locust-*/load"))  # which Locust removes at its end
    temporary.symlink_to(temporary.rename(load.home / "accounts"))
    (load.home / "stop").touch()
    assert locust.wait(180) == 0, log.read_text()
    assert "all 160 balances match" in log.read_text()
    keeper.run("tallystick backup ../backup -k auditor")
    keeper.run("tallystick audit ../backup")

    for party in map(parties.__getitem__, group.present):
        kill(party.process)
        shutil.rmtree(party.node)
    group.restore("../backup")
    for party in map(parties.__getitem__, group.present):
        parties.connect(party)
        party.start_node()

    follower.payments.transfer("acme.usd", "lab-c.usd", 10**9, deadline_s=120)
    assert "47.75 USD" in acme.run("tallystick account show acme.usd")
    assert "all 160 balances match" in load.run(
        "python -m tallystick_loadtests.swarm verify accounts"
    )
    outsider = parties["auditor"]
    assert "Verified." in outsider.run("tallystick verify charge.tlog-proof --genesis genesis.bin")
    # C's money is still its own.
    book = json.loads((acme.home / "tallystick-book.json").read_text())
    parties["c"].run(f"tallystick transfer lab-c.usd {book['accounts']['acme.usd']['id']} 1 USD")
