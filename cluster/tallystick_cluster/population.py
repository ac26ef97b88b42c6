"""The payers of a load test: principals with keys, accounts of one unit, and money in them.

A population is made of envelopes in groups; each group needs those before it. It can be written to
a file, so that other processes can sign for it. Its keys guard no value.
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

# Ten seconds below what a genesis allows by default.
LIFETIME_NS: Final = 590_000_000_000
FUNDS: Final = 1 << 60


@dataclass(frozen=True, slots=True)
class Party:
    """One payer.

    Attributes:
        seed: 32 bytes of its key.
        principal: Its id.
        accounts: 16 bytes for each of its accounts.
    """

    seed: bytes
    principal: PrincipalId
    accounts: bytes

    def draft(self, ledger_id: LedgerId) -> Draft:
        """Begins an envelope of its own, which is valid for nearly ten minutes."""
        signer = Signer(SigningKey(self.seed), self.principal)
        return Draft(ledger_id, signer, LIFETIME_NS / 1e9, MACHINE)

    @property
    def account_ids(self) -> list[AccountId]:
        """Its accounts, one by one."""
        return [
            AccountId(self.accounts[at : at + ID_BYTES])
            for at in range(0, len(self.accounts), ID_BYTES)
        ]


@dataclass(frozen=True, slots=True)
class Payee:
    """A payee that redeems vouchers.

    Attributes:
        seed: 32 bytes of its key.
        channels: 16 bytes for the id of each channel that pays it.
        channel_seeds: 32 bytes for the key of each of these, which is the payer's.
    """

    seed: bytes
    channels: bytes
    channel_seeds: bytes


@dataclass(frozen=True, slots=True)
class Offers:
    """What the payees sell by cards.

    Attributes:
        model: 16 bytes of its name.
        meters: Likewise, of tokens in and of tokens out.
        cards: 16 bytes for the card of each payee.
        priced_from_ns: When all of them are in force.
    """

    model: bytes
    meters: tuple[bytes, bytes]
    cards: bytes
    priced_from_ns: int


@dataclass(frozen=True, slots=True)
class Population:
    """All payers of one load test.

    Attributes:
        ledger_id: The ledger's id, 32 bytes.
        parties: The payers, each with equally many accounts.
        payees: Payees of channels, if there are any; they are not written to a file.
        offers: What is sold by cards, if anything; likewise.
    """

    ledger_id: LedgerId
    parties: tuple[Party, ...]
    payees: tuple[Payee, ...] = ()
    offers: Offers | None = None

    def write(self, path: Path) -> None:
        """Writes a JSON file that only its owner can read."""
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
        """Reads what `write` wrote."""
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
    """A population and the envelopes that make it.

    Attributes:
        population: The payers.
        groups: Envelopes that register everybody; each group needs the ones before.
        unit: What all accounts are of.
    """

    population: Population
    groups: tuple[tuple[bytes, ...], ...]
    unit: UnitId


def fresh_id() -> EnvelopeId:
    """An envelope id made now."""
    return new_envelope_id(time.time_ns() // 1_000_000, os.urandom(ID_RANDOM_BYTES))


def sealed(ledger_id: LedgerId, key: SigningKey, envelope_id: EnvelopeId, records: bytes) -> bytes:
    """A signed envelope that is valid for nearly ten minutes."""
    return seal(key, ledger_id, envelope_id, TimestampNs(time.time_ns() + LIFETIME_NS), records)


def plan_population(
    ledger_id: LedgerId,
    operator: SigningKey,
    *,
    parties: int,
    accounts_each: int,
    funds: int = FUNDS,
) -> Plan:
    """Makes principals, a unit, accounts and money.

    Args:
        ledger_id: The ledger's id.
        operator: The only operator key of its genesis.
        parties: How many principals pay.
        accounts_each: Accounts of each.
        funds: What is issued to each account.
    """
    owner = Party(operator.seed, operator_principal(ledger_id, 0), b"")
    registration, making = owner.draft(ledger_id), owner.draft(ledger_id)
    registered = [_register(registration) for _ in range(parties + 1)]
    issuer = registered.pop()
    # Symbols are taken once for all; a ledger may be loaded more than once.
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
        for group in ([registration], [making], openings, issues)
    )
    return Plan(Population(ledger_id, tuple(made)), groups, unit)


def _register(registration: Draft) -> Party:
    """Somebody new, without accounts."""
    key, principal = SigningKey(os.urandom(32)), PrincipalId(registration.next_id())
    possession = prove_possession(key, registration.ledger_id, principal)
    registration.add(Principal(PrincipalType.ORGANISATION, key.public_key, possession, principal))
    return Party(key.seed, principal, b"")
