"""`payments.meter_many` charges each event once, and a bad event fails only its own row.

An hour of an h100 costs 3.17 USD at first, and 3.60 USD after the price rise.
"""

import asyncio
import gc
import tracemalloc
from dataclasses import replace

import pytest
from tests.client.conftest import populate
from tests.client.fake_node import FakeCluster, make_genesis
from tests.client.memory_network import in_memory
from tests.client.resources.gpu_cloud import PRICES, GpuCloud
from tests.client.resources.sellers import CardSeller, small_card

import tallystick as ts
from tallystick.base import batches
from tallystick.reading.key_lookup import KeyFinder
from tallystick_ledger.ids import NO_ID

pytestmark = in_memory
S, DAY_S, CENT = 10**9, 86_400, 10**7
RISEN = PRICES.replace("3.17", "3.60")


class Cloud(GpuCloud):
    def hour(self, key, **changes):
        event = ts.UsageEvent(key, self.ann, "h100", {"gpu_second": 3600}, self.cluster.clock())
        return replace(event, **changes)

    async def charge(self, *events):
        return (await self.client.payments.meter_many(events, self.revenue)).rows


@pytest.fixture
async def market():
    """Keeps idempotency keys for 100 days, as the commands' ledgers do."""
    genesis = replace(make_genesis(), reference_window_ns=100 * DAY_S * S)
    async with FakeCluster(genesis=genesis) as cluster:
        made = await populate(cluster)
        async with made.client:
            yield made


@pytest.fixture
async def cloud(market, tmp_path):
    made = await Cloud().open(market, tmp_path)
    await made.publish()
    return made


def verdicts(rows):
    return [(row.error.code, row.error.retryable) if row.error else row.replayed for row in rows]


async def test_each_event_is_charged_once_at_the_price_of_its_time(cloud):
    early = cloud.hour("early")
    await cloud.publish(RISEN)
    late = cloud.hour("late", usage="gpu_second=3600,gb_hour=730")
    first = await cloud.charge(late, early, late)
    assert (verdicts(first), cloud.earned) == ([False, False, True], (317 + 370) * CENT)
    cloud.cluster.clock.advance_s(9 * DAY_S)
    await cloud.publish(PRICES.replace("3.17", "9"))  # the first card is pruned by now
    again = await cloud.charge(early, late)
    assert [row.sequence for row in again] == [first[1].sequence, first[0].sequence]
    assert (verdicts(again), cloud.earned) == ([True, True], 687 * CENT)


async def test_a_batch_writes_the_record_of_a_single_charge(cloud):
    event = cloud.hour("one", usage={"gb_hour": 7, "gpu_second": 11}, tag="job")
    single = {"model": "h100", "usage": "gb_hour=7,gpu_second=11", "replay": True}
    single |= {"occurred_at_ns": event.occurred_at_ns, "tag": "job"}
    payments, parties = cloud.client.payments, (cloud.ann, cloud.revenue)
    await payments.meter(*parties, idempotency_key="two", **single)
    assert verdicts(await cloud.charge(event, replace(event, key="two"))) == [False, True]
    assert (await payments.meter(*parties, idempotency_key="one", **single)).replayed
    one, two = await payments.find_many(["one", "two"], ts.Kind.METER)
    assert replace(one.record, reference=two.record.reference) == two.record


@pytest.mark.parametrize(
    ("changes", "code"),
    [
        *(({"key": x}, "INVALID_ARGUMENT") for x in ("", 0, None, "7.0", "\ud800")),
        *(({"account": x}, "INVALID_ARGUMENT") for x in ("nobody", b"short", None, [])),
        *(({"model": x}, "INVALID_ARGUMENT") for x in ("a100", "", None, "m" * 300, "\ud800")),
        *(({"usage": x}, "INVALID_ARGUMENT") for x in ({}, None, "gpu_second", {1.5: 1})),
        *(({"usage": {"gpu_second": x}}, "INVALID_ARGUMENT") for x in (-1, 1.5, "9", 2**64)),
        *(({"occurred_at_ns": x}, "INVALID_ARGUMENT") for x in (0, 1.8e18, 1_800_000_000, 2**64)),
        ({"tag": -1}, "INVALID_ARGUMENT"),
        ({"mandate": "ab"}, "INVALID_ARGUMENT"),
        ({"usage": {"gpu_second": 1, "gpu_hour": 1}}, "UNPRICED"),
        ({"tier": "spot"}, "UNPRICED"),
        ({"account": b"?" * 16}, "DEBIT_NOT_FOUND"),
        ({"mandate": b"?" * 16}, "MANDATE_NOT_FOUND"),
    ],
)
async def test_a_bad_event_fails_only_its_own_row(cloud, changes, code):
    bad = replace(cloud.hour("bad"), **changes)
    rows = await cloud.charge(bad, cloud.hour("good"))
    assert (verdicts(rows), cloud.earned) == ([(code, False), False], 317 * CENT)
    assert rows[0].status is ts.RowStatus.NOT_PAID
    assert verdicts(await cloud.charge(cloud.hour("bad"))) == [False]  # corrected


@pytest.mark.parametrize(
    "changes",
    [{"usage": {"gpu_second": 1}}, {"usage": {"gpu_second": 0}}, {"model": "a100"}, {"tier": "x"}],
)
async def test_another_event_with_a_used_key_is_not_reported_as_paid(cloud, changes):
    first = cloud.hour("job")
    others = [replace(first, **changes), replace(first, account=cloud.bob)]
    others.append(replace(first, occurred_at_ns=first.occurred_at_ns - 1))
    _, *rows = await cloud.charge(first, *others)
    assert [type(row.error) for row in rows] == [ts.ReferenceConflict] * 3
    assert (verdicts(rows), cloud.earned) == ([("REFERENCE_USED", False)] * 3, 317 * CENT)


async def test_no_error_advises_a_new_key_for_usage_at_other_prices(cloud):
    async def pay(card):
        usage = card.served("h100", ts.Usage({"gpu_second": 3600}))
        await cloud.client.payments.meter(
            *(cloud.ann, cloud.revenue, card.price("h100", usage, 0)),
            card=card.row.card,
            model=card.model("h100"),
            usage=usage,
            idempotency_key="007",
            replay=True,
        )

    await pay(await cloud.publish())
    with pytest.raises(ts.ReferenceConflict) as caught:
        await pay(await cloud.publish(RISEN))
    assert "do not charge it again" in caught.value.advice
    assert "key that" not in caught.value.advice


async def test_a_free_event_is_settled_without_a_record(cloud):
    free = cloud.hour("a", model="disk", usage={"GB": 5}), cloud.hour("b", usage={"gpu_second": 0})
    result = await cloud.client.payments.meter_many(free, cloud.revenue)
    assert (list(result), result.rows) == ([], (ts.RowOutcome(ts.RowStatus.PAID),) * 2)
    ahead = replace(free[0], occurred_at_ns=cloud.cluster.clock() + 600 * S)
    assert verdicts(await cloud.charge(ahead)) == [("USAGE_TOO_EARLY", True)]
    assert await cloud.charge() == ()


async def test_a_dry_customer_pays_the_old_price_after_a_top_up(cloud):
    event = cloud.hour("long", usage={"gpu_second": 100 * 3600})
    (row,) = await cloud.charge(event)
    assert verdicts([row]) == [("INSUFFICIENT_FUNDS", True)]
    assert (row.error.account, row.error.needed) == (cloud.ann, 317 * cloud.usd)
    await cloud.publish(RISEN)
    await cloud.client.units.issue(cloud.unit, cloud.ann, 217 * cloud.usd)
    assert (verdicts(await cloud.charge(event)), cloud.earned) == ([False], 317 * cloud.usd)


async def test_a_time_out_of_bounds_says_whether_to_send_the_event_again(cloud):
    cloud.cluster.clock.advance_s(8 * DAY_S)
    now_ns = cloud.cluster.clock()
    events = [cloud.hour(f"e{x}", occurred_at_ns=now_ns + x * S) for x in (61, -7 * DAY_S - 1)]
    expected = [("USAGE_TOO_EARLY", True), ("USAGE_TOO_OLD", False)]
    assert (verdicts(await cloud.charge(*events)), cloud.earned) == (expected, 0)


async def test_an_event_that_is_a_little_early_waits_for_the_ledger(cloud):
    early = cloud.hour("early", occurred_at_ns=cloud.cluster.clock() + 59 * S)
    call = asyncio.ensure_future(cloud.charge(early, cloud.hour("now")))
    await asyncio.sleep(58)
    assert (call.done(), cloud.earned) == (False, 317 * CENT)
    cloud.cluster.clock.advance_s(60)
    assert (verdicts(await call), cloud.earned) == ([False, False], 634 * CENT)


async def test_a_mandate_pays_at_its_own_card_and_may_be_renewed(market):
    shop, client = await CardSeller.open(market), market.client
    await small_card(shop)
    special = await shop.publish([shop.line("m-small", "input", 1_000_000)])
    event = ts.UsageEvent("a", market.payer_account, "m-small", "input=100", market.cluster.clock())
    outcomes = []
    for card in (NO_ID, special, NO_ID):
        terms = {"expires_in_s": DAY_S, "card": card}
        mandate = await client.mandates.give(market.payer_account, market.payee, 999, **terms)
        events = [replace(event, mandate=mandate.hex)]
        result = await client.payments.meter_many(events, market.payee_account, signer=market.payee)
        outcomes += verdicts(result.rows)
    assert (outcomes, market.earned) == ([("INVALID_ARGUMENT", False), False, True], 100)


async def test_rows_of_a_lost_response_are_to_be_sent_again(cloud, monkeypatch):
    commit = batches._commit

    async def lose_response(*arguments):
        await commit(*arguments)
        raise ts.OutcomeUnknown(b"", b"", NO_ID, 0)

    events = cloud.hour("bad", model="a100"), cloud.hour("lost")
    with monkeypatch.context() as patch:
        patch.setattr(batches, "_commit", lose_response)
        rows = await cloud.charge(*events)
    assert [(row.status.name, row.error.retryable) for row in rows] == [
        ("NOT_PAID", False),
        ("UNKNOWN", True),
    ]
    assert (verdicts(await cloud.charge(events[1])), cloud.earned) == ([True], 317 * CENT)


async def test_a_failed_lookup_decides_nothing(cloud, monkeypatch):
    async def fail(*_):
        raise ts.ConnectionFailed("No two nodes confirmed the lookup of the key.")

    paid = cloud.hour("paid")
    await cloud.charge(paid)
    monkeypatch.setattr(KeyFinder, "find", fail)
    rows = await cloud.charge(paid, cloud.hour("unpriced", model="a100"), cloud.hour("new"))
    assert [row.error and row.error.retryable for row in rows] == [True, True, None]


async def test_an_envelope_never_exceeds_its_limit(cloud, monkeypatch):
    monkeypatch.setattr("tallystick.resources._usage_rows.MAX_RECORDS", 10)
    events = [cloud.hour(f"e{number}") for number in range(5)]  # of three records each
    result = await cloud.client.payments.meter_many(events, cloud.revenue)
    assert [receipt.record_count for receipt in result] == [9, 6]
    assert cloud.earned == 5 * 317 * CENT


@pytest.mark.thorough
async def test_rows_keep_their_order_across_envelopes_and_nothing_of_them_stays(cloud):
    def events(batch):
        usages = {"gpu_second": 1}, {"gpu_second": 1, "gb_hour": 1}, {"nothing": 1}
        return [cloud.hour(f"{batch}-{x}", usage=usages[x % 3], tag=f"t{x}") for x in range(4_500)]

    rows = await cloud.charge(*events("a"))
    assert verdicts(rows) == [False, False, ("UNPRICED", False)] * 1_500
    assert cloud.earned == 1_500 * (880_556 + 1_017_542)
    tracemalloc.start()
    try:
        assert verdicts(await cloud.charge(*events("a")))[:2] == [True, True]
        gc.collect()
        kept = tracemalloc.take_snapshot().filter_traces([tracemalloc.Filter(True, "*/_usage_*")])
    finally:
        tracemalloc.stop()
    assert sum(each.size for each in kept.statistics("filename")) < 20_000
