"""A seller prices any meter, for a quantity of its choice."""

import copy

import pytest
from tests.client.memory_network import in_memory
from tests.client.resources.gpu_cloud import PRICES, GpuCloud

import tallystick as ts
from tallystick.prices import BookUnreadable, Reason, import_book
from tallystick.prices.rates import format_price

HEAD = "model,meter,price,per\n"


def cost_nano(text, model, usage):
    return import_book(text.encode()).price("own", model, ts.parse_usage(usage), 0).amount_nano


def test_an_own_meter_is_a_value_like_a_standard_one():
    usage = ts.Usage({"gb_hour": 2, "output": 1}) + ts.parse_usage("gb_hour=3")
    assert (str(usage), usage["gb_hour"], usage.input_length) == ("output=1,gb_hour=5", 5, 0)
    assert copy.deepcopy(usage) == usage
    assert usage != ts.Usage({"gb_hours": 5, "output": 1})


@pytest.mark.parametrize(
    ("text", "usage", "nano"),
    [
        (PRICES, "gpu_second=3600", 3_170_000_000),
        (PRICES, "gpu_second=1800,gb_hour=7300", 2_585_000_000),
        ("Model;Meter;Price (USD);Per\nh100;cpu;0,25;60\n", "cpu=120", 500_000_000),
        (f'{HEAD}h100,cpu,$2,"1,000"\n', "cpu=1", 2_000_000),
        (f"{HEAD}h100,byte,0.09,1000M\n", "byte=1000000000", 90_000_000),
        (f"{HEAD}h100,input,0.5,1K\nh100,output,2,1M\n", "cache_read=2,reasoning=1", 1_002_000),
        ("model,gpu_second (USD per 1K)\nh100,0.9\n", "gpu_second=10", 9_000_000),
    ],
)
def test_a_price_is_for_the_quantity_beside_it(text, usage, nano):
    assert cost_nano(text, "h100", usage) == nano


@pytest.mark.parametrize(
    ("text", "line"),
    [
        ("model,meter,price\nh100,gpu_second,3.17\n", 1),
        ("model,meter,price,per,input\nh100,gpu_second,3.17,3600,1\n", 1),
        ("model,meter,price per hour,per\nh100,gpu_second,3.17,1\n", 2),
        ("model,meter,price,per,region\nh100,gpu_second,3.17,3600,eu\n", 1),
        ("model,gpu_second (USD per hour)\nh100,3.17\n", 1),
        (f"Prices in USD per 1M tokens\n{HEAD}h100,gpu_second,3.17,3600\n", 3),
        (f"Ask for a discount\n{HEAD}h100,gpu_second,3.17,3600\n", 1),
        *((f"{HEAD}h100,gpu_second,3.17,{x}\n", 2) for x in ("", "0", "hour", "3.600", "-1")),
        *((f"{HEAD}h100,{x},3.17,1\n", 2) for x in ("", "gb hour", "GPU_SECOND", "unknown")),
        *((f"{HEAD}h100,cpu,{x},1\n", 2) for x in ("", "0", "-1", "3/hour")),
        (f"{HEAD}h100,cpu,1,1\nh100,cpu,2,60\n", 3),
    ],
)
def test_an_unclear_table_is_refused_with_its_line(text, line):
    with pytest.raises(BookUnreadable) as caught:
        import_book(text.encode())
    assert caught.value.__cause__.line == line


def test_a_column_without_a_quantity_needs_confirmation():
    book = import_book(b"model,gpu_second\nh100,3.17\n")
    assert [each.reason for each in book.report.items] == [Reason.NO_QUANTITY]
    assert not import_book(PRICES.encode()).report.items


def test_an_impossible_price_is_refused_with_the_nearest_that_work():
    row = HEAD + "net,byte,{},1073741824\n"
    with pytest.raises(BookUnreadable) as caught:
        import_book(row.format("0.09").encode())
    # 83,819 and 83,820 nano-units a million
    for price, nano in (("0.089999966", 89_999_966), ("0.09000104", 90_001_040)):
        assert f"{price} USD" in str(caught.value)
        assert cost_nano(row.format(price), "net", "byte=1073741824") == nano


@pytest.mark.parametrize(
    ("price", "per"),
    [("3.17", 3600), ("3.60", 3600), ("0.10", 730), ("0.0000000015", 1), ("7.00", 7), ("1.00", 3)],
)
def test_a_price_is_shown_as_it_was_written(price, per):
    (line,) = import_book(f"{HEAD}m,x,{price},{per}\n".encode()).cards[0].lines
    assert format_price(line.price, per, "USD", 9) == f"{price} USD for {per:,}"


@in_memory
@pytest.mark.parametrize(("decimals", "rate"), [(6, ""), (9, ""), (18, ""), (9, "2")])
async def test_a_hold_and_a_charge_cost_the_written_price(market, tmp_path, decimals, rate):
    cloud = await GpuCloud().open(market, tmp_path, decimals)
    card, client = await cloud.publish(rate=rate), market.client
    cent, parties = cloud.usd // 100 * int(rate or 1), (cloud.ann, cloud.revenue)
    await client.payments.meter(*parties, model="h100", usage="gpu_second=3600")
    assert cloud.earned == 317 * cent
    hold = await client.holds.reserve(*parties, cloud.usd, terms=card.terms("h100"))
    await client.holds.capture_usage(hold.id, "gb_hour=730", final=True)
    assert cloud.earned == 327 * cent
    options = {"terms": card.terms("h100"), "payee": client.signer}
    async with client.holds.reserve(*parties, cloud.usd, **options) as hold:
        await hold.observe_usage("gb_hour=730")
    assert cloud.earned == 337 * cent
    with pytest.raises(ts.Unpriced) as caught:
        await client.payments.meter(*parties, model="h100", usage="gb_hours=1")
    assert "did you mean gb_hour?" in caught.value.advice
