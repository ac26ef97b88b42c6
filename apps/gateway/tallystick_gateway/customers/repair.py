"""Runs plans that nobody has asked for: after a restore, and for requests that were interrupted.

After a restore of the ledger or the database, one worker compares every customer, and the others
wait for it. Otherwise only the rows that are marked as unfinished are read. A plan needs the
customer's account (`reopening.py`). Lost closures and lost providers are handled after the plans.
"""

import logging
from asyncio import to_thread
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final

from tallystick import (
    AccessDenied,
    AccountFlags,
    Overloaded,
    RecordRefused,
    UnknownKey,
)
from tallystick_gateway.customers import lost_changes
from tallystick_gateway.customers.lease import lease
from tallystick_gateway.customers.ledger_reads import read_account, read_restores
from tallystick_gateway.customers.managed import Customers
from tallystick_gateway.customers.plan import Restores
from tallystick_gateway.customers.reopening import with_account
from tallystick_gateway.problems.errors import ConfigurationError, DebitPending, Rejected
from tallystick_gateway.store import customers, members, restore_checks
from tallystick_gateway.store.customers import CLOSING, Customer
from tallystick_gateway.store.providers import ProviderStore
from tallystick_gateway.store.restore_checks import Checked

_LEASE: Final = "restore"  # no account has this name
_LOG: Final = logging.getLogger("tallystick.gateway")
_REFUSALS: Final = (AccessDenied, ConfigurationError, DebitPending, RecordRefused, UnknownKey)


class Repairs:
    """`retry_payments` completes the pending and the lost credits and debits.

    Attributes:
        on_restore: Called after each restore, also if another worker has handled it.
    """

    def __init__(self, teams: Customers, retry_payments: Callable[[], Awaitable[object]]) -> None:
        self.on_restore: Callable[[], None] = lambda: None
        self._teams = teams
        self._database = teams.database
        self._retry_payments = retry_payments
        self._checked: Checked | None = None

    async def catch_up(self) -> None:
        """Returns once all restores are handled. Only its first call, and a call after a restore of
        the ledger, need the database.

        Raises:
            TallystickError: The ledger or the database does not respond. Call it again.
        """
        client, database, checked = self._teams.client, self._database, self._checked
        if checked:
            restored_at = checked.restored_at
        else:
            checked = await to_thread(restore_checks.read, database)
            restored_at = await to_thread(restore_checks.restored_at, database)
        restores = await read_restores(client, (), restored_at)
        if _is_behind(checked, restores):
            async with lease(database, _LEASE):
                checked = await to_thread(restore_checks.read, database)
                restored_at = await to_thread(restore_checks.restored_at, database)
                restores = replace(restores, restored_at=restored_at)
                if _is_behind(checked, restores):
                    await self._check_all(
                        restores, is_ledger_restored=checked.epoch < restores.epoch
                    )
                    checked = Checked(max(checked.epoch, restores.epoch), restored_at)
                    await to_thread(restore_checks.save, database, checked)
            self.on_restore()
        self._checked = checked

    async def finish_pending(self) -> None:
        """Finishes what requests have left unfinished, as far as the gateway's keys can sign it."""
        database = self._database
        teams = await to_thread(customers.unfinished, database)
        accounts = await to_thread(members.unfinished_accounts, database)
        if not (teams or accounts):
            return
        restored_at = await to_thread(restore_checks.restored_at, database)
        restores = await read_restores(self._teams.client, (), restored_at)
        for each in teams:
            with suppress(Overloaded):  # one customer's quota must not hold up the others
                await self._finish(each, restores)
        for account in accounts - {each.account for each in teams}:
            if team := await to_thread(customers.find, database, account):
                with suppress(Overloaded):
                    await self._check(team, restores, is_whole=False)

    async def _finish(self, team: Customer, restores: Restores) -> None:
        """Checks a whole customer, which may have been out of reach since a restore."""
        if reached := await self._check(team, restores):
            await self._retry_payments()
            await self._close_again(reached, restores)
            await self._mark(reached, is_unchecked=False)

    async def _mark(self, team: Customer, *, is_unchecked: bool) -> None:
        if team.wanted.is_unchecked != is_unchecked:
            async with lease(self._database, team.account):
                mark = partial(customers.change_wanted, is_unchecked=is_unchecked)
                await to_thread(mark, self._database, team)

    async def _check_all(self, restores: Restores, *, is_ledger_restored: bool) -> None:
        await self._teams.unit()  # fails if all keys are denied, which is no loss of customers
        teams = await to_thread(customers.page, self._database, "", None)
        reached = [each for team in teams if (each := await self._check(team, restores))]
        if is_ledger_restored:
            await self._report_lost_providers(restores)
            await self._retry_payments()
            for team in reached:
                await self._close_again(team, restores)

    async def _check(
        self, team: Customer, restores: Restores, *, is_whole: bool = True
    ) -> Customer | None:
        """Runs a plan for a customer, and returns it, unless it is out of reach. One customer's
        trouble must not stop the gateway.
        """
        database = self._database
        try:
            if team.is_managed:
                team = await with_account(self._teams, team)
            async with self._teams.reconciler(team, needs_owner=False) as reconciler:
                equal = {} if is_whole else {"is_unfinished": 1}
                scope = await to_thread(members.select, database, account=team.account, **equal)
                await reconciler.run(scope)
        except _REFUSALS as error:
            await self._report(team, error.details, restores)
            await self._mark(team, is_unchecked=True)
            return None
        return reconciler.team

    async def _close_again(self, team: Customer, restores: Restores) -> None:
        """Completes a closure that was interrupted or lost."""
        if team.is_open or not team.is_managed:
            return
        account = await read_account(self._teams.client, team.id, await self._teams.owner(team))
        if account is None or AccountFlags.CLOSED in account.flags:
            return
        try:
            closing = await to_thread(customers.update, self._database, team, "", state=CLOSING)
            await self._teams.close(closing)
        except Rejected as error:  # calls are running, or a dispute is open
            _LOG.info("%s is not closed yet. %s", team.name, error.message)
        except _REFUSALS as error:
            await self._report(team, error.details, restores)

    async def _report_lost_providers(self, restores: Restores) -> None:
        joined = await to_thread(ProviderStore(self._database).all)
        text = (
            "The provider's account or key is lost or revoked, so the hub removes the provider. "
            "Invite it again under a new name."
        )
        for file in (each.file for each in joined if not each.is_removed):
            signer = file.signer(file.meter_key)
            if await read_account(self._teams.client, file.account, signer) is None:
                party = file.name, file.account
                await to_thread(lost_changes.report, self._database, *party, text, restores)

    async def _report(self, team: Customer, text: str, restores: Restores) -> None:
        party = team.name, team.account
        await to_thread(lost_changes.report, self._database, *party, text, restores)


def _is_behind(checked: Checked, restores: Restores) -> bool:
    """A node that has missed a restore reports an earlier epoch."""
    return checked.epoch < restores.epoch or checked.restored_at != restores.restored_at
