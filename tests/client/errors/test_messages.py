"""Explanations of rejections that services can show to their customers."""

from pathlib import Path

import pytest
from tests.client.conftest import Market
from tests.client.fake_node import Manner
from tests.client.memory_network import in_memory
from tests.client.resources.sellers import CardSeller, small_card

from tallystick import AsyncClient, Overrun, errors
from tallystick.texts.address_book import AccountEntry, UnitEntry, load_book
from tallystick_ledger.records import Transfer


async def test_insufficient_funds_error_states_the_amount(market: Market, tmp_path: Path) -> None:
    accounts = (market.payer_account, market.payee_account)
    with pytest.raises(errors.InsufficientFunds) as caught:
        await market.client.payments.transfer(*accounts, 2_000_000)
    error = caught.value
    assert (error.needed, error.account) == (2_000_000, market.payer_account)
    assert error.message == "The balance is too low."
    assert error.details == (
        f"The account {market.payer_account.hex()} does not have 2000000 minor units."
    )
    book = load_book(tmp_path)
    book.units["TOKEN"] = UnitEntry(market.unit, 3)
    book.accounts["payer.token"] = AccountEntry(market.payer_account, "TOKEN")
    book.save()
    async with AsyncClient(
        market.cluster.endpoints,
        market.cluster.genesis,
        tls=None,
        signer=market.payer,
        surroundings=market.surroundings,
        address_book=tmp_path,
    ) as client:
        with pytest.raises(errors.InsufficientFunds) as caught:
            await client.holds.reserve(*accounts, 1_000_001)
        assert caught.value.details == "The account payer.token does not have 1000.001 TOKEN."
        assert caught.value.message == "The balance is too low for 1000.001 TOKEN."
        await client.holds.reserve(*accounts, 999_999)
        with pytest.raises(errors.FundsHeld) as held:
            await client.payments.transfer(*accounts, 2)
        assert held.value.details == (
            "The account payer.token does not have 0.002 TOKEN available, because holds reserve "
            "too much of its balance."
        )
        assert held.value.message == (
            "The balance is too low for 0.002 TOKEN while other requests are in progress."
        )
        (tmp_path / "tallystick-book.json").write_text("{")
        # not an error about a damaged address book
        with pytest.raises(errors.InsufficientFunds) as caught:
            await client.payments.transfer(*accounts, 2_000_000)
        assert caught.value.needed == 2_000_000


async def test_error_uses_the_cards_unit_for_an_unnamed_account(
    market: Market, tmp_path: Path
) -> None:
    """This applies to a service's customers, since its address book only has units."""
    shop = await CardSeller.open(market)
    card = await small_card(shop)
    book = load_book(tmp_path)
    book.units["TOKEN"] = UnitEntry(market.unit, 3)
    book.save()
    accounts = (market.payer_account, market.payee_account)
    async with AsyncClient(
        market.cluster.endpoints,
        market.cluster.genesis,
        tls=None,
        signer=market.payer,
        surroundings=market.surroundings,
        address_book=tmp_path,
    ) as client:
        listed = await client.cards.read(card)
        assert listed is not None
        terms = listed.terms("m-small")
        with pytest.raises(errors.InsufficientFunds) as caught:
            await client.holds.reserve(*accounts, 2_000_000, terms=terms)
        assert caught.value.message == "The balance is too low for 2000.00 TOKEN."
        async with client.holds.reserve(*accounts, 10, terms=terms, payee=market.payee) as hold:
            await hold.observe_usage("input=4")
            with pytest.raises(errors.HoldExhausted, match=r"no more than 0\.01 TOKEN") as cut:
                await hold.observe_usage("input=6")
            assert cut.value.pinned == 8


async def test_an_exhausted_hold_counts_its_debt_limit_as_covered(market: Market) -> None:
    listed = await market.client.cards.read(await small_card(await CardSeller.open(market)))
    terms = listed.terms("m-small", overrun=Overrun.DEBT, debt_limit=5)
    accounts = (market.payer_account, market.payee_account)
    async with market.client.holds.reserve(*accounts, 10, terms=terms, payee=market.payee) as hold:
        with pytest.raises(errors.HoldExhausted) as cut:
            await hold.observe_usage("input=8")  # costs 16
    assert (cut.value.message, cut.value.pinned) == ("The hold covers no more than 15.", 0)


async def test_error_has_a_record_index_only_for_multi_record_envelopes(market: Market) -> None:
    accounts = (market.payer_account, market.payee_account)
    draft = market.client.draft()
    draft.add(Transfer(*accounts, 1))
    draft.add(Transfer(*accounts, 2_000_000))
    receipt = await market.client.submit(draft.seal())
    with pytest.raises(errors.InsufficientFunds, match=r"^INSUFFICIENT_FUNDS: Record 1: "):
        receipt.require_ok()
    with pytest.raises(errors.HoldNotFound) as caught:
        await market.client.holds.capture(bytes(16).hex(), 1)
    assert caught.value.message == caught.value.refusal.meaning


@in_memory
async def test_error_message_omits_node_addresses_and_envelope_ids(market: Market) -> None:
    accounts = (market.payer_account, market.payee_account)
    nodes = market.cluster.nodes
    for node in nodes:
        node.manners.extend([Manner.BREAK] * 1_000)
    with pytest.raises(errors.OutcomeUnknown) as unknown:
        await market.client.payments.transfer(*accounts, 1, deadline_s=0.2)
    for node in nodes:
        await node.stop()
    async with market.new_client() as client:
        with pytest.raises(errors.ConnectionFailed) as unreachable:
            await client.payments.transfer(*accounts, 1, deadline_s=0.2)
    assert unknown.value.message == "The outcome of this payment is not known yet."
    assert unknown.value.envelope_id.hex() in unknown.value.details
    assert unreachable.value.message == "Payments are not available at the moment."
    assert "127.0.0.1:" in unreachable.value.details
    assert unreachable.value.details in str(unreachable.value)
