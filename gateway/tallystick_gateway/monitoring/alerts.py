"""Reads from the ledger what the seller's webhook reports, and notes it in the audit log.

Nothing is counted or remembered here: each alert has an idempotency key that comes from the ledger.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Final

from tallystick import (
    AccessDenied,
    AsyncClient,
    InvalidArgument,
    LimitOf,
    LimitRow,
    Signer,
    TallystickError,
)
from tallystick.statements._expiries import DAY_NS
from tallystick_gateway import background, limits
from tallystick_gateway.api_keys import ApiKeys
from tallystick_gateway.billing.amounts import AmountFormat
from tallystick_gateway.billing.payer import Payer
from tallystick_gateway.errors import ConfigurationError
from tallystick_gateway.hub.registry import ProviderRegistry
from tallystick_gateway.monitoring.webhook import WebhookSender
from tallystick_gateway.settings.webhook import Webhook
from tallystick_gateway.store import audit_log, budget_scan
from tallystick_gateway.store.async_database import AsyncDatabase
from tallystick_gateway.top_up import TopUps

BUDGET_PERCENT: Final = 80
_PAGE_CUSTOMERS: Final = 100


class Alerts:
    def __init__(
        self,
        client: AsyncClient,
        database: AsyncDatabase,
        keys: ApiKeys,
        providers: ProviderRegistry,
        amounts: AmountFormat,
        settings: Webhook,
    ) -> None:
        try:
            self._low_balance = amounts.read(settings.low_balance)
        except InvalidArgument as error:
            raise ConfigurationError(f"Invalid webhook.low_balance: {error.message}") from error
        self._client = client
        self._database = database
        self._keys = keys
        self._providers = providers
        self._amounts = amounts
        self._after = ""  # the last customer that was checked, so that an outage costs no round

    async def run(self, sender: WebhookSender, top_ups: Callable[[], TopUps] | None) -> None:
        """Runs the checks while this process is the sender, so that replicas do not repeat them."""

        async def as_sender(check: Callable[[], Awaitable[None]]) -> None:
            with suppress(TallystickError):  # the watchdog reports outages and revoked keys
                if sender.has_lease:
                    await check()

        checks = [self.check_customers, self.check_disputes]
        checks += [lambda: self.check_float(top_ups())] if top_ups else []
        times = limits.ALERTS_EVERY_S, limits.WEBHOOK_POLL_S
        await asyncio.gather(*(background.repeat(partial(as_sender, x), *times) for x in checks))

    async def check_customers(self) -> None:
        """Reads each customer's balance and limits: two requests, however many keys it has."""
        run, keys = self._database.run, self._keys
        while page := await run(partial(budget_scan.customers, keys, self._after, _PAGE_CUSTOMERS)):
            for account, name in page:
                self._after = account
                spenders = await run(partial(budget_scan.spenders, keys, account))
                for key in spenders[: limits.ALERT_READERS]:
                    with suppress(AccessDenied, ConfigurationError):  # it has been revoked
                        payer = await run(partial(keys.payer_of, key.name))
                        if payer.signer:
                            await self._check_customer(name, payer, payer.signer)
                        break
                await asyncio.sleep(limits.ALERT_PAUSE_S)
        self._after = ""

    async def _check_customer(self, name: str, payer: Payer, signer: Signer) -> None:
        if (account := await self._client.accounts.get(payer.account, signer=signer)) is None:
            return
        id_, funds = account.account.hex(), account.available + account.debits_pending
        if account.debits_posted and funds < self._low_balance:
            once, balance = f"{id_} {account.credits_posted}", self._amounts.decimal(funds)
            await self._alert("low_balance", name, once, account=id_, balance=balance)
        rows, now_ns = await self._client.limits(signer=signer), self._client.now_ns()
        rows = [x for x in rows if x.unit == account.unit]
        rows = [x for x in rows if 100 * x.used_at(now_ns) >= BUDGET_PERCENT * max(1, x.amount)]
        if not rows:
            return
        subjects = await self._database.run(partial(budget_scan.limited, self._keys, id_))
        for each in (LimitOf.account(account.account), LimitOf.principal(account.owner)):
            subjects[each.subject.hex()] = []
        for row in (each for each in rows if each.subject.hex() in subjects):
            await self._alert_budget(name, id_, row, subjects[row.subject.hex()])

    async def _alert_budget(self, name: str, account: str, row: LimitRow, keys: list[str]) -> None:
        await self._alert(
            "budget",
            name,
            f"{row.limit_key.hex()} {row.ends_at_ns or row.since_ns} {row.amount}",
            account=account,
            keys=keys,
            window=row.window.name.lower(),
            amount=self._amounts.decimal(row.amount),
            used=self._amounts.decimal(row.used),
            resets_at=row.ends_at_ns // 10**9 or None,
        )

    async def check_disputes(self) -> None:
        for provider in [*self._providers]:
            with suppress(AccessDenied):  # it has left
                for row in await self._client.disputes(signer=provider.payee.signer):
                    is_ours = row.payee_account == provider.payee.account
                    if is_ours and row.is_open_at(self._client.now_ns()):
                        await self._alert(
                            "dispute",
                            provider.name,
                            f"{row.cited} {row.opened_at_ns}",
                            receipt=row.cited,
                            account=row.payer_account.hex(),
                            amount=self._amounts.decimal(row.disputed),
                            answer_by=row.deadline_ns // 10**9,
                        )

    async def check_float(self, top_ups: TopUps) -> None:
        status, day = await top_ups.float_status(), self._client.now_ns() // DAY_NS
        if status.available < max(1, status.pending_amount):
            balance, owed = map(self._amounts.decimal, (status.available, status.pending_amount))
            await self._alert("float_empty", "float", str(day), balance=balance, pending=owed)

    async def _alert(self, kind: str, subject: str, once: str, **details: object) -> None:
        given = self._database.blocking, f"alert.{kind}", subject, once
        unit = self._amounts.symbol
        await self._database.run(partial(audit_log.notify, *given, **details, unit=unit))
