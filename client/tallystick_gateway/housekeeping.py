"""A running gateway's periodic work for its providers: noticing that one has left, collecting the
commission, and publishing rate cards for long price lists.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Final

from tallystick import (
    AccessDenied,
    AccountId,
    CardId,
    ConnectionFailed,
    NoLeader,
    TallystickError,
)
from tallystick_gateway import limits
from tallystick_gateway.billing.commission import Collection, collect
from tallystick_gateway.errors import DatabaseUnavailable, NotFound, log_bug
from tallystick_gateway.providers import Members
from tallystick_gateway.routing.catalog import Provider
from tallystick_gateway.service import Service

_LOG: Final = logging.getLogger("tallystick.gateway")


class Housekeeping:
    def __init__(self, service: Service, *, collects: bool, publishes: bool) -> None:
        """`collects` is for one worker of each replica, and `publishes` for one of them all."""
        self._service = service
        self._client = service.holds.client
        self._state = service.state
        self._collects = collects
        self._publishes = publishes
        self._latest: dict[AccountId, Collection] = {}
        self._problems: dict[tuple[str, object], str] = {}

    async def start(self) -> None:
        """Finds the providers that have left, before any call is routed."""
        providers = self._service.catalog.providers.values()
        await asyncio.gather(*(self._try(self._check_key, each) for each in providers))

    async def run(self) -> None:
        jobs = [(self._check_key, limits.PROVIDER_CHECK_S), (self._cards, limits.CARD_CHECK_S)]
        if self._collects:
            jobs.append((self._collect, limits.COMMISSION_EVERY_S))
        await asyncio.gather(*(self._repeat(job, every_s) for job, every_s in jobs))

    async def _repeat(self, job: Callable[[Provider], Awaitable[None]], every_s: float) -> None:
        """Runs a job for each provider in a task of its own, so that none delays the others."""
        running: dict[Provider, asyncio.Task[None]] = {}
        async with asyncio.TaskGroup() as tasks:
            while True:
                for each in self._service.catalog.providers.values():
                    if each not in running or running[each].done():
                        running[each] = tasks.create_task(self._try(job, each))
                await asyncio.sleep(every_s)

    async def _try(self, job: Callable[[Provider], Awaitable[None]], provider: Provider) -> None:
        try:
            await job(provider)
        except (ConnectionFailed, NoLeader, DatabaseUnavailable):
            pass  # reported elsewhere
        except TallystickError as error:
            self._report(provider, job, str(error))
        except Exception as error:  # noqa: BLE001 - the next round must still come
            log_bug(error)

    def _report(self, provider: Provider, topic: object, problem: str) -> None:
        if problem and self._problems.get((provider.name, topic)) != problem:
            _LOG.error("Provider %s: %s", provider.name, problem)
        self._problems[provider.name, topic] = problem

    async def _check_key(self, provider: Provider) -> None:
        """Removes a provider that has overcharged, or has revoked its key: the hub could not end
        its holds.
        """
        payee, member = provider.payee, provider.member
        if member is None:
            return
        if not payee.has_left:
            try:
                await self._read_account(provider)
            except AccessDenied:
                # A skewed clock denies any key. Then the hub's own is denied too, which raises.
                await self._client.accounts.get(self._service.catalog.own.payee.account)
                try:
                    await self._read_account(provider)
                except AccessDenied:
                    payee.has_left = provider.member is member  # else it may have a new key
        if (payee.has_left or payee.has_overcharged) and not member.is_removed:
            reason = "has revoked its key" if payee.has_left else "has overcharged a customer"
            with suppress(NotFound):  # another worker was faster
                members = Members(self._state.keys.database)
                await self._state.run(partial(members.remove, provider.name, member.file))
                _LOG.warning("The provider %s is removed: it %s.", provider.name, reason)

    async def _read_account(self, provider: Provider) -> None:
        row = await self._client.accounts.get(provider.payee.account, signer=provider.payee.signer)
        provider.is_frozen = row is None or row.is_frozen

    async def _collect(self, provider: Provider) -> None:
        member, service, account = provider.member, self._service, provider.payee.account
        fee_card = member and member.file.fee_card_id
        card = fee_card and await self._client.cards.read(fee_card)
        if provider.payee.has_left and account in self._latest:  # nothing can be collected any more
            del self._latest[account]
            service.metrics.arrears.labels(provider.name).set(0)
        if not (member and card) or provider.payee.has_left:
            return
        totals = (self._latest.get(account) or member).totals
        own = service.catalog.own.payee.account
        result = await collect(self._client, own, provider.payee, card, totals)
        if result is None:
            return
        self._latest[account] = result
        service.metrics.arrears.labels(provider.name).set(result.arrears)
        problem = result.reason and f"the commission is in arrears, because {result.reason}."
        self._report(provider, "arrears", problem)
        record = partial(
            Members(self._state.keys.database).record,
            member.file.account,
            result.totals,
            result.arrears,
            is_suspended=result.arrears > service.read_amount(service.settings.max_arrears),
        )
        await self._state.run(record)

    async def _cards(self, provider: Provider) -> None:
        quotes, database = provider.quotes, self._state.keys.database
        if quotes is None or quotes.has_cards is not None or not provider.is_selling:
            return
        providers = self._service.catalog.providers.values()
        count = sum(each.quotes.count for each in providers if each.quotes)
        is_needed = count > limits.MAX_QUOTES_PER_WEEK
        name = f"cards {provider.payee.account.hex()}"
        stored = await self._state.run(partial(database.read_document, name)) or []
        cards = [CardId(bytes.fromhex(each)) for each in stored]
        try:
            await quotes.use_cards(cards, is_needed=is_needed, publishes=self._publishes)
        finally:
            if (changed := [each.hex() for each in cards]) != stored:
                await self._state.run(partial(database.write_document, name, changed))
