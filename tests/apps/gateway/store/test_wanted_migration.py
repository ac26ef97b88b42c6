"""What schema version 7 concludes from an audit log, without a database."""

import json
from types import SimpleNamespace

import pytest

from tallystick import Cursor
from tallystick_gateway.store.migrations import v7_wanted
from tallystick_gateway.store.wanted import LATEST, Wanted

CREATED = "key.created", "ann", {"tag": "a"}
BUDGET = "key.budget_set", "ann", {"monthly": "50"}
RESTORED = "database.restored", "", {}
HANDLED = "restore.handled", "5", {}
GAP = None


def migrated(*log, is_managed=True, state="", revoked_at=0, **values):
    member = {"id": "a", "account": "t", "identity": "ann", "joined_at": 1, "anchor_key": ""}
    tables = {
        "api_keys": [{"tag": "a", "member_id": "a", "name": "ann", "revoked_at": revoked_at}],
        "members": [member | values],
        "customers": [{"account": "t", "is_managed": is_managed, "state": state}],
        "audit_log": [entry(number, *x) for number, x in enumerate(log, 1) if x is not GAP],
    }

    def put(table, rows):
        tables[table] = [*rows]

    v7_wanted.migrate(SimpleNamespace(rows=tables.get, put=put, run=lambda _: None))
    return tables


def entry(number, action, subject, details):
    row = {"number": number, "actor": "", "action": action, "subject": subject}
    return row | {"details": json.dumps(details)}


def wanted(table, *log, **values):
    return Wanted.decode(migrated(*log, **values)[table][0]["wanted_json"])


@pytest.mark.parametrize(
    ("log", "values", "is_known"),
    [
        ([CREATED], {}, True),
        ([CREATED, RESTORED, BUDGET], {}, True),
        ([], {}, False),
        ([CREATED, BUDGET, RESTORED], {}, False),
        ([CREATED, BUDGET, GAP, HANDLED], {}, False),
        ([CREATED, BUDGET], {"is_managed": False}, False),
        ([CREATED, BUDGET], {"identity": ""}, False),
    ],
)
def test_a_budget_is_known_only_if_the_log_has_all_of_it(log, values, is_known):
    assert (wanted("members", *log, **values).restored_at == 0) == is_known


@pytest.mark.parametrize(("anchor", "is_retired"), [("ab", True), ("", False)])
def test_only_a_spend_key_that_was_certainly_ended_is_ended_again(anchor, is_retired):
    values = {"is_managed": False, "revoked_at": 9, "identity": "", "anchor_key": anchor}
    assert wanted("members", CREATED, **values).is_retired == is_retired


@pytest.mark.parametrize(
    ("log", "expected"),
    [
        ([RESTORED, HANDLED], {"customers": 5}),
        ([HANDLED, RESTORED], {"customers": 5, "database": -2}),
        ([("restore.handled", "5", {"repeat_from": "3"})], {"customers": 3}),
    ],
)
def test_an_unfinished_repair_is_still_due(log, expected):
    assert {x["subject"]: x["epoch"] for x in migrated(*log)["restore_checks"]} == expected


def test_a_replaced_account_keeps_its_limit_and_its_takeover():
    team = wanted(
        "customers",
        ("customer.limited", "", {"account": "lost", "total": "8"}),
        ("customer.account_replaced", "", {"account": "t", "lost_account": "lost", "sequence": 7}),
        ("customer.taken_over", "", {"account": "t", "owner_key": "cd"}),
    )
    assert (team.logged["total"].amounts, team.owner_key) == (["8"], "cd")
    assert Cursor(team.cursor).next_sequence == 8


def test_a_lost_custody_rotation_does_not_look_like_a_lost_account():
    created, rekeyed = ((f"customer.{x}", "", {"account": "t"}) for x in ("created", "rekeyed"))
    assert Cursor(wanted("customers", created).cursor).next_sequence == LATEST
    assert Cursor(wanted("customers", created, rekeyed).cursor).next_sequence == 1


def test_an_interrupted_closure_is_still_due():
    assert migrated(state="closing")["customers"][0]["is_unfinished"]
