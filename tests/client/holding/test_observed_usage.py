"""Streams under a rate card are billed by usage, even if the customer disconnects."""

import asyncio
import logging
from collections.abc import AsyncIterator, Callable
from unittest.mock import AsyncMock

import pytest
from tests.client.conftest import Market
from tests.client.memory_network import in_memory
from tests.client.outcomes import outage
from tests.client.resources.sellers import CardSeller, small_card

from tallystick import AsyncClient, errors, limits
from tallystick.base.rate_card_reader import CardReader
from tallystick.holding.reservation import Hold, Reservation
from tallystick.holding.sizing import PastCaptures, RollingP95
from tallystick.prices import Unpriced
from tallystick.reading.price_comparison import ListedCard
from tallystick.transport.background_tasks import BackgroundTasks
from tallystick_ledger.encoding.envelope import Envelope
from tallystick_ledger.ids import NO_ID, NameId
from tallystick_ledger.records import (
    Capture,
    CaptureSource,
    NameKind,
    Overrun,
    ServedUsage,
    decode,
)
from tallystick_ledger.state_rows import HoldRow, HoldStatus

pytestmark = in_memory

Reserve = Callable[..., Reservation]
NOTHING = ServedUsage(NameId(NO_ID), NameId(NO_ID), ())


@pytest.fixture
async def reserve(market: Market) -> Reserve:
    """Reserves under a card that charges 2 per input token and 8 per output token."""
    shop = await CardSeller.open(market)
    card = await market.client.cards.read(await small_card(shop))
    assert card is not None
    model = shop.name(NameKind.MODEL, "m-small")

    def make(maximum: int, overrun: Overrun = Overrun.REJECT, debt_limit: int = 0) -> Reservation:
        terms = card.terms(model, overrun=overrun, debt_limit=debt_limit)
        return market.client.holds.reserve(
            market.payer_account,
            market.payee_account,
            maximum,
            terms=terms,
            payee=market.payee,
        )

    return make


async def row_of(market: Market, hold: Hold) -> HoldRow:
    (row,) = await market.client.holds.get([hold.id])
    assert row is not None
    return row


async def test_stream_is_charged_for_its_last_observed_usage(
    market: Market, reserve: Reserve
) -> None:
    async with reserve(1_000) as hold:
        for answered in range(1, 47):
            await hold.observe_usage(f"input=5,output={answered}")
        assert hold.observed == 5 * 2 + 46 * 8
        assert hold.captured == 0
    row = await row_of(market, hold)
    assert (row.status, row.captured) == (HoldStatus.CAPTURED, 378)
    assert await market.client.accounts.balance(market.payee_account, signer=market.payee) == 378


async def test_capture_records_the_usage_source(market: Market, reserve: Reserve) -> None:
    async with reserve(1_000) as hold:
        await hold.observe_usage("input=5,output=19", source=CaptureSource.GATEWAY_COUNTED)
    record = decode(Envelope.parse(market.cluster.ledger.log[-1].envelope).records)
    assert isinstance(record, Capture)
    assert record.source is CaptureSource.GATEWAY_COUNTED


async def test_the_card_is_read_once(market: Market, reserve: Reserve) -> None:
    async with reserve(1_000) as hold:
        await hold.observe_usage("input=1")
    reads = [node.reads for node in market.cluster.nodes]
    async with reserve(1_000) as hold:
        await hold.observe_usage("input=1,output=1")
    assert (
        await market.client.cards.read(hold._record.terms.card, model=hold._record.terms.model)
        is not None
    )
    assert [node.reads for node in market.cluster.nodes] == reads
    assert (await row_of(market, hold)).captured == 10


async def test_a_card_of_a_provider_without_a_name_is_read_once(market: Market) -> None:
    """Reading all lines of a card also covers the lookup for its model."""
    client, cluster = market.client, market.cluster
    shop = await CardSeller.open(market, sold_as=())
    listed = await client.cards.read(await small_card(shop))
    assert listed is not None
    assert not listed.providers
    accounts = (market.payer_account, market.payee_account)
    async with client.holds.reserve(
        *accounts, 90, terms=listed.terms("m-small"), payee=market.payee
    ) as hold:
        reads = [node.reads for node in cluster.nodes]
        await hold.observe_usage("input=1")
        assert [node.reads for node in cluster.nodes] == reads


async def test_capture_receipt_is_available_before_context_manager_exit(
    market: Market, reserve: Reserve
) -> None:
    past = PastCaptures()
    async with reserve(1_000) as hold:
        hold.sized_by(RollingP95(past), 1_000)
        assert hold.capture_receipt is None
        await hold.observe_usage("output=2")
        receipt = await hold.end()
    assert receipt is not None
    assert receipt is hold.capture_receipt
    assert receipt.sequence > hold.receipt.sequence
    assert past.count(market.payee_account, "") == 1  # although the `with` block also ended
    row = await row_of(market, hold)
    assert (row.status, row.captured) == (HoldStatus.CAPTURED, 16)
    async with reserve(1_000) as unused:
        pass
    assert unused.capture_receipt is None


async def test_a_tier_that_was_not_agreed_is_refused_at_once(market: Market) -> None:
    shop = await CardSeller.open(market)
    lines = [
        shop.line("m-small", "input", 2_000_000),
        shop.line("m-small", "input", 9_000_000, tier="batch"),
    ]
    card = await market.client.cards.read(await shop.publish(lines))
    assert card is not None
    accounts, payee = (market.payer_account, market.payee_account), market.payee
    async with market.client.holds.reserve(
        *accounts, 500, terms=card.terms("m-small"), payee=payee
    ) as hold:
        await hold.observe_usage("input=3")
        with pytest.raises(errors.InvalidArgument, match="not permit batch") as caught:
            await hold.observe_usage("input=4", tier="batch")
        assert caught.value.code == "PRICE_NOT_AGREED"
    assert hold.captured == 6
    terms = card.terms("m-small", tiers=["batch"])
    async with market.client.holds.reserve(*accounts, 500, terms=terms, payee=payee) as hold:
        await hold.observe_usage("input=4", tier="batch")
    assert hold.captured == 36


async def test_disconnected_customer_is_charged_for_observed_usage(
    market: Market, reserve: Reserve
) -> None:
    """Frameworks cancel repeatedly until the task ends. Closing waits for the charge."""
    served: asyncio.Future[Hold] = asyncio.get_running_loop().create_future()

    async def serve() -> None:
        async with reserve(1_000) as hold:
            await hold.observe_usage("input=5,output=46")
            served.set_result(hold)
            await asyncio.Event().wait()

    task = asyncio.create_task(serve())
    hold = await served
    while not task.done():
        task.cancel()
        await asyncio.sleep(0)
    assert hold.captured == 0
    await market.client._connection.background_tasks.close(20)
    assert (await row_of(market, hold)).captured == 378


async def test_capture_in_finally_succeeds_in_a_cancelled_task(
    market: Market, reserve: Reserve
) -> None:
    """Covers the most obvious way to write it, in a task that is cancelled."""
    hold = await reserve(1_000)
    used = asyncio.Event()

    async def serve() -> None:
        try:
            used.set()
            await asyncio.Event().wait()
        finally:
            await market.client.holds.capture_usage(
                hold.id, "input=5,output=46", final=True, signer=market.payee
            )

    task = asyncio.create_task(serve())
    await used.wait()
    while not task.done():
        task.cancel()
        await asyncio.sleep(0)
    await market.client._connection.background_tasks.close(20)
    assert (await row_of(market, hold)).captured == 378


async def test_a_cancellation_while_the_card_is_read_loses_nothing(
    market: Market, reserve: Reserve
) -> None:
    hold = await reserve(1_000)
    market.client._connection.card_cache._cards.clear()
    observing = asyncio.create_task(hold.observe_usage("output=2"))
    await asyncio.sleep(0)
    observing.cancel()
    with pytest.raises(asyncio.CancelledError):
        await observing
    await hold.end()
    assert (await row_of(market, hold)).captured == 16


async def test_hold_is_released_if_caller_is_cancelled_during_reserve(
    market: Market, reserve: Reserve
) -> None:
    node = market.cluster.nodes[0]
    node.gate = asyncio.Event()
    node.messages.clear()
    making = asyncio.ensure_future(reserve(1_000))
    await node.received(1)
    making.cancel()
    with pytest.raises(asyncio.CancelledError):
        await making
    node.gate.set()
    await market.client._connection.background_tasks.close(20)
    assert await market.client.accounts.balance(market.payer_account) == 1_000_000


async def test_client_close_captures_usage_of_an_abandoned_hold(
    market: Market, reserve: Reserve
) -> None:
    """Python may finalise an abandoned generator only after the client has closed."""
    hold = await reserve(1_000)
    await hold.observe_usage("output=3")
    await market.client.close()
    async with market.new_client() as other:
        (row,) = await other.holds.get([hold.id])
    assert row is not None
    assert (row.status, row.captured) == (HoldStatus.CAPTURED, 24)
    await hold.end()  # nothing is left to do


async def test_usage_beyond_the_hold_is_not_charged(market: Market, reserve: Reserve) -> None:
    async with reserve(100) as hold:
        await hold.observe_usage("output=12")
        with pytest.raises(errors.HoldExhausted) as caught:
            await hold.observe_usage("output=13")
        assert caught.value.pinned == 96
        assert hold.is_cut
    assert (await row_of(market, hold)).captured == 96


@pytest.mark.parametrize(
    ("overrun", "debt_limit", "charged"), [(Overrun.CAP, 0, 100), (Overrun.DEBT, 50, 104)]
)
async def test_an_overrun_that_was_agreed_is_charged(
    market: Market, reserve: Reserve, overrun: Overrun, debt_limit: int, charged: int
) -> None:
    async with reserve(100, overrun, debt_limit) as hold:
        await hold.observe_usage("output=13")
        assert hold.observed == charged
    assert hold.captured == charged
    assert (
        await market.client.accounts.balance(market.payee_account, signer=market.payee) == charged
    )


async def test_hold_served_by_its_payee_is_billed_by_usage(
    market: Market, reserve: Reserve
) -> None:
    hold = await reserve(1_000)

    async def nothing_more(*_: object) -> None:
        return None

    taken_up = market.client.holds.serve(
        hold.id, 1_000, sizing=hold._extender.sizing, ask_payer=nothing_more, signer=market.payee
    )
    async with taken_up as served:
        await served.observe_usage("output=5")
    assert (await row_of(market, hold)).captured == 40


async def test_invalid_observe_call_raises_an_explanatory_error(
    market: Market, reserve: Reserve
) -> None:
    flat = await market.client.holds.reserve(market.payer_account, market.payee_account, 10)
    with pytest.raises(errors.InvalidArgument, match=r"observe\(amount\)"):
        await flat.observe_usage("input=1")
    hold = await reserve(1_000)
    with pytest.raises(errors.InvalidArgument, match="observe_usage"):
        await hold.observe(1)
    with pytest.raises(Unpriced):
        await hold.observe_usage("page=1")
    await hold.end()
    with pytest.raises(errors.InvalidArgument, match="already closed"):
        await hold.observe_usage("input=1")


async def test_failed_background_capture_is_logged(
    market: Market,
    reserve: Reserve,
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(limits, "CLOSE_TIMEOUT_S", 0.1)
    hold = await reserve(1_000)
    await hold.observe_usage("output=3")
    for node in market.cluster.nodes:
        await node.stop()
    with caplog.at_level(logging.ERROR, "tallystick"):
        await market.client.close()
    assert f"Charging the hold {hold.id.hex()} failed" in caplog.text


async def test_a_charge_that_fails_when_a_generator_is_closed_is_logged(
    market: Market, reserve: Reserve, caplog: pytest.LogCaptureFixture
) -> None:
    """This happens when a customer disconnects between two chunks of a stream."""

    async def stream() -> AsyncIterator[Hold]:
        async with reserve(1_000) as hold:
            await hold.observe_usage("output=3")
            yield hold

    answer = stream()
    hold = await anext(answer)
    await market.client.holds.capture(hold.id, 0, final=True, signer=market.payee, usage=NOTHING)
    with caplog.at_level(logging.ERROR, "tallystick"):
        await answer.aclose()
    assert f"Charging the hold {hold.id.hex()} failed" in caplog.text


def test_background_tasks_of_a_previous_event_loop_are_discarded() -> None:
    background_tasks = BackgroundTasks()

    async def stay() -> None:
        background_tasks.spawn(asyncio.sleep(0))

    asyncio.run(stay())
    background_tasks.clear()
    asyncio.run(background_tasks.close(0))


async def test_cached_card_reuses_lines_but_refreshes_its_row(
    market: Market, reserve: Reserve
) -> None:
    """A cached card's lines never change, but its row shows when it is superseded."""
    del reserve
    shop = await CardSeller.open(market)
    (before,) = (each for each in await market.client.cards() if not each.superseded_from_ns)
    first = await market.client.cards.read(before.card)
    await shop.publish([shop.line("m-small", "input", 1_000_000)], supersedes=before.card)
    second = await market.client.cards.read(before.card)
    assert isinstance(first, ListedCard)
    assert isinstance(second, ListedCard)
    assert first.lines is second.lines
    assert not first.row.superseded_from_ns
    assert second.row.superseded_from_ns


async def test_either_party_reads_prices_with_its_own_key(market: Market, card, accept) -> None:
    cluster, options = market.cluster, {"tls": None, "surroundings": market.surroundings}
    async with (
        AsyncClient(cluster.endpoints, cluster.genesis, **options) as payer,
        AsyncClient(cluster.endpoints, cluster.genesis, **options) as payee,
    ):
        terms = card.terms("m-small")
        placed = await payer.holds.reserve(*market.accounts, 100, terms=terms, signer=market.payer)
        for hold in (placed, await accept(placed.id, client=payee, signer=market.payee)):
            await hold.observe_usage("output=3")
            assert hold.observed == 24


async def test_priced_usage_is_captured_without_the_card(reserve: Reserve, monkeypatch) -> None:
    hold, unused = await reserve(1_000), await reserve(1_000)
    await hold.observe_usage("output=3")
    monkeypatch.setattr(CardReader, "card_for_model", AsyncMock(side_effect=outage()))
    await hold._charge_settled_part()
    assert hold.captured == 24
    await hold.observe_usage("output=4")
    hold._holds._prices.clear()  # as when the cache is full
    await hold.charge_so_far()
    await unused._charge_settled_part()
    assert (hold.captured, unused.captured) == (32, 0)
