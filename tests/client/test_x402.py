"""An x402 payment is one signed hold, for exactly what was offered."""

import json
from base64 import b64encode
from types import SimpleNamespace

import pytest
from tests.client.memory_network import in_memory

import tallystick as ts
from tallystick.texts.address_book import AccountEntry, UnitEntry
from tallystick.x402 import X402Offer, X402Payment
from tallystick_ledger.ids import object_id

pytestmark = in_memory

TERMS = ts.CardTerms(b"c" * 16, b"m" * 16, (b"t" * 16,), overrun=ts.Overrun.CAP)


def header(payload):
    return b64encode(json.dumps({"payload": payload}).encode()).decode()


@pytest.fixture
def pay(market):
    """Returns the payload for an offer of 700 for 90 seconds, with some fields changed."""
    book = market.client._connection.ids.book
    book.units |= {"EUR": UnitEntry(b"e" * 16, 2), "TOKEN": UnitEntry(market.unit, 3)}
    book.accounts["a.eur"] = AccountEntry(b"a" * 16, "EUR")
    book.accounts["a.token"] = AccountEntry(market.payer_account, "TOKEN")
    scheme = ts.X402Scheme(market.client, "a.token")
    offer = X402Offer(market.unit, market.payee_account, 700, 90, TERMS)
    fields = offer.requirements(market.client.ledger_id)
    fields |= {"pay_to": fields["payTo"], "max_timeout_seconds": fields["maxTimeoutSeconds"]}
    return lambda **changes: scheme.create_payment_payload(SimpleNamespace(**fields | changes))


async def test_a_wallet_reserves_the_offer_in_its_own_unit_for_at_most_an_hour(market, pay):
    ledger_id = market.client.ledger_id
    for changes, life_s in (({}, 90), ({"max_timeout_seconds": 3_601}, 3_600)):
        payment = X402Payment.read(header(pay(**changes)), ledger_id)
        expiry_ns = market.cluster.clock() + life_s * 10**9
        assert payment.reserve == ts.Reserve(*market.accounts, 700, expiry_ns, terms=TERMS)
        envelope_id = ts.Stored.from_bytes(payment.envelope).envelope_id
        assert payment.hold == object_id(ledger_id, market.payer.principal, envelope_id, 0)
    for wrong in ({"asset": "65" * 16}, {"network": "tally:00"}, {"amount": "7.5"}, {"extra": {}}):
        with pytest.raises(ts.InvalidArgument):
            pay(**wrong)


async def test_a_payment_is_one_signed_hold_for_this_ledger(market, pay):
    good, ledger_id = pay(), market.client.ledger_id
    payment, draft = X402Payment.read(header(good), ledger_id), market.client.draft()
    draft.add(payment.reserve)
    draft.add(ts.Transfer(*market.accounts, 1))
    unsigned = payment.envelope[:192] + bytes(64) + payment.envelope[256:]
    envelopes = draft.seal().envelope, market.payment(1).envelope, unsigned
    changes = [{"envelope": b64encode(each).decode()} for each in envelopes]
    changes += {"principal": "00"}, {"principal": 7}, {"padding": "x" * 16_384}
    for wrong in ("?", header({}), *(header(good | each) for each in changes)):
        with pytest.raises(ts.InvalidArgument):
            X402Payment.read(wrong, ledger_id)
    with pytest.raises(ts.InvalidArgument):
        X402Payment.read(header(good), b"l" * 32)
