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
    AccountRow,
    AsyncClient,
    InvalidArgument,
    LimitOf,
    LimitRow,
    Signer,
    TallystickError,
    TermsRow,
)
from tallystick_gateway import background, limits
from tallystick_gateway.api_keys import ApiKeys
from tallystick_gateway.billing.amounts import AmountFormat
from tallystick_gateway.billing.payer import Payer
from tallystick_gateway.hub.registry import ProviderRegistry
from tallystick_gateway.monitoring.webhook import WebhookSender
from tallystick_gateway.problems.errors import ConfigurationError
from tallystick_gateway.settings.webhook import Webhook
from tallystick_gateway.store import audit_log, budget_scan
from tallystick_gateway.store.async_database import AsyncDatabase
from tallystick_gateway.top_up import TopUps
from tallystick_ledger.time_zones import DAY_NS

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
        """Reads each customer's balance and limits, and its holds if a limit is nearly used."""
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
        if await self._nearly_used(account, signer):
            await self._check_budgets(name, account, signer)

    async def _nearly_used(self, account: AccountRow, signer: Signer) -> list[LimitRow]:
        rows = await self._client.limits(signer=signer)
        now_ns = self._client.now_ns()
        return [x for x in rows if x.unit == account.unit and _is_near(x.used_at(now_ns), x.amount)]

    async def _check_budgets(self, name: str, account: AccountRow, signer: Signer) -> None:
        """A limit also counts what running calls hold, which is not spent. The holds are read both
        before and after the limits, because calls start and end meanwhile.
        """
        holds = await self._open_holds(account, signer)
        rows = await self._nearly_used(account, signer)
        holds |= await self._open_holds(account, signer)
        id_ = account.account.hex()
        subjects = await self._database.run(partial(budget_scan.limited, self._keys, id_))
        for each in (LimitOf.account(account.account), LimitOf.principal(account.owner)):
            subjects[each.subject.hex()] = []
        for row in (each for each in rows if each.subject.hex() in subjects):
            keys = subjects[row.subject.hex()]
            tags = {key.tag for key in keys}
            held = sum(amount for tag, amount in holds.values() if not keys or tag in tags)
            if _is_near(row.used - held, row.amount):
                names = [key.name for key in keys if not key.parent]
                await self._alert_budget(name, id_, row, row.used - held, names)

    async def _open_holds(
        self, account: AccountRow, signer: Signer
    ) -> dict[bytes, tuple[str, int]]:
        """Returns the API key's tag and the uncaptured amount of each hold that an account pays."""
        holds = await self._client.holds.list_open(account.account, signer=signer)
        holds = [each for each in holds if each.payer_account == account.account]
        if not holds:
            return {}
        terms = await self._client.rows.get(TermsRow, [each.hold for each in holds], signer=signer)
        return {
            hold.hold: (row.end_user.hex() if row else "", hold.maximum - hold.captured)
            for hold, row in zip(holds, terms, strict=True)
        }

    async def _alert_budget(
        self, name: str, account: str, row: LimitRow, spent: int, keys: list[str]
    ) -> None:
        await self._alert(
            "budget",
            name,
            f"{row.limit_key.hex()} {row.ends_at_ns or row.since_ns} {row.amount}",
            account=account,
            keys=keys,
            window=row.window.name.lower(),
            amount=self._amounts.decimal(row.amount),
            used=self._amounts.decimal(spent),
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


def _is_near(used: int, limit: int) -> bool:
    return 100 * used >= BUDGET_PERCENT * max(1, limit)
