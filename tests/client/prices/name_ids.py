"""Ids for the names in a catalog's rate card."""

import hashlib

from tallystick.prices import ANY, Meter
from tallystick.prices.ledger_records import Names
from tallystick.prices.price_lines import STANDARD
from tallystick.prices.rate_card import Card
from tallystick_ledger.ids import NameId


def _id(text: str) -> NameId:
    return NameId(hashlib.sha256(text.encode()).digest()[:16])


def names_of(card: Card) -> Names:
    tiers = {line.tier for line in card.lines} | {STANDARD}
    regions = {line.region for line in card.lines} - {ANY}
    return Names(
        {model: _id(f"model {model}") for model in card.models},
        {meter: _id(f"meter {meter.label}") for meter in Meter},
        {tier: _id(f"tier {tier}") for tier in tiers},
        {region: _id(f"region {region}") for region in regions},
    )
