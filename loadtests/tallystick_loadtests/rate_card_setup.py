"""Adds rate cards and mandates to a load test's setup plan.

Each payee publishes a card that prices one model by input and output tokens. The names are
registered first, then each card is drafted and published in one envelope. Metering must wait for
the notice period, until `Offers.priced_from_ns`.
"""

import time
from dataclasses import replace
from typing import Final

from tallystick_cluster.funded_principals import FUNDS, Offers, Party, Plan
from tallystick_ledger.ids import CardId, MandateId, NameId, TimestampNs
from tallystick_ledger.limits import MIN_NOTICE_NS, PRICE_UNITS
from tallystick_ledger.proofs.merkle import root_of_hashes
from tallystick_ledger.records import Card, CardPublish, Mandate, Name, NameKind, Price
from tallystick_ledger.time_zones import DAY_NS

MODEL: Final = "model"
# Minor units per token.
INPUT_PRICE: Final = 3
OUTPUT_PRICE: Final = 15
# Added to the notice period to allow for setup time and clock skew.
_MARGIN_NS: Final = 10_000_000_000
_NAMES: Final = (
    (NameKind.MODEL, MODEL),
    (NameKind.METER, "input"),
    (NameKind.METER, "output"),
)


def with_cards(plan: Plan, payees: int) -> Plan:
    """Extends a plan so that each of the last `payees` parties publishes a rate card.

    The returned plan has the additional envelopes, and its population has `offers`.
    """
    population = plan.population
    sellers = population.parties[-payees:]
    starts_ns = TimestampNs(time.time_ns() + MIN_NOTICE_NS + _MARGIN_NS)
    naming = sellers[0].draft(population.ledger_id)
    model, first, second = (naming.add_creating(Name(kind, text)) for kind, text in _NAMES)
    made = [
        _build_card(plan, seller, (NameId(model), NameId(first), NameId(second)), starts_ns)
        for seller in sellers
    ]
    offers = Offers(
        model,
        (first, second),
        b"".join(card for card, _ in made),
        starts_ns,
    )
    groups = (*plan.groups, (naming.seal().envelope,), tuple(envelope for _, envelope in made))
    return Plan(replace(population, offers=offers), groups, plan.unit)


def with_mandates(plan: Plan) -> Plan:
    """Extends a plan so that all other parties give the last one a mandate for a day."""
    population = plan.population
    *payers, payee = population.parties
    expires_at_ns = TimestampNs(time.time_ns() + DAY_NS)
    mandates, envelopes = [], []
    for payer in payers:
        draft = payer.draft(population.ledger_id)
        mandate = Mandate(payer.account_ids[0], payee.principal, FUNDS, FUNDS, expires_at_ns)
        mandates.append(MandateId(draft.add_creating(mandate)))
        envelopes.append(draft.seal().envelope)
    groups = (*plan.groups, tuple(envelopes))
    return Plan(replace(population, mandates=tuple(mandates)), groups, plan.unit)


def _build_card(
    plan: Plan, seller: Party, names: tuple[NameId, NameId, NameId], starts_ns: TimestampNs
) -> tuple[CardId, bytes]:
    draft = seller.draft(plan.population.ledger_id)
    card = CardId(draft.next_id())
    model, first, second = names
    lines = [
        Price(card, model, first, INPUT_PRICE * PRICE_UNITS),
        Price(card, model, second, OUTPUT_PRICE * PRICE_UNITS),
    ]
    root = root_of_hashes(line.leaf_hash for line in lines)
    for record in (Card(plan.unit, starts_ns, len(lines), root), *lines, CardPublish(card)):
        draft.add(record)
    return card, draft.seal().envelope
