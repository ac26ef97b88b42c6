"""A team under load on two replicas with PostgreSQL, with kills, rotations and a month's end."""

import asyncio
import random
import time
from collections import Counter
from contextlib import AsyncExitStack, suppress
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import aiohttp
import pytest
from tests.apps.gateway import fake_model, postgresql
from tests.apps.gateway.conftest import HELLO
from tests.apps.gateway.processes import MONEY, SHOP, ledger, sell, whose
from tests.apps.gateway.replica_processes import SECRET, replica, until, until_settled
from tests.earlier_clock import earlier_clock

from tallystick import AsyncClient, Capture, Reserve, Signer
from tallystick.texts import zone_tables
from tallystick_gateway import ApiKeys, Settings
from tallystick_gateway.customers.managed import CustomerDetails, Customers
from tallystick_gateway.customers.rules import NewMember
from tallystick_gateway.store.database import URL_VARIABLE
from tallystick_gateway.store.encryption import SECRET_VARIABLE

pytestmark = [pytest.mark.cluster, pytest.mark.extended]
ZONE = "Asia/Shanghai"
# The small budgets bind first, and the team's limit stops the others.
BUDGETS = {f"m{x}": 200_000 if x < 10 else 2_000_000 for x in range(20)}
LIMIT = 4_000_000


class Load:
    def __init__(self, service, team, secrets, replicas) -> None:
        self.service, self.team, self.secrets, self.replicas = service, team, secrets, replicas
        self.outcomes, self.rng, self.is_over = Counter(), random.Random(1), False
        self.renewing = asyncio.Lock()

    async def call_forever(self, session, member: str) -> None:
        body = {"model": "m", "messages": HELLO, "max_tokens": 10, "stream": True}
        while not self.is_over:
            url, outcome = f"{self.rng.choice(self.replicas).url}/chat/completions", "broken"
            with suppress(aiohttp.ClientError):
                async with session.post(
                    url, json=body, headers={"x-api-key": self.secrets[member]}
                ) as got:
                    text = await got.text()
                outcome = got.status
                if outcome == 402:
                    outcome = "team" if "the team's monthly" in text else "key"
            self.outcomes[outcome] += 1
            await asyncio.sleep(0 if outcome == 200 else self.rng.uniform(0.5, 1.5))

    async def renew_keys(self) -> None:
        service, team = self.service, self.team
        while not self.is_over:
            async with self.renewing:
                member, kind = self.rng.choice([*BUDGETS]), self.outcomes["renewals"] % 3
                if kind == 0:
                    key = await service.key_of(team, member)
                    self.secrets[member] = await asyncio.to_thread(service.rotate_key, key)
                else:
                    name = (await service.key_of(team, member)).name
                    await (service.remove(team, member) if kind == 1 else service.revoke(name))
                    new = NewMember(member, {"monthly": BUDGETS[member]})
                    self.secrets[member] = (await service.add(team, [new]))[0][1]
            self.outcomes["renewals"] += 1
            await asyncio.sleep(0.3)

    async def exhaust_the_month(self, victim: int) -> None:
        served = self.outcomes[200]
        await until(lambda: self.outcomes[200] > served + 30)
        await self.replicas[victim].kill_workers(0)
        refused = self.outcomes["team"]
        await until(lambda: self.outcomes["team"] > refused + 20)


async def charges(service, team, boundary_ns: int) -> Counter:
    """Returns what the ledger's history charged, by the month of the hold and by member."""
    members = {bytes.fromhex(x.tag): x.member for x in await service.all_keys(team)}
    holds, charged, found, owner = {}, {}, Counter(), await service.owner(team)
    async for each in service.client.history(
        team.id, oldest_first=True, with_conts=True, signer=owner
    ):
        if each.ok and isinstance(each.record, Reserve):
            holds[each.made] = each.timestamp_ns >= boundary_ns, members[each.record.terms.end_user]
        elif each.ok and isinstance(each.record, Capture):
            charged[each.record.hold] = each.record.amount  # a total, which a recovery repeats
    for hold, amount in charged.items():
        found[holds[hold]] += amount
    return found


@pytest.mark.parametrize("callers", [30, 200])
async def test_no_key_or_team_overspends(tmp_path, monkeypatch, callers):
    month = datetime.now(ZoneInfo(ZONE)).replace(day=1, hour=0, minute=0, second=0, microsecond=0)
    boundary_ns, home = int(month.timestamp()) * 10**9, tmp_path / "ledger"
    async with AsyncExitStack() as stack:
        monkeypatch.setenv(
            URL_VARIABLE, stack.enter_context(postgresql.running()).create_database()
        )
        monkeypatch.setenv(SECRET_VARIABLE, SECRET)
        behind_ns = stack.enter_context(earlier_clock(int(time.time() - month.timestamp()) + 400))
        await asyncio.to_thread(stack.enter_context, ledger(home, 1))
        model = await stack.enter_async_context(fake_model.running())
        model.pause_s = 0.02
        await asyncio.to_thread(sell, home, model.url)
        settings = Settings.load(home / "gateway")
        operator, client = [
            await stack.enter_async_context(AsyncClient.from_profile(home, key=key))
            for key in (None, settings.file(settings.key))
        ]
        span = (month.astimezone(UTC) + timedelta(days=x) for x in (-99, 99))
        await operator.zones.publish(ZONE, 1, zone_tables.make(ZONE, *span))
        service = Customers(client, ApiKeys(settings.directory), settings)
        details = CustomerDetails("team", limit={"monthly": LIMIT}, zone=ZONE)
        team, _ = await service.create(details, operator.signer)
        await client.units.issue("USD", team.id, MONEY, signer=Signer(SHOP, whose(home, "shop")))
        keys = await service.add(team, [NewMember(x, {"monthly": y}) for x, y in BUDGETS.items()])
        replicas = [
            await stack.enter_async_context(replica(home / x)) for x in ("gateway", "second")
        ]
        load = Load(service, team, dict(zip(BUDGETS, dict(keys).values(), strict=True)), replicas)
        connector = aiohttp.TCPConnector(limit=0)
        session = await stack.enter_async_context(aiohttp.ClientSession(connector=connector))
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(load.renew_keys())
            for number in range(callers):
                tasks.create_task(load.call_forever(session, f"m{number % 20}"))
            await load.exhaust_the_month(0)
            async with load.renewing:  # the step would expire a renewal's envelope
                behind_ns[0] -= boundary_ns - 10**9 - time.time_ns()  # a second before midnight
            await load.exhaust_the_month(1)
            load.is_over = True
        await until_settled(client, team.id, await service.owner(team))
        found, account = await charges(service, team, boundary_ns), await service.account(team)
        state = await service.state(team)
    months = [sum(y for (x, _), y in found.items() if x == is_new) for is_new in (False, True)]
    print(dict(load.outcomes), months, max(y / BUDGETS[x] for (_, x), y in found.items()))
    assert load.outcomes["key"]
    assert all(amount <= BUDGETS[member] for (_, member), amount in found.items())
    assert all(0.8 * LIMIT < each <= LIMIT for each in months)
    assert sum(months) == account.debits_posted
    budgets = {each.member.identity: each.budget for each in state.members}
    used = {member: budgets[member]["monthly"].used_at(boundary_ns) for member in BUDGETS}
    assert used == {member: found[True, member] for member in BUDGETS}
    assert sum(used.values()) == state.limit["monthly"].used == months[1]
