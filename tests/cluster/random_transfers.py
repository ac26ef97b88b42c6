"""Generates random transfers against a local cluster.

`setup_traffic` registers funded principals on a running cluster, and `RandomTransfers.envelope`
creates one transfer at a time. Parties and amounts come from the caller's random generator. IDs and
nonces use system randomness, because they must never repeat.
"""

import os
import random
from dataclasses import dataclass
from typing import Final

from tallystick.keys.keyfile import Signer
from tallystick_cluster.funded_principals import fresh_id, plan_population, sign_envelope
from tallystick_cluster.layout import ClusterLayout
from tallystick_cluster.raw_submission import submit_all
from tallystick_ledger.encoding.envelope import HEADER
from tallystick_ledger.ids import (
    AccountId,
    Amount,
    LedgerId,
    PrincipalId,
    UnitId,
)
from tallystick_ledger.limits import NONCE_BYTES
from tallystick_ledger.records import (
    Transfer,
)
from tallystick_ledger.signing.keys import SigningKey

PARTIES: Final = 8
MAX_TRANSFER: Final = 1_000
# The signer's public key in an envelope's header.
SIGNER: Final = HEADER.slice_of("signer")


@dataclass(frozen=True, slots=True)
class Party:
    key: SigningKey
    principal: PrincipalId
    account: AccountId


@dataclass(frozen=True, slots=True)
class RandomTransfers:
    """A set of funded parties that make random transfers to each other."""

    ledger_id: LedgerId
    unit: UnitId
    parties: tuple[Party, ...]

    def party_of(self, key: bytes) -> Party:
        return next(party for party in self.parties if party.key.public_key == key)

    def signer_of(self, envelope: bytes) -> Signer:
        party = self.party_of(envelope[SIGNER])
        return Signer(party.key, party.principal)

    def envelope(self, generator: random.Random) -> bytes:
        """Returns a signed envelope with one random transfer between two parties."""
        payer, payee = generator.sample(self.parties, 2)
        amount = Amount(generator.randint(1, MAX_TRANSFER))
        record = Transfer(payer.account, payee.account, amount).encode(os.urandom(NONCE_BYTES))
        return sign_envelope(self.ledger_id, payer.key, fresh_id(), record)


def setup_traffic(layout: ClusterLayout) -> RandomTransfers:
    """Creates a unit and `PARTIES` funded parties on the cluster.

    Raises:
        ClusterError: A record was rejected, or there is no leader.
    """
    ledger_id = layout.ledger_id
    plan = plan_population(ledger_id, layout.operator_key, parties=PARTIES, accounts_each=1)
    submit_all(layout, (b"".join(group) for group in plan.groups))
    parties = tuple(
        Party(SigningKey(each.seed), each.principal, *each.account_ids)
        for each in plan.population.parties
    )
    return RandomTransfers(ledger_id, plan.unit, parties)
