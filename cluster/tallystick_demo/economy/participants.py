"""Registers and funds the participants of the economy demo.

The steps, all performed through the SDK:

    operator (of the genesis) ── registers ──▶ all principals, the unit USD, the auditor's key
    providers                 ── add ────────▶ a METER key for billing, a PRICE key for rate cards
    consumers                 ── add ────────▶ SPEND keys: one, or one for each agent of a company
    bank                      ── issues ─────▶ each consumer's deposit

The auditor uses an operator's AUDIT key, which can read everything and change nothing.
"""

import asyncio
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from tallystick import AsyncClient, Signer
from tallystick_demo import participants
from tallystick_demo.economy.model_prices import PRICE_LISTS
from tallystick_demo.economy.request_plan import Consumer, Plan
from tallystick_demo.participants import MONEY_EXPONENT, MONEY_SYMBOL, Entropy
from tallystick_ledger.ids import AccountId, UnitId
from tallystick_ledger.records import PrincipalType, Scope


@dataclass(frozen=True, slots=True)
class Party:
    """A principal with its name in the plan, its keys and its account in nano-USD.

    `workers` are a consumer's SPEND keys, or a provider's METER and PRICE keys.
    """

    name: str
    owner: Signer
    workers: tuple[Signer, ...]
    money: AccountId

    @property
    def biller(self) -> Signer:
        """The provider's METER key, which signs captures and charges."""
        return self.workers[0]

    @property
    def pricer(self) -> Signer:
        """The provider's PRICE key, which publishes rate cards."""
        return self.workers[1]


@dataclass(frozen=True, slots=True)
class Participants:
    """All registered participants of the economy demo. Consumers are in the same order as in
    `Plan.consumers`.

    `bank` issues money, `auditor` reads all accounts, and `registry` owns the shared meter and tier
    names. `money_unit` is in nano-USD, and its id is also that of its issuance account.
    """

    bank: Signer
    auditor: Signer
    registry: Signer
    money_unit: UnitId
    providers: Mapping[str, Party]
    consumers: tuple[Party, ...]

    @property
    def accounts(self) -> dict[AccountId, str]:
        """The participants' names by account id, including the bank's issuance account."""
        parties = (*self.providers.values(), *self.consumers)
        return {AccountId(self.money_unit): "bank"} | {each.money: each.name for each in parties}


class Registrar(participants.Registrar):
    async def party(
        self, name: str, unit: UnitId, scopes: Sequence[Scope], kind: PrincipalType
    ) -> Party:
        """Registers a principal with an account and one key for each scope in `scopes`."""
        owner = await self.principal(name, kind)
        account, workers = await asyncio.gather(
            self.client.accounts.open(unit, signer=owner),
            asyncio.gather(
                *(
                    self.worker(owner, f"{name}-{scope.name.lower()}-{place}", scope)
                    for place, scope in enumerate(scopes, start=1)
                )
            ),
        )
        return Party(name, owner, tuple(workers), account.id)


async def register(client: AsyncClient, plan: Plan, entropy: Entropy) -> Participants:
    """Registers the bank, registry, auditor, providers and consumers.

    `client` must sign as the operator. `entropy` supplies the random bytes for key seeds.

    Raises:
        TallystickError: The ledger rejected a request or was unreachable.
    """
    registrar = Registrar(client, entropy)
    bank = await registrar.principal("bank")
    registry = await registrar.principal("registry")
    unit = (await client.units.create(MONEY_SYMBOL, MONEY_EXPONENT, bank.principal)).id
    operator = client.signer

    async def consumer(each: Consumer) -> Party:
        return await registrar.party(
            each.name, unit, [Scope.SPEND] * each.role.spend_keys, each.role.principal_type
        )

    async def provider(name: str) -> Party:
        scopes = (Scope.METER, Scope.PRICE)
        return await registrar.party(name, unit, scopes, PrincipalType.ORGANISATION)

    auditor, providers, consumers = await asyncio.gather(
        registrar.worker(operator, "auditor", Scope.AUDIT),
        asyncio.gather(*(provider(each.provider) for each in PRICE_LISTS)),
        asyncio.gather(*(consumer(each) for each in plan.consumers)),
    )
    return Participants(
        bank,
        auditor,
        registry,
        unit,
        {each.name: each for each in providers},
        tuple(consumers),
    )


async def deposit_funds(
    client: AsyncClient, cast: Participants, deposits_nano: Sequence[int]
) -> None:
    await asyncio.gather(
        *(
            client.units.issue(cast.money_unit, party.money, amount, signer=cast.bank)
            for party, amount in zip(cast.consumers, deposits_nano, strict=True)
        )
    )
