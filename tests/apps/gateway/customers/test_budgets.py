"""The limits that make a budget, and a budget that a customer sets by itself."""

from datetime import UTC, datetime
from types import SimpleNamespace

from tests.apps.gateway.store.samples import PAYER
from tests.client.conftest import market
from tests.client.fake_node import OPERATOR

from tallystick import KeyStatus, LimitTarget, LimitWindow, Scope, Signer, SigningKey
from tallystick.texts import zone_tables
from tallystick_gateway.billing.payer import UNLIMITED
from tallystick_gateway.customers import budgets
from tallystick_ledger.ids import operator_principal
from tallystick_ledger.spec import limits as limit_rules

__all__ = ["market"]  # a fixture
ZONE = "Asia/Shanghai"


def test_the_lowest_of_several_budgets_counts_zero_but_no_lifted_limit():
    given = [{"daily": 5, "monthly": None, "total": 3}, {"daily": 0, "total": None}]
    assert budgets.lowest(given) == {"daily": 0, "total": 3}


def test_a_budget_has_only_the_limits_on_keys_in_its_unit():
    rows = [
        SimpleNamespace(target=target, unit=unit, subject=b"\1", window=LimitWindow.DAY)
        for target, unit in (
            (LimitTarget.KEY, "a"),
            (LimitTarget.KEY, "b"),
            (LimitTarget.ACCOUNT, "a"),
        )
    ]
    assert budgets.by_key(rows, "a") == {"01": {"daily": rows[0]}}


def test_each_account_and_seller_has_its_own_team_key_until_that_is_revoked():
    def derive(*arguments):
        return budgets.team_key(PAYER.signer, *arguments).public_key.hex()

    first = derive(b"a", b"s", {})
    assert derive(b"a", b"s", {first: KeyStatus.ACTIVE}) == first
    for other in ((b"b", b"s", {}), (b"a", b"t", {}), (b"a", b"s", {first: KeyStatus.REVOKED})):
        assert derive(*other) != first


async def test_an_own_budget_keeps_its_zone_and_counts_lifted_periods_if_possible(
    market, monkeypatch
):
    client, key = market.client, SigningKey(b"k" * 32)
    table = zone_tables.make(ZONE, *(datetime(year, 1, 1, tzinfo=UTC) for year in (2026, 2029)))
    operator = Signer(OPERATOR, operator_principal(client.ledger_id, 0))
    await client.zones.publish(ZONE, 1, table, signer=operator)
    zones = "UTC", ZONE, "Mars", f"{ZONE}\0"
    assert [x for x in zones if await budgets.is_published(client, x)] == ["UTC", ZONE]
    await client.keys.add(key, Scope.SPEND)
    for most, budget, zone, expected in (
        (1, {"daily": 5, "total": None}, ZONE, {"daily": (5, ZONE)}),
        (1, {"total": None}, "", {"daily": (5, ZONE)}),
        (1, {"daily": None, "total": None}, "", {"daily": (UNLIMITED, ZONE)}),
        (2, {"monthly": None}, "", {"daily": (UNLIMITED, ZONE), "monthly": (UNLIMITED, "UTC")}),
        (2, {"daily": 0, "monthly": 7}, ZONE, {"daily": (0, ZONE), "monthly": (7, ZONE)}),
    ):
        monkeypatch.setattr(limit_rules, "MAX_LIMITS", most)
        await budgets.set_own_budget(client, key.public_key.hex(), market.unit, budget, zone)
        (rows,) = budgets.by_key(await client.limits(), market.unit).values()
        assert {
            x: (y.amount, await budgets.zone_name(client, y)) for x, y in rows.items()
        } == expected
