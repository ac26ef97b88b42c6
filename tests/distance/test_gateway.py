"""A gateway that is 300 ms from nodes that are 300 ms apart serves and refuses the right calls."""

import asyncio

import httpx
import pytest
from tests.apps.bridge.world import until
from tests.apps.gateway import fake_model
from tests.apps.gateway.conftest import HELLO
from tests.apps.gateway.processes import ACME, MONEY, add_parties, gateway, sell, whose
from tests.distance.ledgers import behind_proxy, move_apart

from tallystick import AsyncClient, Client, Signer, SigningKey
from tallystick_admin.genesis_parameters import GenesisParameters
from tallystick_cluster.commands.cluster import make_cluster
from tallystick_gateway import issue_api_key

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]

PAYING_CALLERS = 8
EMPTY_ACCOUNTS = 4
CALLS_EACH = 4


def open_shop(home, upstream):
    """Returns acme's API key, and the API keys of customers without money."""
    add_parties(home)
    paying, empty = sell(home, upstream), []
    with Client.from_profile(home) as client:
        for number in range(EMPTY_ACCOUNTS):
            key = SigningKey(bytes([number + 1]) * 32)
            owner = Signer(key, client.principals.register(key).id)
            account = client.accounts.open("USD", signer=owner).id
            name = f"empty{number}"
            empty.append(issue_api_key(client, home / "gateway", name, account, owner=owner))
    return paying, empty


async def statuses_of_calls(url, key):
    body, headers = {"model": "m", "messages": HELLO}, {"x-api-key": key}
    async with httpx.AsyncClient(headers=headers, trust_env=False, timeout=60) as http:
        calls = [await http.post(f"{url}/chat/completions", json=body) for _ in range(CALLS_EACH)]
        assert (await http.get(f"{url}/balance")).status_code == 200
    return {each.status_code for each in calls}


async def test_empty_accounts_fail_no_call_of_another_customer(tmp_path):
    with behind_proxy(make_cluster(tmp_path, 3, GenesisParameters())) as network:
        async with fake_model.running() as model:
            paying, empty = await asyncio.to_thread(open_shop, tmp_path, model.url)
            move_apart(network)
            with gateway(tmp_path) as (_, url):
                keys = [paying] * PAYING_CALLERS + empty
                statuses = await asyncio.gather(*(statuses_of_calls(url, key) for key in keys))
                assert statuses == [{200}] * PAYING_CALLERS + [{402}] * EMPTY_ACCOUNTS

                price = fake_model.PROMPT_TOKENS * 1_000 + model.tokens * 2_000
                acme = Signer(ACME, whose(tmp_path, "acme"))
                async with AsyncClient.from_profile(tmp_path, key=acme) as client:

                    async def is_charged_exactly():
                        spent = MONEY - await client.accounts.balance("acme.usd")
                        return spent == PAYING_CALLERS * CALLS_EACH * price

                    await until(is_charged_exactly)
