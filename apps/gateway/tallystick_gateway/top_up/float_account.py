"""The float on the ledger: opening it, and reading what it has paid."""

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from tallystick import (
    AccountId,
    AccountRow,
    AsyncClient,
    Client,
    ConfigurationError,
    Cursor,
    InvalidArgument,
    KeyNotFound,
    KeyRefused,
    LimitOf,
    Restore,
    Scope,
    Signer,
    TallystickError,
    Transfer,
)
from tallystick.environment import MACHINE
from tallystick.keys.keyfile import new_key_file, write_key_file
from tallystick.limits import MAX_PAGE_RECORDS
from tallystick.profile import load_signer
from tallystick_gateway.settings import TopUp
from tallystick_gateway.store.codes import CODE_SOURCE, RedemptionCodes
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.float_cache import CachedTransfer, FloatCache, FloatCursor
from tallystick_gateway.store.payments import Credit, Payments, require_amount
from tallystick_gateway.top_up.transfers import HISTORY_DEADLINE_S, TRANSFERS

_LOG: Final = logging.getLogger("tallystick.gateway")


def open_float(
    client: Client,
    directory: Path | str,
    *,
    owner: Signer,
    unit: str,
    daily_limit: int,
    existing: TopUp | None = None,
) -> TopUp:
    """Opens an empty float, and writes its SPEND key into a gateway's directory. For an `existing`
    float, it only revokes and replaces the key.

    `owner` should own nothing else, because the key can spend from all of its accounts in the unit.
    `daily_limit` is in minor units.

    Raises:
        TallystickError: The ledger refused a step. It is safe to call this again.
    """
    require_amount(daily_limit)
    top_up = existing or TopUp(account=client.accounts.open(unit, signer=owner).id.hex())
    file, row = Path(directory) / top_up.key, client.accounts.get(top_up.account, signer=owner)
    if row is None or row.owner != owner.principal:
        raise InvalidArgument(f"This key does not own the float {top_up.account}.")
    spender = new_key_file(MACHINE.random_bytes(32), "float", owner.principal)
    client.keys.add(spender.key, Scope.SPEND, signer=owner)
    client.limits.set(LimitOf.key(spender.key.public_key), unit, daily_limit, signer=owner)
    if existing and file.exists():
        with suppress(KeyRefused, KeyNotFound):  # already revoked, or lost in a restore
            client.keys.revoke(load_signer(file, client.genesis).public_key, signer=owner)
    write_key_file(file, spender, replace=True)  # never without its limit
    return top_up


@dataclass(frozen=True, slots=True)
class _HistoryPage:
    """The float's transfers up to a new position. `is_last` if it had made no later ones."""

    progress: FloatCursor
    transfers: list[CachedTransfer]
    is_last: bool


class FloatHistory:
    """Finds a payment's transfer, however long ago it was made, and notices lost transfers.

    The ledger forgets idempotency keys, so the database caches the float's transfers.
    Anybody can lengthen the float's history, but only its owner can raise its posted debits. So the
    history is read only while the known transfers do not add up to those. Each step reads at most
    one page, and stores its progress. After a restore, it resumes at the last surviving record.
    """

    def __init__(
        self,
        client: AsyncClient,
        database: Database,
        account: AccountId,
        signer: Callable[[], Signer],
    ) -> None:
        self._client = client
        self._database = database
        self._account = account
        self._signer = signer
        self._cache = FloatCache(database, account.hex())
        self._payments = Payments(database)

    async def row(self) -> AccountRow:
        row = await self._client.accounts.get(self._account, signer=self._signer())
        if row is None:
            raise ConfigurationError("top_up.key does not belong to the owner of top_up.account.")
        return row

    async def find(self, credit: Credit) -> Credit | None:
        """Returns the payment as the ledger has committed it, or None."""
        found = await self._client.payments.find(credit.key, signer=self._signer())
        sent = found.record
        if isinstance(sent, Transfer) and sent.debit_account == self._account:
            paid = replace(credit, account=sent.credit_account, amount=sent.amount)
            return replace(paid, sequence=found.sequence, float_account=self._account.hex())
        await self.catch_up()
        if (row := await asyncio.to_thread(self._cache.find, f"{credit.key:x}")) is None:
            return None
        account = AccountId(bytes.fromhex(row.account))
        paid = replace(credit, account=account, amount=int(row.amount))
        return replace(paid, sequence=row.sequence, float_account=row.float_account)

    def has_unrecorded_duplicate(self, credit: Credit) -> bool:
        """Whether the cache has the payment from another source, whose row a restore of the
        database has lost. It blocks.
        """
        for source in self._payments.unrecorded_sources(credit):
            row = self._cache.find(f"{replace(credit, source=source).key:x}")
            if row and (row.account, int(row.amount)) == (credit.account.hex(), credit.amount):
                return True
        return False

    async def recheck(self, timeout_s: float) -> None:
        """Looks for lost payments. It gives up at an error or the timeout, unless the ledger is
        known to have been restored.
        """
        with suppress(TallystickError):
            try:
                await asyncio.wait_for(self.catch_up(), timeout_s)
            except TimeoutError:
                progress = await asyncio.to_thread(self._cache.progress)
                if progress.epoch and not progress.is_verified:
                    await self.catch_up()

    async def catch_up(
        self, step_timeout_s: float | None = None, *, starts_over: bool = False
    ) -> int:
        """Caches all transfers made so far, and makes credited payments that are not among them
        pending again. Returns their number.
        """
        lost_count, goal = 0, None
        while True:
            async with asyncio.timeout(step_timeout_s):
                old = await asyncio.to_thread(self._cache.progress)
                if (
                    goal
                    and old.is_verified
                    and old.epoch == goal.epoch
                    and old.sequence >= goal.sequence
                ):
                    return lost_count  # another process was faster
                paid = await asyncio.to_thread(
                    self._payments.paid_by,
                    self._account.hex(),
                    old.sequence,
                    limit=MAX_PAGE_RECORDS,
                )
                step = await self._read(old, paid, starts_over=starts_over)
                lost = await asyncio.to_thread(self._store, old, step, paid)
            if lost is None:
                goal = goal or (step.progress if step.is_last else None)
            elif step.is_last and not lost:
                return lost_count
            else:
                lost_count, starts_over = lost_count + len(lost), False

    async def _read(
        self, old: FloatCursor, paid: list[Credit], *, starts_over: bool
    ) -> _HistoryPage:
        """Reads the next step. The order matters: `paid`, the ledger's end, then the debits.
        Each then includes all transfers that the one before does.
        """
        restore = await self._client.history.restore_since(old.epoch)
        if restore and not starts_over:
            return _HistoryPage(_rewind(old, paid, restore), [], is_last=False)
        status = await self._client.status(linearizable=True)
        debits, time_ns = (await self.row()).debits_posted, status.log_time_ns - 1
        end = FloatCursor(old.epoch, status.next_sequence - 1, debits, is_verified=True)
        if starts_over or debits < old.debits or end.sequence < old.sequence:
            start = FloatCursor(restore.epoch if restore else old.epoch)
            await self._read_page(start, end)  # keeps the progress if the archive is unreachable
            return _HistoryPage(start, [], is_last=False)
        known = paid if old.is_verified else []
        if old.debits + sum(x.amount for x in known) != debits:
            return await self._read_page(old, end)
        transfers = [
            self._to_cached_transfer(x.key, x.account, x.amount, x.sequence, time_ns) for x in known
        ]
        return _HistoryPage(end, transfers, is_last=True)

    async def _read_page(self, old: FloatCursor, end: FloatCursor) -> _HistoryPage:
        page = await self._client.history.since(
            self._account,
            Cursor.at(old.sequence + 1, old.epoch),
            wanted=TRANSFERS,
            page_size=MAX_PAGE_RECORDS,
            signer=self._signer(),
            deadline_s=HISTORY_DEADLINE_S,
        )
        transfers, debits = [], old.debits
        for each in page.records:
            if isinstance(sent := each.record, Transfer) and sent.debit_account == self._account:
                debits += sent.amount
                if sent.unique:
                    values = sent.reference, sent.credit_account, sent.amount
                    position = each.sequence, each.timestamp_ns
                    transfers.append(self._to_cached_transfer(*values, *position))
        if is_last := not page.has_more:
            debits = max(debits, end.debits)  # the rest were not transfers, or preceded a rewind
        sequence = page.cursor.next_sequence - 1
        new = FloatCursor(old.epoch, sequence, debits, old.is_verified or is_last)
        return _HistoryPage(new, transfers, is_last)

    def _to_cached_transfer(
        self, key: int, account: AccountId, amount: int, sequence: int, time_ns: int
    ) -> CachedTransfer:
        own = self._account.hex()
        return CachedTransfer(f"{key:x}", own, account.hex(), str(amount), sequence, time_ns)

    def _store(
        self, old: FloatCursor, step: _HistoryPage, paid: list[Credit]
    ) -> list[Credit] | None:
        """Stores a step and returns the lost payments, or None if another process was faster."""
        new = step.progress
        due = {*self._payments.paid_by(self._account.hex(), old.sequence, new.sequence)}
        due.update(paid if step.is_last else ())
        found = {(x.reference, x.sequence) for x in step.transfers}
        lost = [x for x in due if (f"{x.key:x}", x.sequence) not in found]
        if new == old and not lost:
            return []
        if lost and step.is_last:  # there may be more than `paid` has room for
            new = replace(new, is_verified=False)
        for credit in lost:
            if credit.source == CODE_SOURCE:
                RedemptionCodes(self._database).mark_credited(credit.payment_id)
        if not self._cache.advance(old, new, step.transfers, lost, is_last=step.is_last):
            return None
        for credit in lost:
            _LOG.warning("%s is pending again: the ledger has lost its transfer.", credit.name)
        return lost


def _rewind(old: FloatCursor, paid: list[Credit], restore: Restore) -> FloatCursor:
    """Returns the position at which to resume after a restore. `paid` follows the old position."""
    newest = max([old.sequence, *(each.sequence for each in paid)])
    if newest <= restore.last_sequence and len(paid) < MAX_PAGE_RECORDS:
        return replace(old, epoch=restore.epoch)
    # The debits up to that position are unknown. Counting too few only causes more reading.
    return FloatCursor(restore.epoch, min(old.sequence, restore.last_sequence))
