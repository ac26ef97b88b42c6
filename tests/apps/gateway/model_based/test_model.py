"""Compares the gateway with the reference model by real calls, after each operation."""

from decimal import Decimal

import pytest
from tests.apps.gateway.model_based import operations
from tests.apps.gateway.model_based.customers import KINDS, add_customer
from tests.apps.gateway.model_based.interfaces import open_shop
from tests.apps.gateway.model_based.operations import OPERATIONS, apply_to_some_key
from tests.apps.gateway.model_based.reference import PRICE_CEILING, SOON
from tests.apps.gateway.model_based.sequence import Sequence

pytestmark = [pytest.mark.cluster, pytest.mark.extended]


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    with open_shop(tmp_path_factory.mktemp("model") / "ledger") as opened:
        yield opened


@pytest.fixture
def run(shop, request):
    """The test's name is the seed. A failure's report ends with the steps that led to it."""
    shop.log.clear()
    yield Sequence(shop, request.node.name)
    print("\n".join(shop.log))


def play(run: Sequence, kinds: str, steps: int) -> None:
    """Applies operations in random order. An operation without a subject waits for its turn."""
    for kind in kinds.split("+"):
        run.check(add_customer(run, kind, run.random.choice(KINDS[kind])))
    waiting = run.random.sample(OPERATIONS, len(OPERATIONS))
    for _ in range(steps):
        applied = next((each for each in waiting if apply_to_some_key(run, *each)), None)
        if applied is None:
            break
        waiting.remove(applied)
    run.check_all()
    for ending in (operations.take_over, operations.close):
        apply_to_some_key(run, ending, run.random.choice(("command", "api", "seller")))


def test_every_operation_through_every_interface(run):
    play(run, "managed+invited", len(OPERATIONS))


@pytest.mark.parametrize("kinds", ["unmanaged+mandate", "daily+own"])
def test_other_kinds_of_customer(run, kinds):
    play(run, kinds, 12)


@pytest.mark.parametrize("kinds", ["managed+daily", "unmanaged+mandate", "managed+own"])
def test_further_seeds(run, kinds):
    play(run, kinds, len(OPERATIONS))


def test_limit_covers_a_customer_that_was_added_with_a_daily_limit(run):
    key = add_customer(run, "daily", "command")
    operations.set_limit(run, key, "command", {"monthly": Decimal("2.50")})
    run.check_all()


def test_key_that_is_revoked_and_created_again_keeps_its_budget_and_models(run):
    key = operations.add_member(run, add_customer(run, "managed", "api"), "command")
    operations.restrict(run, key, "command", {"models": ["small"]})
    run.check_all()
    operations.revoke_and_create_again(run, key, "command")
    run.check_all()
    for via in ("api", "seller"):
        operations.remove_and_add_again(run, key, via)
        run.check_all()


@pytest.mark.parametrize("kind", ["unmanaged", "daily", "mandate"])
def test_first_key_of_an_unmanaged_customer_can_be_created_again(run, kind):
    key = add_customer(run, kind, "api")
    operations.restrict(run, key, "api", {"models": ["small"]})
    for _ in range(2):
        operations.revoke_and_create_again(run, key, "command")
        run.check_all()


@pytest.mark.parametrize("via", ["seller", "holder"])
def test_replacing_a_leaked_main_key_ends_only_the_secrets_that_it_saw(run, via):
    main = add_customer(run, "managed", "seller")
    operations.add_child(run, operations.add_member(run, main, "lead"), "python")
    added_again = operations.add_member(run, main, "lead")
    operations.remove_and_add_again(run, added_again, "seller")
    operations.add_child(run, added_again, "python")
    operations.replace_main_key(run, main, via)
    run.check_all()


def test_lead_cannot_lift_the_sellers_terms(run):
    key = operations.add_member(run, add_customer(run, "managed", "api"), "api")
    operations.restrict(run, key, "api", {"models": ["small"], "expires_at": SOON})
    operations.restrict_as_lead(run, key, "lead", {"models": [], "expires_at": 0})
    run.check_all()


def test_lead_cannot_manage_another_teams_member(run):
    add_customer(run, "managed", "api")
    key = operations.add_member(run, add_customer(run, "managed", "api"), "api")
    operations.manage_without_permission(run, key, "lead")
    run.check_all()


def test_children_and_copies_of_the_main_key_are_not_leads(run):
    main = add_customer(run, "managed", "api")
    operations.add_child(run, main, "holder")
    operations.add_copy(run, main, "api")
    run.check_all()


def test_price_ceiling_of_a_team_applies_to_its_old_and_new_keys(run):
    main = add_customer(run, "managed", "api")
    operations.add_copy(run, operations.add_member(run, main, "api"), "api")
    operations.restrict(run, main, "api", {"max_price": PRICE_CEILING})
    operations.add_member(run, main, "api")
    run.check_all()
