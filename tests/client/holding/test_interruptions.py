"""Long calls through an outage of the ledger, in virtual time, with holds of 60 seconds.

The card charges 10 for input, 1 for cached input, and 8 for output.
"""

import asyncio
from contextlib import asynccontextmanager
from unittest.mock import patch

import pytest
from tests.client.fake_ledger import Clock
from tests.client.holding.replaced_sends import replaced_sends
from tests.client.memory_network import in_memory
from tests.client.resources.sellers import CardSeller

import tallystick as ts
from tallystick.prices import parse_usage
from tallystick_ledger.state_rows import HoldStatus

pytestmark = in_memory

ESTIMATE = {"source": ts.CaptureSource.GATEWAY_COUNTED}
FINAL, FINAL_COST = "input=10,cache_read=990,output=50", 1_490


@pytest.fixture(autouse=True)
def _ledger_follows_virtual_time(network, monkeypatch):
    monkeypatch.setattr(Clock, "__call__", lambda clock: clock.now_ns + int(network.now_s * 1e9))


@pytest.fixture
async def card(market):
    shop, prices = await CardSeller.open(market), {"input": 10, "cache_read": 1, "output": 8}
    lines = [shop.line("m-small", meter, price * 10**6) for meter, price in prices.items()]
    return await market.client.cards.read(await shop.publish(lines))


@pytest.fixture
def call(market, provider, card, accept):
    """Opens a hold that the payee renews, or that it accepts from a payer who may renew it."""

    @asynccontextmanager
    async def open_hold(kind):
        wanted, terms = (*market.accounts, 20_000), card.terms("m-small")
        if kind == "reserved":
            keys = {"signer": market.payer, "payee": market.payee}
            async with provider.holds.reserve(*wanted, terms=terms, **keys) as hold:
                yield hold
        elif kind == "accepted":
            async with (
                market.client.holds.reserve(*wanted, terms=terms) as placed,
                accept(placed.id) as hold,
            ):
                yield hold
        else:
            async with accept((await market.client.holds.reserve(*wanted, terms=terms)).id) as hold:
                yield hold

    return open_hold


@pytest.fixture
def outage(network):
    def set_nodes(is_up):
        for server in network._servers.values():
            server.is_up = is_up

    def schedule(start_s, length_s):
        loop = asyncio.get_running_loop()
        loop.call_later(start_s, set_nodes, False)
        loop.call_later(start_s + length_s, set_nodes, True)

    return schedule


async def stream(hold, seconds, **options):
    """Reports 1,000 tokens of input once a second, and returns the longest wait for a report."""
    now_s, longest_s = asyncio.get_running_loop().time, 0.0
    for second in range(seconds):
        started_s = now_s()
        await hold.observe_usage(f"input=1000,output={second // 2}", **options)
        longest_s = max(longest_s, now_s() - started_s)
        await asyncio.sleep(1)
    return longest_s


@pytest.mark.parametrize("kind", ["reserved", "accepted"])
@pytest.mark.parametrize(
    ("start_s", "length_s", "may_pause"),
    [
        (20, 25, False),
        (28, 25, False),
        (29.5, 25, True),  # the payer's renewal arrives in the last five seconds
        (29.5, 29, True),
        (30.5, 30, True),  # the payer has renewed, but the payee learns that after the old expiry
        (31, 25.5, True),
        (33, 30, False),
        (44, 30, False),
    ],
)
async def test_a_stream_outlasts_an_outage(call, outage, money, kind, start_s, length_s, may_pause):
    async with call(kind) as hold:
        outage(start_s, length_s)
        longest_wait_s = await stream(hold, 80, **ESTIMATE)
        is_prompt_captured = hold.captured >= 10_000
        await hold.observe_usage(FINAL)
    assert money() == (FINAL_COST, 0)
    assert may_pause or (longest_wait_s < 0.2 and not is_prompt_captured)


@pytest.mark.parametrize(("start_s", "length_s"), [(0, 1), (29.5, 24), (40, 18)])
async def test_a_stream_that_nobody_renews_is_cut_and_paid(call, outage, money, start_s, length_s):
    async with call("abandoned") as hold:
        outage(start_s, length_s)
        with pytest.raises(ts.HoldExhausted):
            await stream(hold, 80, **ESTIMATE)
    assert money() == (10_000 + 8 * 27, 0)  # the report of the 55th second


async def test_a_stream_waits_for_the_ledger_for_a_limited_time(network, call, outage):
    started_s = network.now_s
    async with call("accepted") as hold:
        outage(20, 100)
        with pytest.raises(ts.HoldExhausted):
            await stream(hold, 80)
        assert 90 <= network.now_s - started_s < 95
        hold._on_closed()  # instead of waiting for a capture that has come too late


async def test_an_accepted_hold_rereads_its_expiry_before_it_captures(call):
    async with call("accepted") as hold:
        await stream(hold, 33)
        assert (round(hold.left_s()), hold.captured) == (57, 0)
        await asyncio.sleep(13)
        assert hold.captured == 8 * 16


async def test_a_fast_stream_sends_one_extension_and_does_not_wait_for_it(provider, call, outage):
    async with call("reserved") as hold:
        outage(29, 10)
        with patch.object(provider.holds, "extend", wraps=provider.holds.extend) as extend:
            assert await stream(hold, 45) < 0.2
    assert extend.call_count == 1


async def test_a_failed_renewal_is_not_repeated_by_each_report(market, provider, card):
    terms, keys = card.terms("m-small"), {"signer": market.payer, "payee": market.payee}
    hold = await provider.holds.reserve(*market.accounts, 20_000, terms=terms, **keys)
    with patch.object(hold, "extend", side_effect=ts.ConnectionFailed("no node")) as extend:
        await stream(hold, 50)
    assert extend.call_count == 2  # with 30 and with 15 seconds left


@pytest.mark.parametrize(
    ("kind", "prompt", "captured"),
    [
        ("reserved", "input=1000", 8),
        ("reserved", "input=1000,cache_read=0", 8),
        ("reserved", "input=10,cache_read=990", 1_098),
        ("accepted", "input=1000", 8),
        ("abandoned", "input=1000", 10_008),
    ],
)
async def test_a_periodic_capture_waits_for_the_prompts_cache_count(
    call, money, kind, prompt, captured
):
    async with call(kind) as hold:
        await hold.observe_usage(f"{prompt},output=1")
        await asyncio.sleep(46)
        assert hold.captured == captured
        await hold.observe_usage(FINAL)
    assert money() == (FINAL_COST, 0)


async def postpone_a_prompt(hold):
    """Reports a prompt without a cache count, and waits for the periodic capture of 8."""
    await hold.observe_usage("input=1000,output=1")
    await asyncio.sleep(46)


@pytest.mark.parametrize("kind", ["reserved", "accepted"])
@pytest.mark.parametrize(
    ("last", "paid"),
    [
        ("input=1000,output=1", 10_008),
        ("input=1000,output=9", 10_008),
        (FINAL, FINAL_COST),
        ("input=0", 0),
    ],
)
async def test_a_release_pays_for_the_postponed_prompt(market, call, money, kind, last, paid):
    """The payer pays what it did under 0.10.0, whose periodic captures included the prompt."""
    async with call(kind) as hold:
        await postpone_a_prompt(hold)
        await hold.observe_usage(last)
        await hold.release()
        assert money()[0] == max(paid, 8)  # only the periodic capture can be an excess to refund
    assert money() == (paid, 0)
    assert market.cluster.ledger.state.holds[hold.id].status is HoldStatus.RELEASED


@pytest.mark.parametrize(
    ("prompts", "options", "paid"),
    [
        ([], {}, 0),
        ([1_000], ESTIMATE, 8),
        ([1_000, 500], {}, 10_008),
        ([500, 1_000], {}, 10_008),
    ],
)
async def test_a_release_pays_for_the_costliest_report_at_a_renewal(
    call, money, prompts, options, paid
):
    async with call("reserved") as hold:
        for prompt in prompts:
            await hold.observe_usage(f"input={prompt},output=1", **options)
            await asyncio.sleep(31)
        await hold.observe_usage("input=1500,output=1")
        await hold.release()
    assert money() == (paid, 0)


async def test_a_cancelled_release_is_not_overtaken_by_the_final_capture(call, money):
    async with call("reserved") as hold:
        await postpone_a_prompt(hold)
        await hold.observe_usage("input=1000,output=9")
        releasing = asyncio.create_task(hold.release())
        await asyncio.sleep(0)
        releasing.cancel()
    assert money() == (10_008, 0)


@pytest.mark.parametrize("error", [ts.ConnectionFailed("no node"), RuntimeError("unexpected")])
async def test_a_failed_capture_of_the_prompt_is_logged_and_the_rest_is_waived(
    call, money, caplog, error
):
    async with call("reserved") as hold:
        await postpone_a_prompt(hold)
        await hold.observe_usage("input=1000,output=1000")
        with replaced_sends("capture", error):
            await hold.release()
    assert money() == (8, 0)
    assert "before its release failed" in caplog.text


async def test_a_refused_capture_of_the_prompt_is_logged(provider, call, caplog):
    async with call("reserved") as hold:
        await postpone_a_prompt(hold)
        await provider.holds.release(hold.id)
        with pytest.raises(ts.HoldRefused):
            await hold.release()
        await hold.observe_usage("input=0,output=1")
    assert "before its release failed: HOLD_ENDED" in caplog.text


async def test_a_repeated_release_pays_for_the_prompt(call, money):
    error = ts.ConnectionFailed("no node")
    async with call("reserved") as hold:
        await postpone_a_prompt(hold)
        with (
            replaced_sends("capture", error),
            replaced_sends("release", error),
            pytest.raises(ts.ConnectionFailed),
        ):
            await hold.release()
        await hold.release()
    assert money() == (10_008, 0)


async def test_a_prompt_that_was_captured_by_id_is_no_error(provider, call, money, caplog):
    async with call("reserved") as hold:
        await postpone_a_prompt(hold)
        await provider.holds.capture_usage(hold.id, "input=1000,output=2", final=False)
    assert (money(), caplog.text) == ((10_016, 0), "")


async def test_a_release_prices_a_last_usage_that_waits_for_its_card(provider, call, money):
    async with call("reserved") as hold:
        await postpone_a_prompt(hold)
        provider.holds._prices.clear()  # as when the cache is full
        with patch.object(hold, "_read_prices", side_effect=ts.ConnectionFailed("no node")):
            await hold.observe_usage(FINAL)
        await hold.release()
    assert money() == (FINAL_COST, 0)


async def test_an_explicit_capture_replaces_the_postponed_prompt(call, card, money):
    async with call("reserved") as hold:
        await postpone_a_prompt(hold)
        await hold.capture(16, usage=card.served("m-small", parse_usage("output=2")))
        assert money()[0] == 16
        await hold.release()
    assert money() == (16, 0)
