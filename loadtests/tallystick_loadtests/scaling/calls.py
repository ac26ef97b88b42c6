"""Generates finished calls: holds with a rate card's terms, and their final captures."""

import itertools
import time
from collections.abc import Iterator
from typing import Final

from tallystick_cluster.funded_principals import Plan, Population, plan_population
from tallystick_ledger.ids import AccountId, CardId, HoldId, LedgerId, NameId, TimestampNs
from tallystick_ledger.limits import ID_BYTES
from tallystick_ledger.records import Capture, CaptureSource, CardTerms, Reserve
from tallystick_ledger.signing.keys import SigningKey
from tallystick_loadtests.metered_workloads import build_usage
from tallystick_loadtests.rate_card_setup import INPUT_PRICE, OUTPUT_PRICE, with_cards

CONSUMERS: Final = 200
CALLS_PER_ENVELOPE: Final = 100
_TOKENS_IN, _TOKENS_OUT = 800, 200
COST: Final = _TOKENS_IN * INPUT_PRICE + _TOKENS_OUT * OUTPUT_PRICE
_HOLD_NS: Final = 3_600 * 10**9
_HOLD_FIELD: Final = Capture.LAYOUT.slice_of("hold")
_ANY_HOLD: Final = HoldId(b"\x01" * ID_BYTES)


def plan_market(ledger_id: LedgerId, operator: SigningKey) -> Plan:
    """Plans the consumers, and as the last party a provider with a rate card."""
    plan = plan_population(ledger_id, operator, parties=CONSUMERS + 1, accounts_each=1)
    return with_cards(plan, payees=1)


def call_envelopes(population: Population, payee: AccountId, count: int) -> Iterator[bytes]:
    """Yields the envelopes of `count` calls that pay into an account of the provider."""
    *consumers, provider = population.parties
    offers = population.offers
    if offers is None:
        raise ValueError("calls require a published rate card")
    terms = CardTerms(CardId(offers.cards), NameId(offers.model))
    usage = build_usage(offers, _TOKENS_IN, _TOKENS_OUT)
    capture = Capture(_ANY_HOLD, COST, CaptureSource.PROVIDER_REPORTED, final=True, usage=usage)
    for first, consumer in zip(range(0, count, CALLS_PER_ENVELOPE), itertools.cycle(consumers)):
        holds, captures = consumer.draft(population.ledger_id), provider.draft(population.ledger_id)
        expiry_ns = TimestampNs(time.time_ns() + _HOLD_NS)
        reserve = Reserve(consumer.account_ids[0], payee, 2 * COST, expiry_ns, terms=terms)
        # Encoding each record separately would take longer than the jobs that are measured.
        reserve_bytes = reserve.encode(holds.nonces(reserve.nonce_bytes))
        capture_bytes = bytearray(capture.encode(captures.nonces(capture.nonce_bytes)))
        for _ in range(min(CALLS_PER_ENVELOPE, count - first)):
            capture_bytes[_HOLD_FIELD] = holds.id_at(holds.add_encoded(reserve_bytes))
            captures.add_encoded(bytes(capture_bytes))
        yield holds.seal().envelope
        yield captures.seal().envelope
