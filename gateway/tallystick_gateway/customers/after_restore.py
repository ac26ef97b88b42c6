"""Makes the ledger and the database agree again after either was restored from a backup.

A restored ledger gets what the database knows: customers, SPEND keys, budgets, revocations,
credits, debits and closures. A restored database gets what the ledger shows: revocations and
closures. Pauses and removals are only in the database. What the gateway cannot sign is an alert.

Each step compares before it acts, so it can be repeated. One worker does the work under a lease,
and the others wait for it. An entry of the audit log records that a restore has been handled.
"""

import logging
from asyncio import to_thread
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from functools import partial
from typing import Final

from tallystick import (
    AccessDenied,
    AccountFlags,
    AccountId,
    AccountRow,
    ArchiveUnavailable,
    KeyStatus,
    MandateRow,
    PrincipalId,
    RecordRefused,
    Scope,
    Signer,
    UnknownKey,
)
from tallystick.building import _key_records as key_records
from tallystick.profile import find_profile
from tallystick.statements._restores import Restore, restore_since
from tallystick.texts.address_book import AccountEntry, load_book
from tallystick_gateway.billing.payer import UNLIMITED
from tallystick_gateway.customers import budgets, custody, spend_keys
from tallystick_gateway.customers.budgets import Budget, Limits
from tallystick_gateway.customers.change_history import (
    BudgetEntries,
    CustomerHistory,
    read_histories,
)
from tallystick_gateway.customers.managed import Customers
from tallystick_gateway.customers.spend_keys import SpendKeys
from tallystick_gateway.errors import ConfigurationError, DebitPending
from tallystick_gateway.store import (
    audit_log,
    customers,
    key_changes,
    key_rows,
    lost_accounts,
    members,
)
from tallystick_gateway.store.audit_log import Entry
from tallystick_gateway.store.customers import CLOSED, CLOSING, Customer
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.key_rows import ApiKey
from tallystick_gateway.store.members import Member
from tallystick_gateway.store.providers import ProviderFile, ProviderStore

LOST_CHANGE: Final = "alert.lost_change"
_HANDLED: Final = "restore.handled"
_REPEAT_FROM: Final = "repeat_from"  # the epoch to start from again after `custody recover`
_MEMBERS_AT_ONCE: Final = 100  # their old and new limits both count towards the ledger's cap
_LEASE: Final = "restore"  # no account has this name
_CLOCK_MARGIN_NS: Final = 3_600 * 10**9  # between the gateway and whoever signed the restore
# `end_at` errs towards an earlier position, by the node's allowance for skew and by the latency.
_POSITION_MARGIN_NS: Final = 10**9
_LOG: Final = logging.getLogger("tallystick.gateway")
_Party = Customer | ProviderFile


class RestoreHandler:
    """Notices restores. `retry_payments` completes the pending and the lost credits and debits.

    Attributes:
        on_restore: Called after each restore of the ledger, also if another worker has handled it.
    """

    def __init__(self, teams: Customers, retry_payments: Callable[[], Awaitable[object]]) -> None:
        self.on_restore: Callable[[], None] = lambda: None
        self._teams = teams
        self._retry_payments = retry_payments
        self._epoch: int | None = None  # of the last restore of the ledger that was handled

    async def catch_up(self) -> None:
        """Returns once all restores are handled. Only its first call, and a call after a restore of
        the ledger, need the database.

        Raises:
            TallystickError: The ledger or the database does not respond. Call it again.
        """
        client, database = self._teams.client, self._teams.database
        if self._epoch is None:
            epoch, is_database_restored = await to_thread(_read_progress, database)
        else:
            epoch, is_database_restored = self._epoch, False
        if is_database_restored or await restore_since(client, epoch):
            async with spend_keys.lease(database, _LEASE):
                epoch, is_database_restored = await to_thread(_read_progress, database)
                restore = await restore_since(client, epoch)
                if restore or is_database_restored:
                    repair = _Repair(self._teams, restore)
                    await repair.run(self._retry_payments)
                    details = {_REPEAT_FROM: str(epoch)} if repair.needs_old_seed else {}
                    epoch = restore.epoch if restore else epoch
                    if not repair.needs_register_key:  # else the next start goes on
                        await to_thread(
                            audit_log.notify, database, _HANDLED, str(epoch), "", **details
                        )
            self.on_restore()
        self._epoch = epoch


def _read_progress(database: Database) -> tuple[int, bool]:
    """Returns the last epoch that was handled, and whether the database was restored since."""
    handled = audit_log.latest(database, _HANDLED, 1)
    restored = audit_log.latest(database, "database.restored", 1)
    if not handled:
        return 0, bool(restored)
    last, epoch = handled[0], int(handled[0].subject)
    if _REPEAT_FROM in last.details:
        recovered = audit_log.latest(database, "customer.recovered", 1)
        if any(each.number > last.number for each in recovered):
            epoch = int(last.details[_REPEAT_FROM])
    return epoch, any(each.number > last.number for each in restored)


@dataclass(frozen=True, slots=True)
class _KnownMember:
    """A member with its API keys, oldest first and without children."""

    member: Member
    keys: list[ApiKey]

    @property
    def active_keys(self) -> list[ApiKey]:
        return [key for key in self.keys if not key.revoked_at]

    @property
    def name(self) -> str:
        return (self.active_keys or self.keys[::-1])[0].name


class _Repair(Customers):
    """One pass over all customers. `restore` is None if only the database was restored."""

    def __init__(self, teams: Customers, restore: Restore | None) -> None:
        super().__init__(teams.client, teams.keys, teams.settings)
        self.needs_register_key = False
        self.needs_old_seed = False
        self._restore = restore

    async def run(self, retry_payments: Callable[[], Awaitable[object]]) -> None:
        await self.unit()  # fails if all keys are denied, which must not look like lost customers
        histories = await to_thread(read_histories, self.database)
        for team in await to_thread(customers.page, self.database, "", None):
            async with self._reporting_refusals(team):
                if team.is_managed:
                    await self._repair_managed(team, histories[team.account])
                elif self._restore:
                    await self._check_unmanaged(team, histories[team.account])
        if self._restore:
            await self._report_lost_providers()
            await retry_payments()
            for team in await to_thread(customers.managed, self.database):
                if not team.is_open:
                    async with self._reporting_refusals(team):
                        await self._close_again(team)

    async def _repair_managed(self, team: Customer, history: CustomerHistory) -> None:
        account = await self._read_account(team, await self.owner(team))
        if account is None and await self._may_be_lost(history.opened):
            try:
                team = await self._open_again(team)
            except (ConfigurationError, RecordRefused, UnknownKey) as error:
                self.needs_register_key = True
                await self._report(
                    team,
                    f"Its account is lost. {error.details} Restart the gateway with a valid "
                    "register_key, and it opens the account again.",
                )
                return
        elif account is None and await self._may_be_lost(history.rekeyed):
            self.needs_old_seed = True
            await self._report(
                team,
                "The rotation of its keys is lost, so the replaced keys work again. Run "
                "`tallystick gateway custody recover FILE` with the old seed, then "
                "`tallystick gateway custody rotate FILE` with a new file, and restart the "
                "gateway.",
            )
            return
        elif account is None:
            await self._report(
                team,
                "The gateway's OWNER key does not control its account. Approve a lost takeover "
                "again. After a lost rotation, run `tallystick gateway custody recover FILE` with "
                "the other seed.",
            )
            return
        elif AccountFlags.CLOSED in account.flags:
            await to_thread(key_changes.set_customer_state, self.database, team, CLOSED)
            return
        async with self._spend_keys(team) as ledger:
            known = await to_thread(self._members, team)
            for each in known:
                if ledger.status.get(each.member.spend_key) is KeyStatus.REVOKED:
                    await to_thread(self._end, each.active_keys, None)
            if self._restore:
                await self._repeat_keys(ledger, [x for x in known if x.member.seed], history)

    async def _open_again(self, team: Customer) -> Customer:
        """Registers the same OWNER key. The ledger derives IDs from envelopes, so they are new."""
        client, key, unit = self.client, (await self.owner(team)).key, await self.unit()
        owner = await custody.find_owner(client, key)
        if owner is None:
            owner = Signer(key, (await client.principals.register(key, signer=self.registrar())).id)
        opened = [x.account async for x in client.rows(AccountRow, signer=owner) if x.unit == unit]
        if opened:
            account, sequence = opened[0], None
        else:
            new = await client.accounts.open(unit, signer=owner)
            account, sequence = new.id, new.receipt.sequence
        ids = account.hex(), owner.principal.hex()
        await to_thread(self._update_address_book, team, account, owner.principal)
        return await to_thread(lost_accounts.replace_account, self.database, team, *ids, sequence)

    def _update_address_book(
        self, lost: Customer, account: AccountId, principal: PrincipalId
    ) -> None:
        """Gives the seller's names for a customer the new IDs, if the address book is writable."""
        with suppress(ConfigurationError):
            if profile := find_profile(self.settings.profile):
                book = load_book(profile.parent)
                for name, entry in book.accounts.items():
                    if entry.id == lost.id:
                        book.accounts[name] = AccountEntry(account, entry.unit)
                for name, known in book.principals.items():
                    if known.hex() == lost.principal:
                        book.principals[name] = principal
                book.save(replace=True)

    async def _repeat_keys(
        self, ledger: SpendKeys, known: list[_KnownMember], history: CustomerHistory
    ) -> None:
        """A lost key is registered together with its budget, so it is never unlimited."""
        await ledger.ensure_team_key(self._amounts_of(history.limit))
        team, status = ledger.team, ledger.status
        rows = budgets.by_key(await self.client.limits(signer=ledger.owner), ledger.unit)
        if limit := await self._lost_periods(history.limit, rows.get(team.team_key, {})):
            await ledger.set_limit(limit, [each.member for each in known if each.active_keys])
            await to_thread(self._record, "customer.limited", team.name, team, limit)
        lost = []
        for each in known:
            member, entries = each.member, history.budget_of(each.keys)
            if member.spend_key not in status:
                lost.append((member, self._amounts_of(entries)))
            elif budget := await self._lost_periods(entries, rows.get(member.first_key, {})):
                await ledger.set_budget(member, budget, "")
                await to_thread(self._record, "key.budget_set", each.name, team, budget)
        if any(member.first_key in status for member, _ in lost):
            await self._revoke_replaced_keys(ledger)
        for start in range(0, len(lost), _MEMBERS_AT_ONCE):
            batch = lost[start : start + _MEMBERS_AT_ONCE]
            await ledger.register(batch)
            stored = await to_thread(members.with_spend_keys, self.database, team.account)
            replaced = {x.first_key for x, _ in batch} - {x.first_key for x in stored}
            unused = [row for key in replaced for row in rows.get(key, {}).values()]
            await budgets.send(self.client, ledger.owner, [*map(key_records.end_limit, unused)])

    async def _revoke_replaced_keys(self, ledger: SpendKeys) -> None:
        """Revokes the SPEND keys whose rotation was lost. The database no longer has them."""
        stored = await to_thread(members.with_spend_keys, self.database, ledger.team.account)
        current = {ledger.team.team_key, *(each.spend_key for each in stored)}
        records = [
            key_records.revoke_key(row.key, row.principal)
            for row in await self.client.keys(signer=ledger.owner)
            if (row.scope, row.status) == (Scope.SPEND, KeyStatus.ACTIVE)
            and row.key.hex() not in current
        ]
        await budgets.send(self.client, ledger.owner, records)

    async def _close_again(self, team: Customer) -> None:
        account = await self._read_account(team, await self.owner(team))
        if account and AccountFlags.CLOSED not in account.flags:
            closing = await to_thread(customers.update, self.database, team, "", state=CLOSING)
            await self.close(closing)

    async def _check_unmanaged(self, team: Customer, history: CustomerHistory) -> None:
        """A SPEND key can revoke itself. Everything else needs the customer's OWNER key."""
        paying = []
        for each in await to_thread(self._members, team):
            newest = each.keys[-1]
            if not each.active_keys:
                if await self._may_be_lost(history.revoked.get(newest.tag)):
                    await self._retire_spend_key(newest)
            elif await self._can_pay(team, each.member):
                paying.append(each)
            elif await self._may_be_lost(history.created.get(newest.tag)):
                await self._report(
                    team,
                    f"The SPEND key or the mandate of {each.name} is lost. Revoke that API key, "
                    "and add it again. If the account is lost too, add a new customer.",
                )
        if paying:
            await self._report_lost_budgets(team, paying, history)
        if await self._may_be_lost(history.taken_over):
            await self._report(
                team,
                "Its takeover may be lost. Run `tallystick gateway custody recover FILE`, and if "
                "that lists the customer, approve the takeover again.",
            )

    async def _report_lost_budgets(
        self, team: Customer, known: list[_KnownMember], history: CustomerHistory
    ) -> None:
        rows = await self._limits_in_force(team)
        wanted = [("its limit", history.limit, team.team_key)]
        for each in known:
            entries = history.budget_of(each.keys)
            wanted.append((f"the budget of {each.name}", entries, each.member.first_key))
        for what, entries, key in wanted:
            lost = await self._lost_periods(entries, rows.get(key, {}))
            for period, amount in budgets.describe(self.amounts, lost).items():
                await self._report(team, f"Its owner must set {what} again: {period} {amount}.")

    async def _report_lost_providers(self) -> None:
        joined = await to_thread(ProviderStore(self.database).all)
        for file in (each.file for each in joined if not each.is_removed):
            if await self._read_account(file, file.signer(file.meter_key)) is None:
                await self._report(
                    file,
                    "The provider's account or key is lost or revoked, so the hub removes the "
                    "provider. Invite it again under a new name.",
                )

    async def _can_pay(self, team: Customer, member: Member) -> bool:
        payer = member.payer()
        if payer.signer:
            return await self._read_account(team, payer.signer) is not None
        mandates = [payer.mandate] if payer.mandate else []
        return not mandates or all(await self.client.rows.get(MandateRow, mandates))

    async def _read_account(self, party: _Party, signer: Signer) -> AccountRow | None:
        with suppress(AccessDenied):
            return await self.client.accounts.get(party.account, signer=signer)
        return None

    def _members(self, team: Customer) -> list[_KnownMember]:
        found: dict[str, _KnownMember] = {}
        for each in key_rows.select(self.database, account=team.account, parent=""):
            found.setdefault(each.member.id, _KnownMember(each.member, [])).keys.append(each.key)
        return [*found.values()]

    def _amounts_of(self, entries: BudgetEntries) -> Budget:
        texts = {period: entry.text(period) for period, entry in entries.items()}
        return budgets.read_budget(self.amounts, texts)

    async def _lost_periods(self, entries: BudgetEntries, rows: Limits) -> Budget:
        """Returns the periods in which the ledger differs, unless its value is the newer one."""
        in_force = {period: row.amount for period, row in rows.items() if row.amount < UNLIMITED}
        return {
            period: amount
            for period, amount in self._amounts_of(entries).items()
            if amount != in_force.get(period) and await self._may_be_lost(entries[period])
        }

    async def _may_be_lost(self, entry: Entry | None) -> bool:
        """Whether an entry is from between the last record that was kept and the restore. The
        margins are up to two seconds before that record, and an hour after the restore. The first
        margin does not apply to an entry that has its record's sequence number.
        """
        if entry is None or self._restore is None:
            return False
        client, end_ns = self.client, (entry.time + 1) * 10**9 + _POSITION_MARGIN_NS
        if end_ns > self._restore.epoch + _CLOCK_MARGIN_NS:
            return False
        if sequence := entry.details.get("sequence"):
            return int(sequence) > self._restore.last_sequence
        connection = client._connection  # noqa: SLF001 - no public method converts a time
        account = connection.ids.account(self.settings.account)
        with suppress(ArchiveUnavailable):  # the entry is months older than the backup
            position = await connection.changes.end_at(
                end_ns, account, client.signer.key, connection.within_s(None)
            )
            return position.next_sequence > self._restore.last_sequence
        return False

    @asynccontextmanager
    async def _reporting_refusals(self, team: Customer) -> AsyncIterator[None]:
        """Keeps one customer's trouble from stopping the gateway."""
        try:
            yield
        except (AccessDenied, ConfigurationError, DebitPending, RecordRefused, UnknownKey) as error:
            await self._report(team, error.details)

    async def _report(self, party: _Party, problem: str) -> None:
        once = f"{self._restore.epoch if self._restore else 0} {problem}"
        alert = partial(audit_log.notify, self.database, LOST_CHANGE, party.name, once)
        if await to_thread(alert, account=party.account, problem=problem):
            _LOG.warning("After the restore, %s needs attention. %s", party.name, problem)
