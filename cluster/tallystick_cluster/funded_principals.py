"""Generates principals with funded accounts for load tests and demos.

A population is created by groups of envelopes, where each group depends on the previous ones. It
can be saved to a file so that other processes can sign with its keys, which protect nothing of
value.
"""

import json
import os
import time
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final, Self

from tallystick.building.draft import Draft
from tallystick.environment import MACHINE
from tallystick.keys.keyfile import Signer
from tallystick_ledger.encoding.envelope import seal
from tallystick_ledger.ids import (
    AccountId,
    Amount,
    EnvelopeId,
    LedgerId,
    MandateId,
    PrincipalId,
    TimestampNs,
    UnitId,
    new_envelope_id,
    operator_principal,
)
from tallystick_ledger.limits import ID_BYTES, ID_RANDOM_BYTES, MAX_RECORDS
from tallystick_ledger.records import (
    Account,
    AccountOperation,
    Issue,
    Principal,
    PrincipalType,
    Unit,
)
from tallystick_ledger.signing.keys import SigningKey, prove_possession

# Ten seconds below the default maximum envelope lifetime.
LIFETIME_NS: Final = 590_000_000_000
FUNDS: Final = 1 << 60
_REGISTERED_AT_ONCE: Final = 2_500  # fits in one envelope


@dataclass(frozen=True, slots=True)
class Party:
    """A generated principal with its key seed and concatenated account IDs.

    The seed is 32 bytes, and each account ID is 16.
    """

    seed: bytes
    principal: PrincipalId
    accounts: bytes

    @property
    def signer(self) -> Signer:
        return Signer(SigningKey(self.seed), self.principal)

    def draft(self, ledger_id: LedgerId) -> Draft:
        """Starts an envelope that the party signs, valid for nearly ten minutes."""
        return Draft(ledger_id, self.signer, LIFETIME_NS / 1e9, MACHINE)

    @property
    def account_ids(self) -> list[AccountId]:
        return [
            AccountId(self.accounts[at : at + ID_BYTES])
            for at in range(0, len(self.accounts), ID_BYTES)
        ]


@dataclass(frozen=True, slots=True)
class Payee:
    """A generated payee's key seed, and the concatenated IDs and key seeds of its payment channels.

    Each seed is 32 bytes, and each channel ID is 16. The channel keys belong to the payers.
    """

    seed: bytes
    channels: bytes
    channel_seeds: bytes


@dataclass(frozen=True, slots=True)
class Offers:
    """The model, meters (input and output tokens) and rate cards for metered traffic.

    IDs have 16 bytes, and `cards` concatenates one per payee. All are in effect at
    `priced_from_ns`.
    """

    model: bytes
    meters: tuple[bytes, bytes]
    cards: bytes
    priced_from_ns: int


@dataclass(frozen=True, slots=True)
class Population:
    """The generated principals on one ledger for a load test or demo, with optional channels and
    rate cards.

    All parties have the same number of accounts. `write` saves only the ledger ID and the parties.
    """

    ledger_id: LedgerId
    parties: tuple[Party, ...]
    payees: tuple[Payee, ...] = ()
    offers: Offers | None = None
    mandates: tuple[MandateId, ...] = ()

    def write(self, path: Path) -> None:
        """Saves the ledger ID and the parties to a file that only the owner can read."""
        content = {
            "ledger_id": self.ledger_id.hex(),
            "parties": [
                {
                    "seed": party.seed.hex(),
                    "principal": party.principal.hex(),
                    "accounts": party.accounts.hex(),
                }
                for party in self.parties
            ],
        }
        path.touch(mode=0o600)
        path.write_text(json.dumps(content))

    @classmethod
    def read(cls, path: Path) -> Self:
        content = json.loads(path.read_text())
        parties = tuple(
            Party(
                bytes.fromhex(each["seed"]),
                PrincipalId(bytes.fromhex(each["principal"])),
                bytes.fromhex(each["accounts"]),
            )
            for each in content["parties"]
        )
        return cls(LedgerId(bytes.fromhex(content["ledger_id"])), parties)


@dataclass(frozen=True, slots=True)
class Plan:
    """A set of generated principals and accounts, and the signed envelopes that create them.

    Each group of envelopes depends on the previous groups. All accounts are in `unit`.
    """

    population: Population
    groups: tuple[tuple[bytes, ...], ...]
    unit: UnitId


def fresh_id() -> EnvelopeId:
    """Returns a new envelope ID based on the current time."""
    return new_envelope_id(time.time_ns() // 1_000_000, os.urandom(ID_RANDOM_BYTES))


def sign_envelope(
    ledger_id: LedgerId, key: SigningKey, envelope_id: EnvelopeId, records: bytes
) -> bytes:
    """Signs encoded records into an envelope that is valid for `LIFETIME_NS`."""
    return seal(key, ledger_id, envelope_id, TimestampNs(time.time_ns() + LIFETIME_NS), records)


def plan_population(
    ledger_id: LedgerId,
    operator: SigningKey,
    *,
    parties: int,
    accounts_each: int,
    funds: int = FUNDS,
    principal: PrincipalId | None = None,
) -> Plan:
    """Signs the envelopes that create a unit, a set of payers, and the payers' accounts.

    Each account is issued `funds`. `principal` is the operator's, by default that of the first
    operator in the genesis.
    """
    owner = Party(operator.seed, principal or operator_principal(ledger_id, 0), b"")
    making = owner.draft(ledger_id)
    registrations = [owner.draft(ledger_id) for _ in range(parties // _REGISTERED_AT_ONCE + 1)]
    registered = [_register(registrations[x // _REGISTERED_AT_ONCE]) for x in range(parties + 1)]
    issuer = registered.pop()
    # Symbols must be unique, and a ledger may be load-tested more than once.
    record = Unit(exponent=0, issuer=issuer.principal, symbol=f"L{os.urandom(4).hex().upper()}")
    unit = UnitId(making.add_creating(record))
    openings: list[Draft] = []
    made: list[Party] = []
    for party in registered:
        accounts: list[bytes] = []
        for start in range(0, accounts_each, MAX_RECORDS):
            opening = party.draft(ledger_id)
            accounts += [
                opening.add_creating(Account(operation=AccountOperation.OPEN, unit=unit))
                for _ in range(min(MAX_RECORDS, accounts_each - start))
            ]
            openings.append(opening)
        made.append(replace(party, accounts=b"".join(accounts)))
    issues: list[Draft] = []
    for number, account in enumerate(each for party in made for each in party.account_ids):
        if number % MAX_RECORDS == 0:
            issues.append(issuer.draft(ledger_id))
        issues[-1].add(Issue(unit=unit, credit_account=account, amount=Amount(funds)))
    groups = tuple(
        tuple(draft.seal().envelope for draft in group)
        for group in (registrations, [making], openings, issues)
    )
    return Plan(Population(ledger_id, tuple(made)), groups, unit)


def _register(registration: Draft) -> Party:
    key, principal = SigningKey(os.urandom(32)), PrincipalId(registration.next_id())
    possession = prove_possession(key, registration.ledger_id, principal)
    registration.add(Principal(PrincipalType.ORGANISATION, key.public_key, possession, principal))
    return Party(key.seed, principal, b"")
