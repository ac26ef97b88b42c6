"""What a plan does about keys that are lost, revoked, evicted or refused, without any I/O."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from tallystick import Cursor, KeyRow, KeyStatus, Scope, Signer, SigningKey
from tallystick_gateway.customers import budgets, key_records
from tallystick_gateway.customers.plan import TEAM, LedgerRows, Means, Request, Restores, plan
from tallystick_gateway.customers.plan.key_chains import successor
from tallystick_gateway.store.customers import Customer
from tallystick_gateway.store.members import Member
from tallystick_gateway.store.wanted import LATEST, PENDING, Change, Wanted

KEPT, LOST, ID = Cursor.at(101), Cursor.at(102), bytes(range(16))
OWNER, PARENT, SPENDER, OTHER = (SigningKey(bytes([x]) * 32) for x in range(1, 5))
NO_REQUEST = Request()


def public(key):
    return key.public_key.hex()


def wanted(cursor):
    return Wanted({"total": (Change(50, None, "", 0, cursor),)}, cursor, restored_at=0)


MANAGED = Customer(ID.hex(), ID.hex(), "acme", is_managed=True, team_key=public(PARENT))
UNMANAGED = replace(MANAGED, is_managed=False)


def ann(cursor=KEPT, **values):
    member = Member("ann", ID.hex(), ID.hex(), "ann", joined_at=1).with_spend_key(SPENDER)
    return replace(member.with_wanted(wanted(cursor)), **values)


def ledger(*active, revoked=(), chain=()):
    rows = {}
    for number, key in enumerate((OWNER, PARENT, *active, *revoked), 1):
        scope = Scope.OWNER if key is OWNER else Scope.SPEND
        status, end = (KeyStatus.REVOKED, 90) if key in revoked else (KeyStatus.ACTIVE, 0)
        rows[public(key)] = KeyRow(key.public_key, ID, scope, status, number, 0, end)
    return LedgerRows(bytes(32), ID, 1, rows, chains={"ann": tuple(map(public, chain))})


def planned(member, rows, team=MANAGED, request=NO_REQUEST, restored_at=0, **means):
    owner = Signer(OWNER, ID) if team.is_managed else None
    restores = Restores(5, {0: 100}, restored_at)
    return plan(team, [member], rows, restores, Means(bytes(32), owner, **means), request)


def problems(result):
    return [each.kind.name for each in result.problems]


def assert_registered_with_budget(result):
    (member,), (step,) = result.members, result.steps
    zone, key = key_records.zone_of(bytes(32), "UTC"), member.spend_key
    assert budgets.limit_record(key, "total", ID, 50, zone) in step.records
    assert key_records.delegate(bytes.fromhex(key), PARENT.public_key) in step.records


def test_a_lost_key_is_registered_again_but_an_evicted_key_is_not():
    assert_registered_with_budget(planned(ann(LOST), ledger()))
    assert planned(ann(KEPT), ledger()).steps == []


def test_a_lost_key_that_was_retiring_is_replaced():
    result = planned(ann(LOST, is_retiring=True), ledger())
    assert result.members[0].spend_key != public(SPENDER)
    assert_registered_with_budget(result)


def test_an_unmanaged_member_leaves_and_returns_under_its_anchor():
    """The example of ADR 0033."""
    means = Means(bytes(32), Signer(OWNER, ID))
    anchor = means.new_key("anchor ann")
    ending = planned(ann(removed_at=1, is_retiring=True), ledger(SPENDER), UNMANAGED)
    assert [x.records for x in ending.steps] == [[key_records.rotate_key(anchor, bytes(32), ID)]]

    (member,), rows = ending.members, ledger(anchor, revoked=[SPENDER])
    assert planned(member, rows, UNMANAGED).steps == []

    needed = plan(UNMANAGED, [member], rows, Restores(), means, Request(joining={"ann"}))
    (member,), (step,) = needed.members, needed.steps
    assert key_records.delegate(bytes.fromhex(member.spend_key), anchor.public_key) in step.records
    assert member.first_key == public(SPENDER)

    member = replace(member, removed_at=0).with_wanted(member.wanted.confirmed(LOST))
    lost = planned(member, rows, UNMANAGED)
    assert (lost.steps, problems(lost)) == ([], ["PAYER_LOST"])


def test_a_revoked_anchor_stops_a_lost_key_until_it_is_evicted():
    """A limit of ADR 0033. The member's budget and the team's limit still apply afterwards."""
    member, means = ann(LOST, anchor_key=public(OTHER)), Means(bytes(32), Signer(OWNER, ID))
    restores = Restores(5, {0: 100})
    stopped = plan(UNMANAGED, [member], ledger(revoked=[OTHER]), restores, means, NO_REQUEST)
    assert (stopped.steps, problems(stopped)) == ([], ["PAYER_LOST"])
    assert_registered_with_budget(plan(UNMANAGED, [member], ledger(), restores, means, NO_REQUEST))


def test_a_budget_for_an_evicted_key_is_refused():
    result = planned(ann(), ledger(), request=Request(budgets={"ann": {"total": 5}}))
    assert (result.steps, problems(result)) == ([], ["NO_KEY"])


@pytest.mark.parametrize(
    "reason", [{"restored_at": 7}, {"refused": {TEAM}}, {"reuses_keys": False}]
)
def test_a_lost_key_stays_stopped(reason):
    result = planned(ann(LOST), ledger(), **reason)
    assert (result.steps, problems(result)) == ([], ["STOPPED"])


def test_a_member_returns_with_its_budget_if_the_ledger_refuses_its_stored_key():
    request = Request(joining={"ann"})
    result = planned(ann(removed_at=1), ledger(), request=request, reuses_keys=False)
    assert result.members[0].spend_key != public(SPENDER)
    assert_registered_with_budget(result)


def test_a_refused_rotation_keeps_the_key_that_pays():
    member = ann(is_retiring=True).with_next_key(OTHER)
    result = planned(member, ledger(SPENDER), refused={"ann"})
    assert (result.steps, problems(result)) == ([], ["NOT_RETIRED"])
    assert result.members[0].seeds == (SPENDER.seed,)


def test_a_member_under_a_revoked_anchor_restarts_with_its_budget():
    rows = ledger(SPENDER, revoked=[OTHER], chain=[SPENDER, OTHER, PARENT])
    result = planned(ann(first_key=public(OTHER)), rows)
    assert problems(result) == ["RESTARTED"]
    assert key_records.revoke_key(SPENDER.public_key, ID) in result.steps[0].records
    assert_registered_with_budget(result)


def test_no_step_that_could_be_refused_follows_the_registration_of_a_random_key():
    key = SigningKey(b"b" * 32)
    rotating = replace(ann().with_spend_key(key), id="bob", is_retiring=True)
    rows = ledger(SPENDER, key, revoked=[OTHER], chain=[SPENDER, OTHER, PARENT])
    members, means = [ann(first_key=public(OTHER)), rotating], Means(bytes(32), Signer(OWNER, ID))
    result = plan(MANAGED, members, rows, Restores(), means, NO_REQUEST)
    assert [step.subject for step in result.steps] == ["bob", TEAM]


def test_a_revoked_key_removes_its_member_only_in_a_restored_database():
    result = planned(ann(), ledger(revoked=[SPENDER]), restored_at=7)
    assert (result.ended, problems(result)) == (["ann"], ["REVOKED"])
    assert planned(ann(), ledger(revoked=[SPENDER])).ended == []


def test_a_managed_member_under_another_key_moves_under_the_teams_limit():
    (step,) = planned(ann(), ledger(SPENDER, OTHER, chain=[SPENDER, OTHER])).steps
    assert step.records == [key_records.delegate(SPENDER.public_key, PARENT.public_key)]


@pytest.mark.parametrize(
    ("team", "expected"),
    [
        (UNMANAGED.with_wanted(Wanted(owner_key=public(OWNER))), []),
        (UNMANAGED.with_wanted(Wanted(owner_key=public(OTHER))), ["TAKEOVER_LOST"]),
        (replace(UNMANAGED, team_key=public(OTHER)).with_wanted(wanted(LOST)), ["TEAM_KEY_LOST"]),
    ],
)
def test_a_teams_lost_key_is_listed(team, expected):
    assert problems(planned(ann(), ledger(SPENDER), team)) == expected


@pytest.mark.parametrize(("cursor", "expected"), [(LOST, ["PAYER_LOST"]), (KEPT, [])])
def test_a_missing_mandate_is_listed_only_if_it_is_lost(cursor, expected):
    member, rows = ann(cursor, seed=b"", mandate="ab"), replace(ledger(), without_mandate={"ann"})
    assert problems(planned(member, rows, UNMANAGED)) == expected


@pytest.mark.parametrize(("cursor", "expected"), [(PENDING, ["UNSIGNED"]), (KEPT, [])])
def test_a_removed_members_change_that_no_key_can_read_is_listed(cursor, expected):
    result = planned(ann(cursor, removed_at=1), replace(ledger(), keys={}), UNMANAGED)
    assert problems(result) == expected


@pytest.mark.parametrize(("last_kept", "expected"), [({0: 100}, []), ({}, ["UNSIGNED"])])
def test_a_removed_members_pending_change_waits_for_its_return_after_a_restore(last_kept, expected):
    member, rows = ann(PENDING, removed_at=1), ledger(revoked=[SPENDER])
    restores = Restores(5, last_kept, 0)
    result = plan(UNMANAGED, [member], rows, restores, Means(bytes(32), None), NO_REQUEST)
    assert problems(result) == expected
    last = result.members[0].wanted.periods["total"][-1]
    is_waiting = last.amount == 50 and not restores.has_kept(last.cursor or KEPT)
    assert is_waiting == (not expected)


@pytest.mark.parametrize("can_read_keys", [False, True])
@pytest.mark.parametrize(("amount", "replaces", "waits"), [(50, None, True), (None, 50, False)])
def test_only_a_reduction_waits_for_a_removed_members_return(
    can_read_keys, amount, replaces, waits
):
    pending = Wanted({"total": (Change(amount, replaces, "", 0, PENDING),)}, KEPT, restored_at=0)
    rows = ledger(revoked=[SPENDER]) if can_read_keys else replace(ledger(), keys={})
    if replaces:
        limit = SimpleNamespace(amount=replaces, zone=ID)
        rows = replace(rows, limits={public(SPENDER): {"total": limit}})
    (member,) = planned(ann(removed_at=1).with_wanted(pending), rows, UNMANAGED).members
    assert (member.wanted.periods["total"][-1].cursor == Cursor.at(LATEST)) == waits


@pytest.mark.parametrize(
    ("team", "chain", "limit", "is_moved"),
    [
        (MANAGED, [SPENDER], {}, True),
        (UNMANAGED, [SPENDER], {}, False),
        (UNMANAGED, [SPENDER], {"total": 9}, True),
        (UNMANAGED, [SPENDER, OTHER], {"total": 9}, False),
    ],
)
def test_a_key_moves_under_the_team_unless_its_owner_chose_otherwise(team, chain, limit, is_moved):
    rows, means = ledger(*chain, chain=chain), Means(bytes(32), Signer(OWNER, ID))
    result = plan(team, [ann()], rows, Restores(5, {0: 100}), means, Request(limit=limit))
    move = key_records.delegate(SPENDER.public_key, PARENT.public_key)
    assert any(move in step.records for step in result.steps) == is_moved


def test_a_member_whose_key_and_budget_are_lost_does_not_return_without_a_budget():
    result = planned(ann(LOST), ledger(), request=Request(joining={"ann"}), restored_at=7)
    assert (result.steps, problems(result)) == ([], ["STOPPED"])


def test_a_retired_key_that_a_restore_has_revived_ends_again():
    removed = ann(removed_at=2).with_wanted(replace(wanted(LOST), is_retired=True))
    (step,) = planned(removed, ledger(SPENDER, chain=[SPENDER]), UNMANAGED).steps
    assert step.signer.public_key == SPENDER.public_key


@pytest.mark.parametrize(
    ("reasons", "ended"),
    [
        (["removal"], ["ann"]),
        (["new seed"], []),
        (["removal", "new seed"], ["ann"]),
        (["new seed", "removal"], ["ann"]),
        (["new seed", "new seed"], []),
    ],
)
def test_a_restored_row_learns_of_a_removal_among_its_lost_rotations(reasons, ended):
    keys = [SPENDER]
    for reason in reasons:
        keys.append(successor(Signer(OWNER, ID), keys[-1].seed, is_removal=reason == "removal"))
    result = planned(ann(), ledger(keys[-1], revoked=keys[:-1]))
    assert (result.ended, result.members[0].spend_key) == (ended, public(keys[-1]))
