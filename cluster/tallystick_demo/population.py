"""Registers the demo's principals, units and accounts through the SDK.

    operator (of the genesis) ── registers ──▶ issuer, providers, consumers; units USD and TOKEN
    each party (OWNER key)    ── opens ──────▶ an account of each unit; adds the key that works
    issuer                    ── issues ─────▶ each consumer's deposit of money and of tokens

The keys that work every day are not the OWNER keys: a consumer reserves with a SPEND key, a
provider captures with a METER key. USD counts in nano-USD (exponent 9), TOKEN in whole tokens.
"""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from tallystick import AsyncClient, Signer
from tallystick_demo.plan import Consumer, Plan
from tallystick_ledger.ids import AccountId, UnitId
from tallystick_ledger.limits import SEED_BYTES
from tallystick_ledger.records import PrincipalType, Scope
from tallystick_ledger.signing.keys import SigningKey

MONEY_SYMBOL: Final = "USD"
MONEY_EXPONENT: Final = 9
TOKEN_SYMBOL: Final = "TOKEN"  # noqa: S105 - the name of a unit
TOKEN_EXPONENT: Final = 0

Entropy = Callable[[int], bytes]


@dataclass(frozen=True, slots=True)
class Party:
    """A provider or consumer.

    Attributes:
        name: As in the plan.
        owner: Its OWNER key.
        worker: Its SPEND or METER key.
        money: Its account of nano-USD.
        tokens: Its account of tokens.
    """

    name: str
    owner: Signer
    worker: Signer
    money: AccountId
    tokens: AccountId


@dataclass(frozen=True, slots=True)
class Population:
    """The registered parties.

    Attributes:
        issuer: Issues both units.
        money_unit: USD; also its issuance account.
        token_unit: TOKEN; also its issuance account.
        consumers: In the plan's order.
        providers: In the plan's order.
    """

    issuer: Signer
    money_unit: UnitId
    token_unit: UnitId
    consumers: tuple[Party, ...]
    providers: tuple[Party, ...]

    @property
    def signers(self) -> list[Signer]:
        """All keys that were made here; a party's two have different names."""
        parties = (*self.consumers, *self.providers)
        return [self.issuer, *(key for party in parties for key in (party.owner, party.worker))]


@dataclass(frozen=True, slots=True)
class Registrar:
    """Registers parties, as the operator that the client signs for.

    Attributes:
        client: Signs as the operator.
        entropy: Returns so many random bytes, for seeds.
    """

    client: AsyncClient
    entropy: Entropy

    def new_key(self) -> SigningKey:
        """Makes a new key."""
        return SigningKey(self.entropy(SEED_BYTES))

    async def principal(
        self, name: str, kind: PrincipalType = PrincipalType.ORGANISATION
    ) -> Signer:
        """Registers somebody; returns the OWNER key."""
        key = self.new_key()
        made = await self.client.principals.register(key, kind)
        return Signer(key, made.id, name)

    async def worker(self, owner: Signer, name: str, scope: Scope) -> Signer:
        """Adds a key of a scope to a principal."""
        key = self.new_key()
        await self.client.keys.add(key, scope, signer=owner)
        return Signer(key, owner.principal, name)


async def populate(client: AsyncClient, plan: Plan, entropy: Entropy) -> Population:
    """Registers everybody and pays the deposits.

    Args:
        client: Signs as the operator.
        plan: Who there is, and what each consumer gets.
        entropy: Returns so many random bytes, for seeds.

    Raises:
        TallystickError: The ledger refused something, or could not be reached.
    """
    registrar = Registrar(client, entropy)
    issuer = await registrar.principal("issuer")
    money_unit, token_unit = await asyncio.gather(
        client.units.create(MONEY_SYMBOL, MONEY_EXPONENT, issuer.principal),
        client.units.create(TOKEN_SYMBOL, TOKEN_EXPONENT, issuer.principal),
    )

    async def settle_in(name: str, scope: Scope) -> Party:
        owner = await registrar.principal(name)
        money, tokens, worker = await asyncio.gather(
            client.accounts.open(money_unit.id, signer=owner),
            client.accounts.open(token_unit.id, signer=owner),
            registrar.worker(owner, f"{name}-{scope.name.lower()}", scope),
        )
        return Party(name, owner, worker, money.id, tokens.id)

    consumers = await asyncio.gather(
        *(settle_in(each.name, Scope.SPEND) for each in plan.consumers)
    )
    providers = await asyncio.gather(
        *(settle_in(each.provider, Scope.METER) for each in plan.offers)
    )
    population = Population(
        issuer, money_unit.id, token_unit.id, tuple(consumers), tuple(providers)
    )
    await asyncio.gather(
        *(
            _pay_in(client, population, party, consumer)
            for party, consumer in zip(consumers, plan.consumers, strict=True)
        )
    )
    return population


async def _pay_in(
    client: AsyncClient, population: Population, party: Party, consumer: Consumer
) -> None:
    issuer = population.issuer
    await asyncio.gather(
        client.units.issue(
            population.money_unit, party.money, consumer.deposit_nano, signer=issuer
        ),
        client.units.issue(
            population.token_unit, party.tokens, consumer.deposit_tokens, signer=issuer
        ),
    )
