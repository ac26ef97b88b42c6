"""Adds payment channels to a load test's setup plan.

Each payer opens one channel to each payee. It first adds a CHANNEL key, then reserves the deposit.
Any process with those keys can sign vouchers.
"""

import os
from dataclasses import replace
from typing import Final

from tallystick_cluster.funded_principals import Payee, Plan
from tallystick_ledger.limits import SEED_BYTES
from tallystick_ledger.records import Channel, Key, KeyOperation, Scope
from tallystick_ledger.signing.keys import SigningKey, prove_possession

CHALLENGE_NS: Final = 3_600_000_000_000


def with_channels(plan: Plan, payees: int, deposit: int) -> Plan:
    """Extends a plan so that all other parties open channels to the last `payees`.

    Each party needs at least `payees` accounts, because a payer's channel to payee *j* pays from
    its account *j*. The returned plan has the additional envelopes, and its population has
    `payees`.
    """
    population = plan.population
    ledger_id, parties = population.ledger_id, population.parties
    paid = [party.account_ids[0] for party in parties[-payees:]]
    keys: list[bytes] = []
    openings: list[bytes] = []
    opened: list[list[tuple[bytes, bytes]]] = [[] for _ in paid]
    for payer in parties[:-payees]:
        adding, opening = payer.draft(ledger_id), payer.draft(ledger_id)
        for row, own, payee in zip(opened, payer.account_ids, paid, strict=False):
            key = SigningKey(os.urandom(SEED_BYTES))
            adding.add(
                Key(
                    operation=KeyOperation.ADD,
                    key=key.public_key,
                    principal=payer.principal,
                    scope=Scope.CHANNEL,
                    possession=prove_possession(key, ledger_id, payer.principal),
                )
            )
            channel = Channel(own, payee, deposit, CHALLENGE_NS, key.public_key)
            row.append((opening.add_creating(channel), key.seed))
        keys.append(adding.seal().envelope)
        openings.append(opening.seal().envelope)
    made = tuple(
        Payee(party.seed, b"".join(each for each, _ in row), b"".join(seed for _, seed in row))
        for party, row in zip(parties[-payees:], opened, strict=True)
    )
    groups = (*plan.groups, tuple(keys), tuple(openings))
    return Plan(replace(population, payees=made), groups, plan.unit)
