"""Reading cards and names, comparing offers, and billing holds by usage."""

import asyncio
from collections.abc import Awaitable, Callable
from datetime import UTC, datetime
from typing import Any

import pytest
from tests.client.conftest import Market
from tests.client.resources.sellers import NO_CARD, CardSeller, small_card

from tallystick import Receipt, errors
from tallystick.prices import Meter, PriceError, Unpriced, Usage, parse_usage
from tallystick.prices.errors import UnpricedReason
from tallystick.reading.price_comparison import ListedCard
from tallystick_ledger.ids import CardId, NameId, TimestampNs
from tallystick_ledger.pricing import Window
from tallystick_ledger.records import NameKind, Overrun, Price


async def test_names_are_listed_by_kind_and_prefix_and_registered_once(market: Market) -> None:
    shop = await CardSeller.open(market)
    again = await CardSeller.open(market)
    assert again.name(NameKind.METER, "input") == shop.name(NameKind.METER, "input")
    client = market.client
    texts = [each.text for each in await client.names(NameKind.METER)]
    assert texts == ["cache_read", "input", "output"]
    (only,) = await client.names(NameKind.MODEL, "m-s")
    assert (only.text, only.owner, only.kind) == ("m-small", market.payee.principal, NameKind.MODEL)
    assert await client.names.get([only.id, NameId(b"\x01" * 16)]) == {only.id: only}
    assert await client.names(NameKind.LABEL) == []
    with pytest.raises(errors.InvalidArgument, match="is 300 bytes"):
        await client.names(NameKind.MODEL, "x" * 300)


async def test_ensure_names_reuses_names_of_the_given_principals(market: Market) -> None:
    shop = await CardSeller.open(market)
    client, wanted = market.client, [(NameKind.METER, "input"), (NameKind.METER, "own")]
    found = await client.names.ensure(wanted, of=[market.payee.principal])
    assert found[NameKind.METER, "input"] == shop.name(NameKind.METER, "input")
    (own,) = await client.names(NameKind.METER, "own")
    assert own.owner == market.payer.principal
    alone = await client.names.ensure(wanted[:1])
    assert alone[NameKind.METER, "input"] != shop.name(NameKind.METER, "input")


async def test_ensure_names_handles_large_batches(market: Market) -> None:
    wanted = [(NameKind.LABEL, f"label {number:03}") for number in range(40)]
    first = await market.client.names.ensure(wanted)
    assert await market.client.names.ensure(wanted) == first
    assert len(await market.client.names(NameKind.LABEL, "label 01")) == 10


async def test_concurrent_calls_ensure_the_same_names(market: Market) -> None:
    wanted = [(NameKind.LABEL, text) for text in "abcd"]
    parts = wanted[:1], wanted[1:2], wanted, wanted
    found = await asyncio.gather(*map(market.client.names.ensure, parts))
    ids = {(x.kind, x.text): x.id for x in await market.client.names(NameKind.LABEL)}
    assert found == [{each: ids[each] for each in part} for part in parts]


async def test_card_is_read_back_with_resolved_names(market: Market) -> None:
    shop = await CardSeller.open(market)
    card = await small_card(shop)
    listed = await market.client.cards.read(card)
    assert listed is not None
    assert (listed.provider, listed.row.line_count, len(listed.lines)) == ("payee.example", 5, 5)
    assert [listed.text(line.tier) for line in listed.lines] == ["*", "*", "batch", "*", "*"]
    assert [row.card for row in await market.client.cards()] == [card]
    model = shop.name(NameKind.MODEL, "m-large")
    assert await market.client.cards(model=model) == []
    assert await market.client.cards(owner=market.payer.principal) == []
    assert await market.client.cards.read(CardId(b"\x01" * 16)) is None


async def test_draft_cards_are_visible_only_to_their_owner(market: Market) -> None:
    shop = await CardSeller.open(market)
    lines = [shop.line("m-small", "input", 1 + number, above=number) for number in range(3)]
    lines = [*lines * 1_400][:4_095]
    with pytest.raises(errors.RecordRefused):  # lines overlap, so the whole envelope is rolled back
        await shop.publish(lines)
    assert await market.client.cards(signer=market.payee) == []


async def _listed(market: Market, card: CardId) -> ListedCard:
    listed = await market.client.cards.read(card)
    assert listed is not None
    return listed


async def test_card_prices_usage_by_tier_and_region(market: Market) -> None:
    shop = await CardSeller.open(market)
    listed = await _listed(market, await small_card(shop))
    model, now_ns = listed.model("m-small"), market.cluster.clock.now_ns

    def costs(usage: str, tier: str = "standard", region: str = "") -> int:
        served = listed.served(model, parse_usage(usage), tier, region)
        return listed.price(model, served, now_ns)

    assert costs("input=1000,output=100") == 2_000 + 800
    assert costs("input=1001,output=100") == 2_002 + 1_600
    assert costs("input=1000,output=100", "batch") == 2_000 + 400
    assert costs("input=1000,output=100", region="eu") == 2_000 + 900
    for wrong, reason in (
        (("input=1,cache_read=1",), UnpricedReason.NO_LINE),
        (("input=1", "priority"), UnpricedReason.NO_TIER),
        (("input=1", "standard", "us"), UnpricedReason.NO_REGION),
    ):
        with pytest.raises(Unpriced) as caught:
            costs(*wrong)
        assert caught.value.reason is reason
    with pytest.raises(errors.InvalidArgument):
        listed.model("m-large")


async def test_card_accepts_a_model_name_or_id(market: Market) -> None:
    listed = await _listed(market, await small_card(await CardSeller.open(market)))
    model, now_ns = listed.model("m-small"), market.cluster.clock.now_ns
    usage = listed.served("m-small", parse_usage("input=1000"))
    assert listed.price("m-small", usage, now_ns) == listed.price(model, usage, now_ns)
    assert listed.terms("m-small") == listed.terms(model.hex()) == listed.terms(model)
    with pytest.raises(errors.InvalidArgument, match="no models named 'm-large'"):
        listed.terms("m-large")


async def test_string_argument_is_treated_as_a_one_item_list(market: Market) -> None:
    shop = await CardSeller.open(market)
    listed = await _listed(market, await small_card(shop))
    assert listed.terms("m-small", tiers="batch") == listed.terms("m-small", tiers=["batch"])
    for wanted in ({"models": "m-small"}, {"providers": market.payee.principal}):
        found = await market.client.cards.compare("input=1", **wanted)
        assert [offer.model_text for offer in found.offers] == ["m-small"]


async def test_duplicate_meter_names_make_the_price_ambiguous(market: Market) -> None:
    shop = await CardSeller.open(market)
    other = await market.client.names.register(NameKind.METER, "output")
    expensive = Price(NO_CARD, shop.name(NameKind.MODEL, "m-small"), other.id, 90_000_000)
    listed = await _listed(
        market, await shop.publish([shop.line("m-small", "output", 1_000_000), expensive])
    )
    with pytest.raises(Unpriced) as caught:
        listed.served(listed.model("m-small"), Usage({Meter.OUTPUT: 1}))
    assert caught.value.reason is UnpricedReason.AMBIGUOUS


async def test_offers_are_compared_by_the_price_of_a_usage(market: Market) -> None:
    shop = await CardSeller.open(market)
    await small_card(shop)
    both = [("input", 1_000_000), ("output", 2_000_000)]
    cheap = await shop.publish([shop.line("m-large", meter, price) for meter, price in both])
    client, usage = market.client, "input=100,output=100"
    listing = await client.cards.compare(usage)
    assert [(offer.model_text, offer.amount) for offer in listing.offers] == [
        ("m-large", 300),
        ("m-small", 1_000),
    ]
    assert listing.cheapest().card.row.card == cheap
    assert listing.cheapest().terms().card == cheap
    holes = await client.cards.compare("input=1,cache_read=1", models=["m-small"])
    (offer,) = holes.offers
    assert offer.amount is None
    assert offer.why == "cache_read: " + UnpricedReason.NO_LINE.value
    with pytest.raises(errors.InvalidArgument):
        holes.cheapest()
    assert len((await client.cards.compare(usage, providers=["payee.example"])).offers) == 2
    assert len((await client.cards.compare(usage, providers=[market.payee.principal])).offers) == 2
    assert (await client.cards.compare(usage, providers=["nobody"])).offers == ()
    assert (await client.cards.compare(usage, models=["m-none"])).offers == ()
    assert [offer.amount for offer in (await client.cards.compare()).offers] == [None, None]


async def test_deadline_is_passed_to_every_read_request(
    market: Market, monkeypatch: pytest.MonkeyPatch
) -> None:
    shop = await CardSeller.open(market)
    card = await small_card(shop)
    reader, given = market.client._connection.reader, []

    async def ask(*arguments: Any) -> Any:
        given.append(arguments[-1])
        return await original(*arguments)

    original = reader.call
    monkeypatch.setattr(reader, "call", ask)
    for count in (1, 100):  # requested one by one, and all at once
        models = [*(f"m-{number}" for number in range(count)), "m-small"]
        await market.client.cards.compare(models=models, providers=["payee.example"], deadline_s=7)
        await market.client.names.ensure(
            [(NameKind.MODEL, "m-small")] * count, signer=market.payee, deadline_s=7
        )
    await market.client.cards.read(card, deadline_s=7)
    assert len(given) > 10
    assert set(given) == {7}


async def test_market_omits_superseded_cards_and_does_not_price_future_ones(market: Market) -> None:
    shop = await CardSeller.open(market)
    first = await shop.publish([shop.line("m-small", "input", 1_000_000)])
    begun_ns = TimestampNs(market.cluster.clock.now_ns)
    second = await shop.publish([shop.line("m-small", "input", 2_000_000)], supersedes=first)
    before = await market.client.cards.compare("input=10", at_ns=begun_ns)
    assert [(offer.card.row.card, offer.amount) for offer in before.offers] == [
        (first, 10),
        (second, None),
    ]
    assert before.offers[1].why.endswith(UnpricedReason.NOT_IN_FORCE.value)
    after = await market.client.cards.compare("input=10")
    assert [(offer.card.row.card, offer.amount) for offer in after.offers] == [(second, 20)]


async def test_usage_is_billed_at_the_holds_rate_card(market: Market) -> None:
    shop = await CardSeller.open(market)
    await small_card(shop)
    client = market.client
    offer = (await client.cards.compare("input=1000,output=100", tier="batch")).cheapest()
    terms = offer.terms(overrun=Overrun.CAP)
    accounts = (market.payer_account, market.payee_account)
    hold = await client.holds.reserve(*accounts, 3_000, terms=terms)
    (pinned,) = await client.holds.get_terms([hold.id], signer=market.payee)
    assert pinned is not None
    assert (pinned.card, pinned.tiers) == (terms.card, terms.tiers)
    first = await client.holds.capture_usage(
        hold.id, "input=1000,output=50", tier="batch", signer=market.payee
    )
    assert first.amount == 2_200
    with pytest.raises(errors.PriceRefused):  # no other tier was agreed
        await client.holds.capture_usage(hold.id, "input=1000,output=60", signer=market.payee)
    with pytest.raises(PriceError):
        await client.holds.capture_usage(hold.id, "input=1000,page=1", signer=market.payee)
    last = await client.holds.capture_usage(
        hold.id, "input=1000,output=500", tier="batch", final=True, cap=True, signer=market.payee
    )
    assert last.amount == 3_000
    assert await client.accounts.balance(market.payee_account, signer=market.payee) == 3_000
    flat = await client.holds.reserve(*accounts, 5)
    assert await client.holds.get_terms([flat.id]) == [None]
    with pytest.raises(LookupError):
        await client.holds.capture_usage(flat.id, "input=1", signer=market.payee)


def _many(shop: CardSeller, count: int) -> list[Price]:
    """Lines at different times and thresholds, which do not overlap."""
    return [
        Price(
            NO_CARD,
            shop.name(NameKind.MODEL, ("m-small", "m-large")[number % 2]),
            shop.name(NameKind.METER, ("input", "output", "cache_read")[number // 2 % 3]),
            1_000_000 + number,
            shop.name(NameKind.TIER, ("standard", "batch")[number // 6 % 2]),
            window=Window(place // 7 * 20, place // 7 * 20 + 20, 1 << place % 7),
            above=number // 768 + 1,
        )
        for number in range(count)
        for place in [number // 12 % 64]
    ]


def _only_once(send: Callable[..., Awaitable[Receipt]]) -> Callable[..., Awaitable[Receipt]]:
    """Sends one envelope, then simulates a network failure."""
    sent: list[Receipt] = []

    async def sending(*arguments: object, **options: object) -> Receipt:
        if sent:
            raise errors.ConnectionFailed("The network is gone.")
        sent.append(await send(*arguments, **options))
        return sent[0]

    return sending


@pytest.mark.parametrize("fails", [False, True])
async def test_interrupted_multi_envelope_card_publication_resumes(
    market: Market, monkeypatch: pytest.MonkeyPatch, fails: bool
) -> None:
    monkeypatch.setattr("tallystick.resources.cards.MAX_RECORDS", 100)
    shop = await CardSeller.open(market)
    lines = _many(shop, 60)
    if fails:
        with monkeypatch.context() as patch:
            submitter = market.client._connection.submitter
            patch.setattr(submitter, "begin", _only_once(submitter.begin))
            with pytest.raises(errors.ConnectionFailed):
                await shop.publish(lines)
        (begun,) = await market.client.cards(signer=market.payee)
        assert not begun.is_published
        assert await market.client.cards() == []  # hidden from the payer
    card = await shop.publish(lines)
    listed = await _listed(market, card)
    assert listed.row.is_published
    assert [line.price for line in listed.lines] == [line.price for line in lines]
    if fails:
        assert card == begun.card


async def test_more_lines_than_a_card_can_have_are_refused(market: Market) -> None:
    shop = await CardSeller.open(market)
    with pytest.raises(errors.InvalidArgument, match="4,096"):
        await shop.publish([shop.line("m-small", "input", 1)] * 4_097)


async def test_a_card_that_waits_says_when_it_starts(market: Market) -> None:
    shop = await CardSeller.open(market)
    lines = [shop.line("m-small", "input", 1)]
    made = await market.client.cards.publish(market.unit, lines, signer=market.payee)
    start_s = market.cluster.ledger.state.cards[made.id].effective_from_ns // 10**9
    with pytest.raises(Unpriced) as raised:
        await market.client.cards.current(market.payee, "m-small")
    assert f"at {datetime.fromtimestamp(start_s, UTC):%Y-%m-%d %H:%M:%S}" in raised.value.message


async def test_a_service_follows_price_changes(market: Market) -> None:
    shop = await CardSeller.open(market)
    with pytest.raises(Unpriced, match="not on any of this provider's rate cards"):
        await market.client.cards.current(market.payee, "m-small")
    first = await small_card(shop)
    found = await market.client.cards.current(market.payee, "m-small")
    assert found.row.card == first
    assert found.terms("m-small").model == shop.name(NameKind.MODEL, "m-small")
    reads = [node.reads for node in market.cluster.nodes]
    assert await market.client.cards.current(market.payee, "m-small") is found
    assert [node.reads for node in market.cluster.nodes] == reads
    for_all = [shop.line(model, "input", 9_000_000) for model in ("m-small", "m-large")]
    second = await shop.publish(for_all, supersedes=first)
    by_id = shop.name(NameKind.MODEL, "m-small")
    for model in ("m-small", by_id):
        now = await market.client.cards.current(market.payee.principal, model)
        assert now.row.card == second
        assert {line.model for line in now.lines} == {by_id}
    with pytest.raises(Unpriced):
        await market.client.cards.current(market.payer, "m-small")
