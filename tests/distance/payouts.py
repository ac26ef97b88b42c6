"""A payout on real nodes, while another principal pays and a gateway serves calls."""

import asyncio
import time
from dataclasses import dataclass, field

import httpx
from tests.apps.gateway import fake_model
from tests.apps.gateway.conftest import HELLO
from tests.apps.gateway.processes import ACME, add_parties, gateway, sell, whose

from tallystick import AsyncClient, Signer, SigningKey
from tallystick_admin.node_status import all_statuses


@dataclass
class Observed:
    """What happened during a payout."""

    elections: int = 0
    payout_s: float = 0.0
    slowest_payment_s: float = 0.0
    statuses: list[int] = field(default_factory=list)  # of the gateway's calls


def term(layout) -> int:
    return max(each.term for each in all_statuses(layout.ca_pem, layout.endpoints))


async def pay_out(layout, slow_down, rows: int, **options) -> Observed:
    """Sets up a new ledger, calls `slow_down`, and pays `rows` transfers, which must all arrive."""
    home, seen = layout.directory, Observed()
    await asyncio.to_thread(add_parties, home)
    async with (
        fake_model.running() as model,
        AsyncClient.from_profile(home) as bulk,
        AsyncClient.from_profile(home, key=Signer(ACME, whose(home, "acme"))) as acme,
        httpx.AsyncClient(trust_env=False, timeout=120) as http,
    ):
        http.headers["x-api-key"] = await asyncio.to_thread(sell, home, model.url)
        key = SigningKey(b"p" * 32)
        owner = Signer(key, (await bulk.principals.register(key)).id)
        payer, payee = [(await bulk.accounts.open("USD", signer=owner)).id for _ in range(2)]
        await acme.payments.transfer("acme.usd", payer, rows)
        columns = payer * rows, payee * rows, [1] * rows

        async def pay_rows():
            began_s = time.monotonic()
            await bulk.payments.transfer_many(*columns, signer=owner, **options)
            seen.payout_s = time.monotonic() - began_s

        async def pay_meanwhile():
            while not payout.done():
                began_s = time.monotonic()
                await acme.payments.transfer("acme.usd", payer, 1)
                seen.slowest_payment_s = max(seen.slowest_payment_s, time.monotonic() - began_s)

        async def call_meanwhile():
            while not payout.done():
                body = {"model": "m", "messages": HELLO}
                response = await http.post(f"{url}/chat/completions", json=body)
                seen.statuses.append(response.status_code)

        with gateway(home) as (_, url):
            slow_down()
            first_term = term(layout)
            payout = asyncio.create_task(pay_rows())
            await asyncio.gather(payout, pay_meanwhile(), call_meanwhile())
        assert await bulk.accounts.balance(payee, signer=owner) == rows
    seen.elections = term(layout) - first_term
    return seen
