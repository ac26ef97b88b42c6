"""A running gateway's periodic work for its providers: noticing that one has left, collecting the
commission, and publishing list prices as rate cards.
"""

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Final

from tallystick import (
    AccessDenied,
    AccountId,
    ArchiveUnavailable,
    AsyncClient,
    CardId,
    ConnectionFailed,
    LedgerRestored,
    NoLeader,
    Restore,
    TallystickError,
)
from tallystick.statements.commission import Position, Totals, advance
from tallystick_gateway import background, limits
from tallystick_gateway.billing.amounts import AmountFormat
from tallystick_gateway.billing.payer import ProviderState
from tallystick_gateway.hub.card_sync import CardSync
from tallystick_gateway.hub.commission import collect
from tallystick_gateway.hub.commission_progress import CommissionCursor
from tallystick_gateway.hub.registry import Provider, ProviderRegistry
from tallystick_gateway.metrics import Metrics
from tallystick_gateway.problems.errors import DatabaseUnavailable, NotFound, log_bug
from tallystick_gateway.problems.seller_problems import translatable
from tallystick_gateway.settings import Settings
from tallystick_gateway.store.async_database import AsyncDatabase
from tallystick_gateway.store.provider_records import read_commission, save_commission
from tallystick_gateway.store.providers import JoinedProvider, ProviderStore
from tallystick_gateway.store.status import write_removal

_LOG: Final = logging.getLogger("tallystick.gateway")
_STEP_PAGES: Final = 10  # of history, after which the progress is stored
_MAX_BEHIND_S: Final = 600.0  # how long a provider can put off its commission by making records
_Job = Callable[[Provider], Awaitable[None]]


class ProviderMonitor:
    def __init__(
        self,
        client: AsyncClient,
        database: AsyncDatabase,
        providers: ProviderRegistry,
        amounts: AmountFormat,
        metrics: Metrics,
        max_arrears: int,
        settings: Settings,
    ) -> None:
        self._client = client
        self._database = database
        self._providers = providers
        self._amounts = amounts
        self._metrics = metrics
        self._max_arrears = max_arrears
        self._publish_prices = settings.publish_prices
        self._x402 = settings.x402
        self._syncs: dict[Provider, CardSync] = {}
        self._members = ProviderStore(database.blocking)
        self._collecting: set[AccountId] = set()
        self._problems: dict[tuple[str, object], str] = {}

    async def start(self) -> None:
        """Finds the providers that have left, and the rate cards, before any call is routed."""
        for job in (self._check_key, self._read_rate_cards):
            await asyncio.gather(*(self._run_job(job, each) for each in self._providers))

    async def run(self, *, collects: bool, publishes: bool) -> None:
        """`collects` is for one worker of each replica, and `publishes` for one of them all."""
        jobs: dict[_Job, float] = {
            self._check_key: limits.PROVIDER_CHECK_S,
            partial(self._sync_rate_cards, publishes=publishes): limits.CARD_CHECK_S,
            **({self._collect: limits.COMMISSION_EVERY_S} if collects else {}),
        }
        running: dict[tuple[_Job, Provider], asyncio.Task[None]] = {}

        async def start_round(job: _Job) -> None:
            # Each provider has a task of its own, so that none delays the others.
            for each in self._providers:
                if (job, each) not in running or running[job, each].done():
                    running[job, each] = tasks.create_task(self._run_job(job, each))

        async with asyncio.TaskGroup() as tasks:
            for job, every_s in jobs.items():
                tasks.create_task(background.repeat(partial(start_round, job), every_s))

    async def _run_job(self, job: _Job, provider: Provider) -> None:
        try:
            await job(provider)
        except (ConnectionFailed, NoLeader, DatabaseUnavailable):
            pass  # reported elsewhere
        except TallystickError as error:
            self._log_problem(provider, job, str(error))
        except Exception as error:  # noqa: BLE001 - the next round must still come
            log_bug(error)

    def _log_problem(
        self, provider: Provider, topic: object, problem: str, level: int = logging.ERROR
    ) -> None:
        if problem and self._problems.get((provider.name, topic)) != problem:
            _LOG.log(level, "Provider %s: %s", provider.name, problem)
        self._problems[provider.name, topic] = problem

    async def _check_key(self, provider: Provider) -> None:
        """Removes a provider that has overcharged, or has revoked its key: the hub could not end
        its holds.
        """
        payee, member = provider.payee, provider.member
        if member is None:
            return
        if not payee.is_key_revoked:
            try:
                await self._read_account(provider)
            except AccessDenied:
                # A skewed clock denies any key. Then the hub's own is denied too, which raises.
                await self._client.accounts.get(self._providers.own.payee.account)
                try:
                    await self._read_account(provider)
                except AccessDenied:
                    if provider.member is member:  # else it may have a new key
                        payee.state |= ProviderState.KEY_REVOKED
        if (
            payee.is_key_revoked or ProviderState.OVERCHARGED in payee.state
        ) and not provider.is_removed:
            reason = (
                translatable("has revoked its key")
                if payee.is_key_revoked
                else translatable("has overcharged a customer")
            )
            with suppress(NotFound):  # another worker was faster
                await self._database.run(partial(self._members.remove, provider.name, member.file))
                _LOG.warning("The provider %s is removed: it %s.", provider.name, reason)
                database = self._database.blocking
                await self._database.run(partial(write_removal, database, provider.name, reason))

    async def _read_account(self, provider: Provider) -> None:
        row = await self._client.accounts.get(provider.payee.account, signer=provider.payee.signer)
        provider.payee.mark(ProviderState.FROZEN, applies=row is None or row.is_frozen)

    async def _collect(self, provider: Provider) -> None:
        member, account = provider.member, provider.payee.account
        fee_card = member and member.file.fee_card_id
        card = fee_card and await self._client.cards.read(fee_card)
        if provider.payee.is_key_revoked and account in self._collecting:
            self._collecting.remove(account)  # nothing can be collected any more
            self._metrics.arrears.labels(provider.name).set(0)
        if not (member and card):
            return
        totals = await self._catch_up(provider, member, card.row.card)
        if provider.payee.is_key_revoked:
            return
        own = self._providers.own.payee.account
        result = await collect(self._client, own, provider.payee, card, totals)
        if result and result.arrears and not result.amount:  # a renewal can have come between
            result = await collect(self._client, own, provider.payee, card, totals)
        if result is None:
            return
        if result.amount:
            totals = await self._catch_up(provider, member, card.row.card)
        self._collecting.add(account)
        self._metrics.arrears.labels(provider.name).set(result.arrears)
        problem = result.reason and f"the commission is in arrears, because {result.reason}."
        self._log_problem(provider, "arrears", problem)
        record = partial(
            self._members.record,
            member.file.account,
            totals,
            result.arrears,
            is_suspended=result.arrears > self._max_arrears,
        )
        await self._database.run(record)

    async def _catch_up(
        self, provider: Provider, member: JoinedProvider, fee_card: CardId
    ) -> Totals:
        """Returns a provider's current totals, and stores the progress after each step."""
        database = self._database.blocking
        account = member.file.account
        stored = await self._database.run(partial(read_commission, database, account))
        progress = (
            CommissionCursor.decode(stored) if stored else CommissionCursor(Position(member.totals))
        )
        if provider.payee.is_key_revoked and not progress.position.sequence:
            return progress.position.totals  # they could never be recomputed
        # Later records are left to the next round, so that no stream of them prevents its end.
        is_current, target_ns = False, self._client.now_ns() + int(limits.CLOCK_MARGIN_S * 10**9)
        pace = time.monotonic(), progress.position.totals.until_ns
        while not is_current:
            if (spent_s := time.monotonic() - pace[0]) > _MAX_BEHIND_S:
                if 0 <= progress.position.totals.until_ns - pace[1] < spent_s * 10**9:
                    await self._suspend(provider, member, progress.position.totals)
                pace = time.monotonic(), progress.position.totals.until_ns
            position, is_current = await self._read_history_step(
                provider, fee_card, progress.position
            )
            is_current = is_current or position.totals.until_ns > target_ns
            # Asked after the step, so that nothing is charged for a mix of two histories.
            if restore := await self._client.history.restore_since(progress.epoch):
                progress, is_current = await self._rewind(member, progress, restore), False
            elif position == progress.position:
                continue
            else:
                progress = progress.at(position)
            await self._database.run(partial(save_commission, database, account, progress.encode()))
        return progress.position.totals

    async def _rewind(
        self, member: JoinedProvider, progress: CommissionCursor, restore: Restore
    ) -> CommissionCursor:
        rewound = progress.rewound(restore)
        if (old := progress.position.totals) != (new := rewound.position.totals):
            _LOG.warning(
                "The ledger was restored, so the totals of %s are recomputed. They were %s routed "
                "and %s collected.",
                member.file.name,
                *map(self._amounts.format, (old.routed, old.collected)),
            )
            record = partial(self._members.record, is_suspended=False)
            await self._database.run(partial(record, member.file.account, new, 0))
        return rewound

    async def _suspend(self, provider: Provider, member: JoinedProvider, totals: Totals) -> None:
        self._log_problem(
            provider, "arrears", "suspended: its history grows faster than it is read."
        )
        record = partial(self._members.record, is_suspended=True)
        await self._database.run(partial(record, member.file.account, totals, member.arrears))

    async def _read_history_step(
        self, provider: Provider, fee_card: CardId, at: Position
    ) -> tuple[Position, bool]:
        payee, is_current = provider.payee, provider.payee.is_key_revoked
        for _ in range(0 if is_current else _STEP_PAGES):
            started_at = time.monotonic()
            try:
                at, is_current = await advance(
                    self._client, payee.account, fee_card, at, payee.signer
                )
            except ArchiveUnavailable:
                self._log_problem(provider, "arrears", "the commission waits for the archive.")
                raise
            except LedgerRestored:  # the caller rewinds
                return at, False
            if is_current:
                break
            await asyncio.sleep(time.monotonic() - started_at)  # calls get half of the time
        return at, is_current

    def _card_sync(self, provider: Provider) -> CardSync | None:
        if provider.quotes is None or not provider.is_selling:
            return None
        if provider not in self._syncs or self._syncs[provider].quotes is not provider.quotes:
            account = provider.payee.account
            self._syncs[provider] = CardSync(
                self._client, self._database, provider.quotes, account, serves_anonymous=self._x402
            )
        return self._syncs[provider]

    def _card_setting(self, provider: Provider) -> bool | None:
        """A provider that shares its PRICE key has chosen quotes, whatever the hub publishes."""
        return self._publish_prices if provider.payee.is_own else None

    @property
    def _has_long_price_list(self) -> bool:
        count = sum(each.quotes.count for each in self._providers if each.quotes)
        return count > limits.MAX_QUOTES_PER_WEEK

    async def _read_rate_cards(self, provider: Provider) -> None:
        if sync := self._card_sync(provider):
            await sync.read(self._card_setting(provider), is_long=self._has_long_price_list)

    async def _sync_rate_cards(self, provider: Provider, *, publishes: bool) -> None:
        if (sync := self._card_sync(provider)) and sync.is_due:
            notice = await sync.run(
                self._card_setting(provider), is_long=self._has_long_price_list, publishes=publishes
            )
            self._log_problem(provider, "cards", notice, logging.WARNING)
