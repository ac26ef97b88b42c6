"""Limits, sub-keys and zones through the SDK, against nodes that run the specification."""

import re
from datetime import UTC, datetime

import pytest
from tests.client.conftest import Market
from tests.client.fake_node import OPERATOR

from tallystick import LimitOf, Signer, SigningKey, errors
from tallystick.texts import zone_tables
from tallystick_ledger.ids import NS_PER_S, TimestampNs, operator_principal
from tallystick_ledger.records import LimitTarget, LimitWindow, Scope

AGENT, TOOL = SigningKey(b"\x61" * 32), SigningKey(b"\x62" * 32)


async def _agents(market: Market) -> tuple[Signer, Signer]:
    """Adds an agent's key, and a sub-key for its tool."""
    signers = []
    for key in (AGENT, TOOL):
        await market.client.keys.add(key, Scope.SPEND)
        signers.append(Signer(key, market.payer.principal))
    await market.client.keys.delegate(TOOL.public_key, AGENT.public_key)
    return signers[0], signers[1]


async def test_limit_exceeded_error_identifies_the_limit(market: Market) -> None:
    client, unit = market.client, market.unit
    _, tool = await _agents(market)
    await client.limits.set(LimitOf.key(AGENT.public_key), unit, 100)
    accounts = (market.payer_account, market.payee_account)
    await client.payments.transfer(*accounts, 60, signer=tool)
    with pytest.raises(errors.LimitExceeded) as caught:
        await client.payments.transfer(*accounts, 41, signer=tool)
    error = caught.value
    assert (error.scope, error.window, error.above) == (LimitTarget.KEY, LimitWindow.DAY, 1)
    (row,) = await client.limits()
    assert (row.amount, row.used) == (100, 60)
    assert error.resets_at_ns is not None
    assert 0 <= error.resets_at_ns - row.ends_at_ns < NS_PER_S
    assert error.resets_in_s > 0
    assert error.message.startswith("The daily limit of a parent key would be exceeded.")
    assert re.search(r"It resets at 20\d\d-\d\d-\d\d 00:00 UTC\.$", error.message)
    await client.limits.end(LimitOf.key(AGENT.public_key), unit)
    assert await client.limits() == []
    await client.payments.transfer(*accounts, 41, signer=tool)


async def test_limits_apply_to_accounts_principals_and_payees(market: Market) -> None:
    client, unit = market.client, market.unit
    total = LimitWindow.TOTAL
    await client.limits.set(LimitOf.account(market.payer_account), unit, 70, total)
    await client.limits.set(LimitOf.principal(market.payer.principal), unit, 80, total)
    pair = LimitOf.payee(market.payer_account, market.payee_account)
    await client.limits.set(pair, unit, 50, LimitWindow.HELD)
    with pytest.raises(errors.LimitExceeded) as caught:
        await client.holds.reserve(market.payer_account, market.payee_account, 51)
    assert (caught.value.scope, caught.value.resets_at_ns) == (LimitTarget.PAYEE, None)
    assert "Close open holds" in str(caught.value)
    hold = await client.holds.reserve(market.payer_account, market.payee_account, 50)
    await hold.release(signer=market.payee)
    with pytest.raises(errors.LimitExceeded) as caught:
        await client.payments.transfer(market.payer_account, market.payee_account, 71)
    assert caught.value.scope is LimitTarget.ACCOUNT
    assert "reset" not in str(caught.value)
    assert len(await client.limits(market.payer.principal)) == 3
    assert await client.limits(market.payer.principal, signer=market.payee) == []


async def test_spend_key_cannot_widen_limits(market: Market) -> None:
    client, unit = market.client, market.unit
    agent, _ = await _agents(market)
    of = LimitOf.key(TOOL.public_key)
    await client.limits.set(of, unit, 50, signer=agent)
    await client.limits.set(of, unit, 40, signer=agent)
    with pytest.raises(errors.LimitWidened):
        await client.limits.set(of, unit, 41, signer=agent)
    with pytest.raises(errors.LimitWidened):
        await client.limits.end(of, unit, signer=agent)
    with pytest.raises(errors.DelegationInvalid):
        await client.keys.delegate(AGENT.public_key, TOOL.public_key)


async def test_kill_revokes_a_key_and_its_descendants(market: Market) -> None:
    client = market.client
    agent, tool = await _agents(market)
    await client.keys.kill(AGENT.public_key)
    for signer in (agent, tool):
        with pytest.raises(errors.KeyRefused) as caught:
            await client.payments.transfer(
                market.payer_account, market.payee_account, 1, signer=signer
            )
        assert caught.value.code == "KEY_REVOKED"
    with pytest.raises(errors.KeyRefused):
        await client.keys.kill(AGENT.public_key)


async def test_zones_are_published_read_and_used(market: Market) -> None:
    client, unit = market.client, market.unit
    operator = Signer(OPERATOR, operator_principal(client.ledger_id, 0))
    since, until = datetime(2026, 1, 1, tzinfo=UTC), datetime(2029, 1, 1, tzinfo=UTC)
    table = zone_tables.make("Asia/Shanghai", since, until)
    assert table.spans() == ((table.from_ns, table.horizon_ns, 28_800),)
    of = LimitOf.account(market.payer_account)
    with pytest.raises(errors.ZoneRefused):
        await client.limits.set(of, unit, 9, zone="Asia/Shanghai")
    with pytest.raises(errors.ZoneRefused):
        await client.zones.publish("Asia/Shanghai", 2, table, signer=operator)
    await client.zones.publish("Asia/Shanghai", 1, table, signer=operator)
    row, none = await client.zones(["Asia/Shanghai", "Europe/Berlin"])
    assert none is None
    assert row is not None
    assert (row.version, row.table) == (1, table)
    await client.limits.set(of, unit, 9, LimitWindow.MONTH, zone="Asia/Shanghai")
    (limit,) = await client.limits()
    assert (limit.ends_at_ns // NS_PER_S + 28_800) % 86_400 == 0


def test_zone_tables_match_tz_database_transitions() -> None:
    since, until = datetime(2026, 1, 1, tzinfo=UTC), datetime(2027, 1, 1, tzinfo=UTC)
    table = zone_tables.make("Europe/Berlin", since, until)
    spring, autumn = (
        TimestampNs(int(datetime(2026, *day, 1, tzinfo=UTC).timestamp()) * NS_PER_S)
        for day in ((3, 29), (10, 25))
    )
    assert table.first_offset_s == 3_600
    assert table.transitions == ((spring, 7_200), (autumn, 3_600))
    west = zone_tables.make("America/St_Johns", since, until)
    assert west.first_offset_s == -12_600


@pytest.mark.parametrize(
    ("name", "since", "until"),
    [
        ("Nowhere/At_All", datetime(2026, 1, 1, tzinfo=UTC), datetime(2027, 1, 1, tzinfo=UTC)),
        ("Europe/Berlin", datetime(2027, 1, 1, tzinfo=UTC), datetime(2026, 1, 1, tzinfo=UTC)),
        ("Europe/Berlin", datetime(2026, 1, 1), datetime(2027, 1, 1, tzinfo=UTC)),  # noqa: DTZ001
        ("Europe/Berlin", datetime(2026, 1, 1, tzinfo=UTC), datetime(2099, 1, 1, tzinfo=UTC)),
    ],
)
def test_invalid_zone_table_arguments_are_rejected(
    name: str, since: datetime, until: datetime
) -> None:
    with pytest.raises(errors.InvalidArgument):
        zone_tables.make(name, since, until)
