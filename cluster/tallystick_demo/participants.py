"""Registers and funds the demo's issuer, consumers and providers.

The steps, all performed through the SDK:

    operator (of the genesis) ── registers ──▶ issuer, providers, consumers; units USD and TOKEN
    each party (OWNER key)    ── opens ──────▶ an account in each unit; adds its working key
    issuer                    ── issues ─────▶ each consumer's deposit of money and of tokens

OWNER keys are not used for payments: a consumer reserves with a SPEND key, and a provider captures
with a METER key. USD is counted in nano-USD (exponent 9) and TOKEN in whole tokens.
"""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from tallystick import AsyncClient, Signer
from tallystick_demo.request_plan import Consumer, Plan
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
    """A consumer or provider with its keys and its USD and TOKEN accounts.

    `owner` is the OWNER key. `worker` is a consumer's SPEND key or a provider's METER key.
    """

    name: str
    owner: Signer
    worker: Signer
    money: AccountId
    tokens: AccountId


@dataclass(frozen=True, slots=True)
class Population:
    """The registered issuer, units, consumers and providers of the demo.

    Consumers and providers are in the plan's order. Each unit's id is also the id of its issuance
    account.
    """

    issuer: Signer
    money_unit: UnitId
    token_unit: UnitId
    consumers: tuple[Party, ...]
    providers: tuple[Party, ...]

    @property
    def signers(self) -> list[Signer]:
        parties = (*self.consumers, *self.providers)
        return [self.issuer, *(key for party in parties for key in (party.owner, party.worker))]


@dataclass(frozen=True, slots=True)
class Registrar:
    """Creates keys and registers principals through the SDK.

    `client` must sign as the operator. `entropy` supplies the random bytes for key seeds.
    """

    client: AsyncClient
    entropy: Entropy

    def new_key(self) -> SigningKey:
        return SigningKey(self.entropy(SEED_BYTES))

    async def principal(
        self, name: str, kind: PrincipalType = PrincipalType.ORGANISATION
    ) -> Signer:
        """Registers a principal and returns a signer for its OWNER key."""
        key = self.new_key()
        made = await self.client.principals.register(key, kind)
        return Signer(key, made.id, name)

    async def worker(self, owner: Signer, name: str, scope: Scope) -> Signer:
        """Adds a new key with `scope` to the owner's principal and returns its signer."""
        key = self.new_key()
        await self.client.keys.add(key, scope, signer=owner)
        return Signer(key, owner.principal, name)


async def populate(client: AsyncClient, plan: Plan, entropy: Entropy) -> Population:
    """Registers the units, principals and accounts of the plan and issues deposits.

    `client` must sign as the operator. `entropy` supplies the random bytes for key seeds.

    Raises:
        TallystickError: The ledger rejected a request or was unreachable.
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
            _deposit_funds(client, population, party, consumer)
            for party, consumer in zip(consumers, plan.consumers, strict=True)
        )
    )
    return population


async def _deposit_funds(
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
