"""Plans that differ, are tampered with, or name nodes that may not be absent."""

from dataclasses import replace

import pytest
from tests.cli.admin.restore_model.paper_world import GENESIS, PaperWorld, member, operator
from tests.cli.admin.restore_model.story import DECIDE, printed_command

from tallystick_admin.backup.restore.outlook import describe_replacement
from tallystick_admin.backup.restore.plan import Stage
from tallystick_ledger.governance import restore
from tallystick_ledger.governance.restore_terms import NodeList, node_lists, sign_term
from tallystick_ledger.records import Members, NodeKeys, NodeRole


class Shared(PaperWorld):
    """All parties use the backup of provider 1."""

    def says(self, party, command, *, fails=False):
        self.send_backup(1, party)
        is_ok, said = self.run(party, command)
        self.send_backup(party, 1)
        assert is_ok != fails, said
        return said

    def change_membership(self, **fields):
        facts = self.backups[1]
        self.backups[1] = replace(facts, membership=replace(facts.membership, **fields))


@pytest.fixture
def world():
    made = Shared()
    made.pay_and_back_up(1)
    return made


@pytest.mark.parametrize(
    ("options", "why"),
    [
        ("--absent 2 --absent 3", "2 of the voters, nodes 1, 2 and 3, must take part"),
        ("--absent 9", "Invalid --absent: 9"),
        ("--absent 3 node-3", "tallystick node recover node-3"),
    ],
)
def test_an_impossible_list_is_not_signed(world, options, why):
    assert why in world.says(1, f"{DECIDE} {options}", fails=True)
    assert not world.backups[1].decisions


@pytest.mark.parametrize("options", ["", "--absent 2"])
def test_a_signer_with_another_list_reads_the_difference(world, options):
    assert "cannot be excluded" in world.says(1, f"{DECIDE} --absent 3")
    said = world.says(2, f"{DECIDE} {options}", fails=True)
    assert "names node 3 as absent" in said
    assert "Restore approved" in world.says(2, printed_command(said, "--absent 3"))
    assert "absent from this restore" in world.says(3, "node-3", fails=True)


def test_signers_who_all_pass_replace_agree(world):
    for party, options in ((3, ""), (1, "--absent 3"), (2, "--absent 3")):
        said = world.says(party, f"{DECIDE} --replace {options}")
    assert "Restore approved" in said


def test_a_signature_of_the_decision_alone_does_not_approve_the_list(world):
    world.says(1, f"{DECIDE} --absent 3")
    (note,) = world.backups[1].decisions
    by_old_release = restore.sign(note.text, GENESIS, operator(2))
    world.write_plan(1, [note.with_signatures(by_old_release.signatures)])
    assert "needs 1 more operator" in world.says(1, "node-1", fails=True)
    assert "Restore approved" in world.says(2, f"{DECIDE} --absent 3")


@pytest.mark.parametrize("cheat", [2, 3, 9])
def test_a_second_list_does_not_change_an_approved_plan(world, cheat):
    for party in (1, 2):
        world.says(party, f"{DECIDE} --absent 3")
    world.says(1, "node-1")
    (note,) = world.backups[1].decisions
    rival = NodeList(frozenset({2, 3}), frozenset({1}))
    world.write_plan(1, [sign_term(note, rival, operator(cheat))])
    world.says(2, "node-2")
    assert world.epoch_of(1) == world.epoch_of(2)


def test_a_list_is_bound_to_its_nodes_and_its_decision(world):
    for party in (1, 2):
        world.says(party, f"{DECIDE} --absent 3")
    (first,) = world.backups[1].decisions
    altered = restore.parse_all(first.encode().replace("1,2/absent/3", "2,3/absent/1"))
    assert restore.lineage(b"", altered) != restore.lineage(b"", [first])
    world.write_plan(1, altered)
    assert not world.plan(1).nodes.absent
    for party in (1, 2):
        world.says(party, f"{DECIDE} --replace")
    *earlier, second = world.backups[1].decisions
    lines = [each for each in first.signatures if "absent" in each.name]
    world.write_plan(1, [*earlier, second.with_signatures(lines)])
    assert not node_lists(world.plan(1).decision)


def test_a_later_majority_is_refused_once_it_is_known(world):
    for number in (4, 5):
        world.join(number)
    assert "cannot be excluded" in world.says(1, f"{DECIDE} --absent 3")
    world.share_members_file(1)
    assert "old ledger: nodes 3, 4 and 5" in world.says(2, f"{DECIDE} --absent 3", fails=True)
    checked = world.says(1, "")
    for words in ("3 of the nodes 1, 2, 3", "backup of node 1 or 2 or 3", "change of providers"):
        assert words in checked


def test_an_approved_removal_counts_as_a_later_membership(world):
    for number in (4, 5):
        world.join(number)
    world.pay_and_back_up(1)
    keys = NodeKeys(*(bytes([each]) * 32 for each in (1, 2, 3)))
    world.change_membership(steps=[Members(NodeRole.GONE, each, 3, keys) for each in (1, 2)])
    assert "nodes 4 and 5" in world.says(1, f"{DECIDE} --absent 4 --absent 5", fails=True)
    world.says(1, f"{DECIDE} --absent 1 --absent 2")


def test_an_invited_node_is_absent_whether_or_not_it_is_named(world):
    world.change_membership(invited={4: member(4, NodeRole.INVITED)})
    world.says(1, DECIDE)
    world.says(2, f"{DECIDE} --absent 4")
    assert (world.plan(1).stage, world.plan(1).nodes.absent) == (Stage.CREATING, {4})


def test_the_plan_of_an_operator_who_joined_after_this_backup_stands_until_it_expires(world):
    world.join(4)
    world.pay_and_back_up(4)
    world.run(4, DECIDE)
    world.send_plan(4, 1)
    assert "after record 20, but this backup ends at 10" in world.says(1, DECIDE, fails=True)
    world.let_plans_expire()
    for party in (1, 2):
        assert "records 11 to 20" in world.says(party, DECIDE)


def test_a_decision_does_not_create_all_nodes_twice(world):
    for party in (1, 2):
        world.says(party, DECIDE)
    for nodes in ("node-1 node-2 node-3", "node-1", "node-2"):
        world.says(1, nodes)
    assert "would not notice" in world.says(1, "node-3", fails=True)
    assert "needs 1 more operator" in world.says(3, DECIDE)


def test_an_expired_plan_whose_ledger_may_have_run_is_not_dropped_silently(world):
    world.pay_and_back_up(3)
    for party in (1, 2):
        world.says(party, DECIDE)
    world.send_plan(1, 3)
    world.let_plans_expire()
    found = world.plan(3)
    assert world.run(3, DECIDE)[0]
    assert "is a fork" in describe_replacement(found, world.plan(3))


def test_a_later_operators_signature_needs_the_proof_of_a_majority_of_the_nodes(world):
    world.join(4)
    world.pay_and_back_up(1)
    world.lose_key_backups({1})
    for party in (4, 1, 2):
        world.says(party, DECIDE)
    assert (world.plan(1).stage, world.plan(1).attested) == (Stage.ATTESTING, {2, 4})
    world.says(1, "node-1", fails=True)
    world.says(3, "node-3")
    assert world.epoch_of(3)


@pytest.mark.parametrize(
    ("ahead_s", "fields", "is_joined"),
    [
        (200, {}, True),
        (400, {}, False),
        (-400, {}, False),
        (0, {"before": bytes(32)}, False),
        (0, {"last_sequence": 9}, False),
    ],
)
def test_an_operator_does_not_join_a_plan_with_false_values(world, ahead_s, fields, is_joined):
    world.says(1, DECIDE)
    true = restore.Restoration.parse(world.plan(1).decision.text)
    text = replace(true, time_ns=true.time_ns + ahead_s * 10**9, **fields).encode()
    world.write_plan(1, [restore.sign(text, GENESIS, operator(1))])
    world.says(2, DECIDE)
    assert (world.plan(1).decision.text == text) == is_joined


@pytest.mark.parametrize(("planner", "other"), [(1, 3), (3, 1)])
def test_no_node_is_created_from_a_backup_with_another_end(world, planner, other):
    world.pay_and_back_up(3)
    world.run(planner, DECIDE)
    world.send_backup(planner, 2)
    world.run(2, DECIDE)
    world.send_plan(2, other)
    assert [world.run(x, f"node-{x}")[0] for x in (2, other)] == [True, False]


@pytest.mark.parametrize(
    ("signer", "fields", "ahead_s", "stands"),
    [
        (1, {"root": bytes(32)}, 0, True),
        (1, {"size": 9}, 0, True),
        (1, {"size": 11}, 0, True),
        (9, {"size": 11}, 0, True),
        (9, {"root": bytes(32)}, 0, False),
        (9, {"size": 9}, 0, False),
        (3, {"size": 11}, 0, False),
        (1, {"size": 11, "before": bytes(32)}, 0, False),
        (1, {"size": 11}, 400, False),
    ],
)
def test_only_a_credible_plan_for_another_end_stands(world, signer, fields, ahead_s, stands):
    """Founder 3 has left. The unknown operator 9 can only have joined after this backup."""
    world.remove(3)
    world.size = 0
    world.pay_and_back_up(1)
    world.says(1, DECIDE)
    true = restore.Restoration.parse(world.plan(1).decision.text)
    text = replace(true, time_ns=true.time_ns + ahead_s * 10**9, **fields).encode()
    key = operator(signer)
    world.write_plan(1, [restore.sign(text, GENESIS, key, [key.public_key])])
    assert world.plan(1).stage == (Stage.OTHER_END if stands else Stage.NO_PLAN)
