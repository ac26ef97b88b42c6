"""Finds the customers whose budgets or mandates still count holds that expired in an outage."""

from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from functools import partial

from tallystick import AsyncClient, ConfigurationError
from tallystick.texts.timestamps import format_instant
from tallystick_gateway.api_keys import ApiKeys
from tallystick_gateway.billing.amounts import AmountFormat
from tallystick_gateway.billing.expired_holds import ExpiredHold, StillCounted
from tallystick_gateway.billing.payer import Payer
from tallystick_gateway.billing.spendable import read_allowance
from tallystick_gateway.customers.expired_holds import ExpiredHolds
from tallystick_gateway.hub.registry import ProviderRegistry
from tallystick_gateway.problems.seller_problems import Problem, ProblemKind
from tallystick_gateway.store import customers
from tallystick_gateway.store.async_database import AsyncDatabase


class BudgetCheck:
    def __init__(
        self,
        client: AsyncClient,
        database: AsyncDatabase,
        keys: ApiKeys,
        providers: ProviderRegistry,
        expired: ExpiredHolds,
        amounts: AmountFormat,
    ) -> None:
        self._client = client
        self._database = database
        self._keys = keys
        self._providers = providers
        self._expired = expired
        self._amounts = amounts

    async def problems(self) -> AsyncIterator[Problem]:
        """Yields one problem for each such customer. One without a limit is not affected."""
        for account, holds in (await self._expired.by_payer()).items():
            if counted := await self._first_counted(holds):
                find = partial(customers.find, self._database.blocking, account.hex())
                customer = await self._database.run(find)
                yield ProblemKind.EXPIRED_HOLDS_COUNT.of(
                    customer=customer.name if customer else account.hex(),
                    amount=self._amounts.format(counted.amount),
                    time=format_instant(counted.until_ns),
                )

    async def _first_counted(self, holds: Sequence[ExpiredHold]) -> StillCounted | None:
        """Returns the most that a limit counts, for the first API key with an affected limit."""
        for hold in {(each.tag, each.payee): each for each in holds}.values():
            payer = await self._database.run(partial(self._payer_of, hold))
            payee = self._providers.find_payee(hold.payee)
            if payer and payee:
                read = await read_allowance(self._client, payer, payee, 0, 0, holds)
                if read and (counted := max(each.expired for each in read.bounds)).amount:
                    return counted
        return None

    def _payer_of(self, hold: ExpiredHold) -> Payer | None:
        for key in self._keys.select(account=hold.payer.hex(), tag=hold.tag.hex()):
            with suppress(ConfigurationError):  # it was revoked
                return self._keys.payer_of(key.name)
        return None
