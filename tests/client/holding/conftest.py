"""A provider's client and rate card."""

from functools import partial

import pytest
from tests.client.resources.sellers import CardSeller, small_card

import tallystick as ts
from tallystick.holding._state import hold_state


@pytest.fixture
async def provider(market):
    """A client that has only the payee's key, and shares envelopes."""
    async with ts.AsyncClient(
        market.cluster.endpoints,
        market.cluster.genesis,
        tls=None,
        signer=market.payee,
        surroundings=market.surroundings,
        batch_captures=True,
        batch_holds=True,
    ) as client:
        await client.holds.check_capacity()
        yield client


@pytest.fixture
async def card(market):
    """For m-small, it charges 2 per input token and 8 per output token."""
    return await market.client.cards.read(await small_card(await CardSeller.open(market)))


@pytest.fixture
def place(market, card):
    async def make(amount=100, **options):
        options = {"terms": card.terms("m-small")} | options
        accounts = market.payer_account, market.payee_account
        return (await market.client.holds.reserve(*accounts, amount, **options)).id

    return make


@pytest.fixture
def accept(market, provider, card):
    offer = {
        "payer_account": market.payer_account,
        "payee_account": market.payee_account,
        "terms": card.terms("m-small"),
        "min_amount": 100,
        "duration_s": 30,
    }
    return lambda hold, client=provider, **options: client.holds.accept(hold, **offer | options)


@pytest.fixture
async def wait(market, provider):
    """Lets time pass, and runs the payer's and the provider's renewals when they are due."""

    async def advance(seconds):
        for _ in range(seconds):
            market.cluster.clock.advance_s(1.001)
            for connection in (market.client._connection, provider._connection):
                renewer = hold_state(connection).renewer
                renewer._sweep(renewer._now_s())
                await connection.background_tasks.close(20)

    for client in (market.client, provider):
        hold_state(client._connection).renewer._now_s = lambda: market.cluster.clock() / 1e9
    return advance


@pytest.fixture
def reserve(market, provider, card):
    accounts = market.payer_account, market.payee_account
    keys = {"signer": market.payer, "payee": market.payee}
    return partial(provider.holds.reserve, *accounts, 1_000, terms=card.terms("m-small"), **keys)


@pytest.fixture
def money(market):
    """Returns what the payer has paid, and what it has on hold."""

    def read():
        row = market.cluster.ledger.state.accounts[market.payer_account]
        return 1_000_000 + row.debits_posted - row.credits_posted, row.debits_pending

    return read
