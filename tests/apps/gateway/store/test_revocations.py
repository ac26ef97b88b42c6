"""After a restore of the database, the audit log's export takes access away, and grants none."""

import json
from contextlib import contextmanager
from dataclasses import replace

import pytest
from tests.apps.gateway.store.sample_teams import (
    NOW_S,
    ended,
    id_of,
    keys,
    undone,
)

from tallystick_gateway import revocations
from tallystick_gateway.hub.acceptance import pause_provider
from tallystick_gateway.problems.errors import CodeExpired
from tallystick_gateway.store import audit_log, customers, key_changes, members, people, sign_ups
from tallystick_gateway.store.admin_tokens import AdminTokens
from tallystick_gateway.store.codes import RedemptionCodes
from tallystick_gateway.store.logins import Login, Logins, Role
from tallystick_gateway.store.payments import CANCELLED, Payments
from tallystick_gateway.store.providers import ProviderStore
from tallystick_gateway.top_up import refunds

__all__ = ["keys"]  # a fixture


@contextmanager
def lost_and_repeated(keys):
    with undone(keys):
        yield keys.database
        exported = [*audit_log.entries(keys.database)]
    revocations.repeat(keys, exported)
    assert revocations.repeat(keys, exported)[0] == []


def test_keys_end_again(keys):
    with lost_and_repeated(keys):
        keys.rotate("ann")
        keys.revoke("ben")
        keys.revoke("eve")
    assert ended(keys) == {"ann", "laptop", "ben", "eve"}
    assert [members.find(keys.database, id_of(x)).is_retiring for x in ("ben", "eve")] == [
        True,
        False,
    ]


def test_a_secret_from_after_the_restore_is_not_rotated_again(keys):
    with undone(keys):
        keys.rotate("ann")
        exported = [*audit_log.entries(keys.database)]
    secret = keys.rotate("ann")
    revocations.repeat(keys, exported)
    assert keys.payer(secret)


def test_tokens_logins_codes_invitations_and_payments_end_again(keys):
    database = keys.database
    tokens, logins, codes = AdminTokens(database), Logins(database), RedemptionCodes(database)
    tokens.create("shop", ["all"])
    staff = [Login(Role.SELLER, "", name, person_id=name) for name in ("li", "bo", "cy")]
    sessions, (code,) = [*map(logins.start, staff)], codes.create(5, 1, 0, "", "batch")
    invitation, _ = sign_ups.invite(database, "", 1)
    sign_ups.allow(database, ["codes"])
    Payments(database).record("bank", "1", bytes(16), 7, "")
    with database.change() as change:
        for name, time_s in (("ann", NOW_S), ("ben", NOW_S + 1)):
            people.save(change, people.Binding(id_of("acme"), name, id_of(name), "", time_s))
    with lost_and_repeated(keys):
        tokens.revoke("shop")
        logins.end_all(staff[0])
        logins.end_unless("bo", lambda _: False)
        codes.revoke("batch")
        sign_ups.revoke(database, invitation.id)
        sign_ups.allow(database, ["invitations"])
        Payments(database).swap(*Payments(database).get("bank", "1"), failure=CANCELLED)
        refunds.record(database, refunds.Report("pi_1", 5, True), adds_step=False)
        with database.change() as change:
            for name in ("ann", "ben"):
                key_changes.record(change, "key.unlinked", keys.get(name))
    assert [each.revoked_at for each in tokens.all().values()] == [NOW_S]
    assert [*map(logins.resume, sessions)] == [None, None, staff[2]]
    assert sign_ups.find(database, invitation.id).is_revoked
    assert sign_ups.allowed(database) == []
    assert Payments(database).get("bank", "1")[0].status == "cancelled"
    assert refunds.failure_of(database, "pi_1") == CANCELLED
    assert [each.person_id for each in people.bindings(database)] == ["ben"]
    with pytest.raises(CodeExpired):
        codes.look_up(code)


@pytest.mark.parametrize("name", ["acme", "ann", "copy"])
def test_the_last_terms_apply_only_where_they_are_narrower(keys, name):
    key = keys.set_terms(name, {"models": ["a", "b"], "rate_limit": 9, "regions": ["eu"]})
    key_changes.set_acts_for(keys.database, key, "user")
    with lost_and_repeated(keys) as database:
        keys.set_terms(name, {"models": ["b", "c"], "rate_limit": 1, "regions": [], "discount": 5})
        keys.set_terms(name, {"rate_limit": 4})
        with audit_log.acting_as("customer:lead"), database.change() as change:
            key_changes.record_terms(change, key, {"rate_limit": 6})
        key_changes.set_acts_for(database, keys.get(name), "")
    assert keys.get(name) == replace(key, models=("b",), rate_limit=4)


def test_budgets_are_requested_again_and_the_default_only_falls(keys):
    team = customers.get(keys.database, "acme")
    customers.update(keys.database, team, "", default_budget='{"daily": 5, "total": 9}')
    with lost_and_repeated(keys) as database:
        lost = '{"daily": 6, "monthly": 7, "total": 8}'
        customers.update(database, team, "changed", default_budget=lost)
        audit_log.notify(database, "key.budget_set", "ann", "", account=team.account, daily="2")
        audit_log.notify(database, "customer.limited", "acme", "", account=team.account, total="3")
    team, ann = customers.get(database, "acme"), members.find(database, id_of("ann"))
    assert json.loads(team.default_budget) == {"daily": 5, "monthly": 7, "total": 8}
    for wanted, period in ((ann.wanted, "daily"), (team.wanted, "total")):
        assert ([*wanted.logged], wanted.is_pending) == ([period], True)


@pytest.mark.parametrize("states", [["paused", ""], ["paused", "", "paused"], ["closed"]])
def test_a_customer_gets_its_last_state_again(keys, states):
    with lost_and_repeated(keys) as database:
        for state in states:
            key_changes.set_customer_state(database, customers.get(database, "rival"), state)
    assert [customers.get(database, x).state for x in ("acme", "rival")] == ["", states[-1]]


@pytest.mark.parametrize("pauses", [[True], [True, False]])
def test_a_provider_is_paused_again_unless_it_was_resumed(keys, pauses):
    with lost_and_repeated(keys) as database:
        for is_paused in pauses:
            pause_provider(database, "lab", is_paused=is_paused)
    assert ProviderStore(database).all()[1].terms.get("is_paused", False) == pauses[-1]


def test_a_provider_is_removed_again_with_its_sessions(keys):
    session = Logins(keys.database).start(Login(Role.PROVIDER, id_of("lab")))
    with lost_and_repeated(keys) as database:
        ProviderStore(database).remove("lab")
    assert ProviderStore(database).all()[1].is_removed
    assert Logins(database).resume(session) is None
