"""The commands report the group's real state: changes that wait, the quorum and the supply."""

import re
from contextlib import closing
from dataclasses import replace

import pytest
from tests.cli.admin.founders import founded
from tests.cli.admin.restore_model.real_world import RealWorld
from tests.cluster.nodes import until

from tallystick import Client
from tallystick_cli.support.operators.cluster_health import probe_all
from tallystick_cli.support.operators.group import Group
from tallystick_ledger.records import NodeRole
from tallystick_ledger.state_rows import NodeRow

pytestmark = [pytest.mark.cluster, pytest.mark.extended]


@pytest.fixture
def founders(tmp_path, monkeypatch):
    with founded(tmp_path, monkeypatch) as made:
        yield made


def is_believed_to_have_left(world):
    """Has node 1 claim the longest log, in which it was removed."""
    with Client.from_profile(world.profile(3)) as client:
        first, *others = probe_all(client, with_digest=False)
    own, *rows = NodeRow.split(first.status.nodes)
    table = b"".join((replace(NodeRow.decode(own), role=NodeRole.GONE).encode(), *rows))
    lie = replace(first, status=replace(first.status, nodes=table, applied_index=10**9))
    return Group.of([lie, *others], None).has_left(1)


@pytest.mark.timeout(600)
def test_a_removal_waits_for_a_node_that_has_just_died(tmp_path):
    with closing(RealWorld(tmp_path)) as world:
        world.found()
        world.must(2, "provider remove 1")
        world.stop(2)
        for line in ("provider remove 1", "provider remove 1", "provider list", "status"):
            said = world.must(3, line)
            assert "removal of node 1 waits for node 2" in said
            assert "nodes 1 and 3 must keep running" in said
            assert not re.search("is removed|has no node", said)
        assert not is_believed_to_have_left(world)
        world.add_record(3)
        world.start(2)
        world.wait_for_role(3, 1, None)
        assert "has no node" in world.must(3, "provider remove 1")


def test_a_join_that_ends_the_majority_is_pointed_out_with_its_cure(founders):
    def warns(line):
        return "not a majority" in str(founders.run("b", line)["warnings"])

    def has_learner():
        return any(x["role"] == "learner" for x in founders.run("b", "provider list")["nodes"])

    assert not warns("provider list")
    admit = "node admit {} {}".format(*founders.request("d", 2))
    for party in "ba":
        admitted = founders.run(party, admit)
        (cure,) = re.findall("not a majority of 4.*`tallystick (.*)`", founders.stderr)
        assert warns("provider list")
    assert "Node 2 is not yet a voter" in admitted["waiting"][0]
    assert warns("status")
    assert founders.run("b", "provider list")["quorum"] == 2
    for party in "ab":
        founders.run(party, cure)
    assert not warns("provider list")
    until(has_learner, "node 2 as a learner")
    renewed = founders.run("a", "authority renew")["nodes"]
    assert [each["error"] is None for each in renewed] == [True, False]


def test_the_supply_includes_credit(founders):
    founders.run("c", "key add auditor --scope audit")
    founders.sign_all("b")
    for line in (
        "principal new bank lab gone",
        "unit new USD --issuer bank",
        "account open bank lab gone --unit USD",
        "issue lab.usd 100 USD -k bank",
        "credit bank.usd 900 USD -k bank",
        "credit lab.usd 5 USD -k bank",
        "credit gone.usd 30 USD -k bank",
        "account close gone.usd -k gone",
        "transfer bank.usd lab.usd 700 USD -k bank",
    ):
        founders.run("c", line)
    (unit,) = founders.run("c", "provider list -k auditor")["units"]
    amounts = (unit[each] for each in ("supply", "issued", "credit_granted", "credit_used"))
    assert [int(each) // 10**9 for each in amounts] == [800, 100, 905, 700]
    assert founders.run("c", "provider list")["units"][0]["credit_used"] is None


@pytest.mark.parametrize("key", ["new.key", "../new.key"])
def test_a_replaced_key_outdates_the_backup_and_leaves_the_profile_movable(founders, key):
    def is_outdated():
        return "last change of providers" in str(founders.run("a", "status")["problems"])

    auditor = founders.run("b", "key add auditor --scope audit")["public_key"]
    founders.sign_all("c")
    founders.run("b", "backup backup -k auditor")
    assert not is_outdated()
    owner = founders.run("b", "provider list")["keys"][-1]["principal"]
    founders.run("b", f"key new {key}")
    made = founders.run("b", f"provider request-key {key} --replaces {owner}")
    for party in "ac":
        founders.run(party, f"provider approve-key ../b/{made['file']} {made['fingerprint']}")
    assert f"tallystick key revoke {auditor}" in founders.stderr
    assert is_outdated()
    (founders.directory / "new.key").unlink(missing_ok=True)
    (founders.directory / "b").rename(founders.directory / "c/moved")
    assert founders.run("c/moved", "provider list")["complete"]
    founders.run("c/moved", "backup backup -k auditor")
    assert not is_outdated()


def test_ceilings_and_issuers_outdate_the_backup(founders):
    def outdates(parties, line):
        founders.run("b", "backup backup -k auditor")
        for party in parties:
            founders.run(party, line)
        return "an issuer or a ceiling" in str(founders.run("a", "status")["problems"])

    founders.run("b", "key add auditor --scope audit")
    founders.sign_all("c")
    founders.run("c", "principal new bank heir")
    assert not outdates("c", "unit new USD --issuer bank")
    assert outdates("bc", "unit ceiling 5 USD")
    assert outdates("c", "unit allow-replacement USD -k bank")
    heir = founders.run("c", "unit consent USD -k heir")["successor"]
    assert outdates("bc", f"unit replace-issuer USD {heir}")
    founders.run("c", "account open heir --unit USD")
    assert not outdates("c", "issue heir.usd 1 USD -k heir")
