"""The float on the ledger: opening it, and reading what it has paid."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

from sqlalchemy import select

from tallystick import (
    AccountId,
    AsyncClient,
    Client,
    HistoryFilter,
    InvalidArgument,
    KeyNotFound,
    KeyRefused,
    Kind,
    LimitOf,
    Outcome,
    Scope,
    Signer,
    Transfer,
)
from tallystick.environment import MACHINE
from tallystick.keys.keyfile import new_key_file, write_key_file
from tallystick.limits import MAX_PAGE_RECORDS
from tallystick.profile import load_signer
from tallystick_gateway.settings import TopUp
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.schema import FLOAT_TRANSFERS
from tallystick_gateway.top_up.payments import Credit, require_amount

_TRANSFERS: Final = HistoryFilter(kinds=(Kind.TRANSFER,), outcome=Outcome.EXECUTED)
_Rows = list[dict[str, object]]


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


class FloatHistory:
    """Finds a payment's transfer, however long ago it was made.

    The ledger cannot search by idempotency key, so the database caches the float's transfers. A
    search reads only the records after the cache's last one, which also repairs a restored cache.
    """

    def __init__(
        self, client: AsyncClient, database: Database, account: AccountId, signer: Signer
    ) -> None:
        self._client = client
        self._database = database
        self._account = account
        self._signer = signer

    async def find(self, credit: Credit) -> Credit | None:
        """Returns the payment as the ledger has committed it, or None."""
        async for rows in self._pages(await asyncio.to_thread(self._cached_until_ns) + 1):
            if rows:
                await asyncio.to_thread(self._store, rows)
        return await asyncio.to_thread(self._look_up, credit)

    async def reload(self) -> set[tuple[object, object]]:
        """Replaces this float's cache, and returns each transfer's reference and sequence number.

        The cache is never empty or incomplete meanwhile, or a concurrent search would miss a
        transfer. Those of former floats stay, because this key cannot read them again.
        """
        until_ns = await asyncio.to_thread(self._cached_until_ns)
        rows = [row async for page in self._pages(0) for row in page]
        await asyncio.to_thread(self._store, rows, until_ns)
        return {(row["reference"], row["sequence"]) for row in rows}

    async def _pages(self, since_ns: int) -> AsyncIterator[_Rows]:
        wanted, token = replace(_TRANSFERS, since_ns=since_ns), b""
        while True:
            page = await self._client.history.page(
                self._account,
                wanted=wanted,
                oldest_first=True,
                page_size=MAX_PAGE_RECORDS,
                page_token=token,
                signer=self._signer,
            )
            yield [
                {
                    "reference": f"{transfer.reference:x}",
                    "float_account": self._account.hex(),
                    "account": transfer.credit_account.hex(),
                    "amount": str(transfer.amount),
                    "sequence": each.sequence,
                    "timestamp_ns": each.timestamp_ns,
                }
                for each in page.records
                if isinstance(transfer := each.record, Transfer)
                and transfer.unique
                and transfer.debit_account == self._account
            ]
            if not (token := page.page_token):
                return

    def _cached_until_ns(self) -> int:
        columns = FLOAT_TRANSFERS.c
        own = select(columns.timestamp_ns).where(columns.float_account == self._account.hex())
        with self._database.connect() as connection:
            return connection.scalar(own.order_by(columns.timestamp_ns.desc()).limit(1)) or 0

    def _store(self, rows: _Rows, replaces_until_ns: int = 0) -> None:
        own = FLOAT_TRANSFERS.delete().where(FLOAT_TRANSFERS.c.float_account == self._account.hex())
        insert = self._database.insert(FLOAT_TRANSFERS).on_conflict_do_nothing()
        with self._database.connect() as connection:
            if replaces_until_ns:
                connection.execute(own.where(FLOAT_TRANSFERS.c.timestamp_ns <= replaces_until_ns))
            if rows:
                connection.execute(insert, rows)

    def _look_up(self, credit: Credit) -> Credit | None:
        same = FLOAT_TRANSFERS.c.reference == f"{credit.key:x}"
        with self._database.connect() as connection:
            row = connection.execute(select(FLOAT_TRANSFERS).where(same)).first()
        if row is None:
            return None
        account = AccountId(bytes.fromhex(row.account))
        paid = replace(credit, account=account, amount=int(row.amount))
        return replace(paid, sequence=row.sequence, float_account=row.float_account)
