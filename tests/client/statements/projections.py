"""Builds projections of sample histories."""

from random import Random

import pytest
from tests.client.statements.calls import LEDGER, OWNER, SHOP, UNIT, an_id
from tests.client.statements.histories import Told

from tallystick.statements.sqlite_projection import Projection

BLOCKS = 40
END_NS = 2**63 - 1
SEEDS = [7, *(pytest.param(seed, marks=pytest.mark.thorough) for seed in range(20, 23))]
ACME, BETA, SMALL, LARGE, KEY, OTHER_KEY = map(an_id, range(6))


def project(made: Told, rng: Random | None = None) -> Projection:
    """Projects all histories. With `rng`, uses pages of random length and repeats some."""
    projection = Projection(":memory:", made.ledger_id)
    for row in made.state.accounts:
        projection.add(row.account, row.owner, row.unit)
        entries = made.histories[row.account]
        at = 0
        while at < len(entries):
            size = len(entries) if rng is None else rng.randint(1, 4)
            page = entries[max(0, at - (rng.randint(0, 2) if rng else 0)) : at + size]
            projection.book(row.account, page, entries[min(at + size, len(entries)) - 1].sequence)
            at += size
    return projection


def booked(calls, path=":memory:"):
    projection = Projection(path, LEDGER)
    projection.add(SHOP, OWNER, UNIT)
    projection.book(SHOP, calls.entries, 0)
    return projection
