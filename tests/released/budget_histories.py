"""Runs under release 0.6.0, and gives a gateway's members their histories.

    python budget_histories.py DIRECTORY before|after

`after` makes the changes that follow the ledger's backup.
"""

import asyncio
import sys
from pathlib import Path

from tallystick import AsyncClient
from tallystick_gateway import ApiKeys, Settings
from tallystick_gateway.customers.managed import CustomerDetails, Customers
from tallystick_gateway.customers.rules import Actor, NewMember
from tallystick_gateway.store import audit_log


async def before(service: Customers) -> None:
    team, _ = await service.create(CustomerDetails("acme", limit={"total": 900}))
    names = "lowered", "raised", "replaced", "removed", "unchanged"
    lead = Actor(service.keys.get("acme"), is_lead=True)
    with audit_log.acting_as("customer:acme"):
        await service.add(team, [NewMember(name, {"total": 50}, name) for name in names], lead)
    await service.remove(team, "removed")


async def after(service: Customers) -> None:
    team = await service.customer("acme")
    await service.set_limit(team, {"total": 800})
    for name, amount in (("lowered", 2), ("raised", 60), ("raised", 70)):
        await service.set_budget(team, name, {"total": amount})
    await service.revoke("replaced")
    await service.add(team, [NewMember("", name="replaced"), NewMember("", {"total": 5}, "late")])
    await service.create(CustomerDetails("new", limit={"total": 8}))


async def main(directory: Path, part: str) -> None:
    settings = Settings.load(directory)
    async with AsyncClient.from_profile(settings.profile, key=directory / "meter.key") as client:
        await {"before": before, "after": after}[part](
            Customers(client, ApiKeys(directory), settings)
        )


if __name__ == "__main__":
    asyncio.run(main(Path(sys.argv[1]), sys.argv[2]))
