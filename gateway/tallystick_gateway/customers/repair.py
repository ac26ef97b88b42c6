"""Runs plans that nobody has asked for: after a restore, and for requests that were interrupted.

After a restore of the ledger or the database, one worker compares every customer, and the others
wait for it. Otherwise only the rows that are marked as unfinished are read. This module also has
what a plan does not cover: a lost account, a lost closure, and lost providers.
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
    AccountId,
    AccountRow,
    AlreadyExists,
    Cursor,
    PrincipalId,
    RecordRefused,
    Signer,
    UnknownKey,
)
from tallystick.profile import find_profile
from tallystick.texts.address_book import AccountEntry, load_book
from tallystick_gateway.customers import custody, lost_changes
from tallystick_gateway.customers.lease import lease
from tallystick_gateway.customers.ledger_reads import read_restores
from tallystick_gateway.customers.managed import Customers
from tallystick_gateway.customers.plan import Restores
from tallystick_gateway.errors import ConfigurationError, DebitPending, Rejected
from tallystick_gateway.store import customers, key_changes, lost_accounts, members, restore_checks
from tallystick_gateway.store.customers import CLOSED, CLOSING, Customer
from tallystick_gateway.store.providers import ProviderStore
from tallystick_gateway.store.restore_checks import Checked
from tallystick_gateway.store.wanted import LATEST

_LEASE: Final = "restore"  # no account has this name
_LOG: Final = logging.getLogger("tallystick.gateway")
_REFUSALS: Final = (AccessDenied, ConfigurationError, DebitPending, RecordRefused, UnknownKey)
_OUT_OF_REACH: Final = (
    "The gateway's OWNER key does not control its account. If the ledger has lost a rotation of "
    "the custody seed, run `tallystick gateway custody recover FILE` with the old seed, and then "
    "`tallystick gateway custody rotate FILE` with a new file. If the database has lost one, "
    "recover with the newer seed. If it has lost a takeover, approve that again."
)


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
        elif self._checked is None:  # a lost customer may have waited for `register_key`
            await self._finish(await to_thread(customers.unfinished, database), restores)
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
        await self._finish(teams, restores)
        for account in accounts - {each.account for each in teams}:
            if team := await to_thread(customers.find, database, account):
                await self._check(team, restores, is_whole=False)

    async def _finish(self, teams: list[Customer], restores: Restores) -> None:
        """Checks whole customers, which may have been out of reach since a restore."""
        reached = [each for team in teams if (each := await self._check(team, restores))]
        if reached:
            await self._retry_payments()
        for team in reached:
            await self._close_again(team, restores)
            await self._mark(team, is_unchecked=False)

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
                team = await self._with_account(team)
            async with self._teams.reconciler(team, needs_owner=False) as reconciler:
                equal = {} if is_whole else {"is_unfinished": 1}
                scope = await to_thread(members.select, database, account=team.account, **equal)
                await reconciler.run(scope)
        except _REFUSALS as error:
            await self._report(team, error.details, restores)
            await self._mark(team, is_unchecked=True)
            return None
        return reconciler.team

    async def _with_account(self, team: Customer) -> Customer:
        """Returns a managed customer with an account that the gateway controls."""
        client, owner = self._teams.client, await self._teams.owner(team)
        if account := await self._read_account(team.id, owner):
            if AccountFlags.CLOSED in account.flags and team.state != CLOSED:
                return await to_thread(key_changes.set_customer_state, self._database, team, CLOSED)
            return team
        restores = await read_restores(client, [team.wanted], 0)
        if restores.has_kept(team.wanted.cursor) and not await custody.find_owner(
            client, owner.key
        ):
            raise ConfigurationError(_OUT_OF_REACH)
        try:
            async with lease(self._database, team.account):
                return await self._open_again(team, owner, restores.epoch)
        except AlreadyExists as error:  # it was opened again, and then its key was replaced
            raise ConfigurationError(_OUT_OF_REACH) from error
        except (ConfigurationError, RecordRefused, UnknownKey) as error:
            raise ConfigurationError(
                f"Its account is lost. {error.details} Restart the gateway with a valid "
                "register_key, and it opens the account again."
            ) from error

    async def _open_again(self, team: Customer, lost: Signer, epoch: int) -> Customer:
        """Registers the same OWNER key. The ledger derives IDs from envelopes, so they are new."""
        client, key, unit = self._teams.client, lost.key, await self._teams.unit()
        owner = await custody.find_owner(client, key)
        if owner is None:
            registered = await client.principals.register(key, signer=self._teams.registrar())
            owner = Signer(key, registered.id)
        opened = [x.account async for x in client.rows(AccountRow, signer=owner) if x.unit == unit]
        if opened:
            account, sequence = opened[0], None
        else:
            new = await client.accounts.open(unit, signer=owner)
            account, sequence = new.id, new.receipt.sequence
        await to_thread(self._update_address_book, team, account, owner.principal)
        ids = account.hex(), owner.principal.hex()
        wanted = replace(team.wanted, cursor=Cursor.at(LATEST, epoch), is_unchecked=True)
        return await to_thread(
            lost_accounts.replace_account, self._database, team, *ids, wanted, sequence
        )

    def _update_address_book(
        self, lost: Customer, account: AccountId, principal: PrincipalId
    ) -> None:
        """Gives the seller's names for a customer the new IDs, if the address book is writable."""
        with suppress(ConfigurationError):
            if profile := find_profile(self._teams.settings.profile):
                book = load_book(profile.parent)
                for name, entry in book.accounts.items():
                    if entry.id == lost.id:
                        book.accounts[name] = AccountEntry(account, entry.unit)
                for name, known in book.principals.items():
                    if known.hex() == lost.principal:
                        book.principals[name] = principal
                book.save(replace=True)

    async def _close_again(self, team: Customer, restores: Restores) -> None:
        """Completes a closure that was interrupted or lost."""
        if team.is_open or not team.is_managed:
            return
        account = await self._read_account(team.id, await self._teams.owner(team))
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
            if await self._read_account(file.account, file.signer(file.meter_key)) is None:
                party = file.name, file.account
                await to_thread(lost_changes.report, self._database, *party, text, restores)

    async def _read_account(self, account: AccountId | str, signer: Signer) -> AccountRow | None:
        with suppress(AccessDenied):
            return await self._teams.client.accounts.get(account, signer=signer)
        return None

    async def _report(self, team: Customer, text: str, restores: Restores) -> None:
        party = team.name, team.account
        await to_thread(lost_changes.report, self._database, *party, text, restores)


def _is_behind(checked: Checked, restores: Restores) -> bool:
    """A node that has missed a restore reports an earlier epoch."""
    return checked.epoch < restores.epoch or checked.restored_at != restores.restored_at
