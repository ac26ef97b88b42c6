"""The float on the ledger: opening it, and reading what it has paid."""

import asyncio
from dataclasses import replace
from pathlib import Path
from typing import Final

from sqlalchemy import select

from tallystick import (
    AccountId,
    AsyncClient,
    Client,
    HistoryFilter,
    Kind,
    LimitOf,
    Outcome,
    Scope,
    Signer,
    Transfer,
)
from tallystick.building.references import reference_number
from tallystick.environment import MACHINE
from tallystick.keys.keyfile import new_key_file, write_key_file
from tallystick.limits import MAX_PAGE_RECORDS
from tallystick_gateway.settings import TopUp
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.schema import FLOAT_TRANSFERS
from tallystick_gateway.top_up.payments import Credit, require_amount

_TRANSFERS: Final = HistoryFilter(kinds=(Kind.TRANSFER,), outcome=Outcome.EXECUTED)


def open_float(
    client: Client, directory: Path | str, *, owner: Signer, unit: str, daily_limit: int
) -> TopUp:
    """Opens an empty float, and writes its SPEND key into a gateway's directory.

    `owner` should own nothing else, because the key can spend from all of its accounts in the unit.
    `daily_limit` is in minor units.

    Raises:
        TallystickError: The ledger refused a step. It is safe to call this again.
    """
    require_amount(daily_limit)
    top_up = TopUp(account=client.accounts.open(unit, signer=owner).id.hex())
    spender = new_key_file(MACHINE.random_bytes(32), "float", owner.principal)
    client.keys.add(spender.key, Scope.SPEND, signer=owner)
    client.limits.set(LimitOf.key(spender.key.public_key), unit, daily_limit, signer=owner)
    write_key_file(Path(directory) / top_up.key, spender, replace=True)  # never without its limit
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
        wanted = replace(_TRANSFERS, since_ns=await asyncio.to_thread(self._cached_until_ns) + 1)
        token = b""
        while True:
            page = await self._client.history.page(
                self._account,
                wanted=wanted,
                oldest_first=True,
                page_size=MAX_PAGE_RECORDS,
                page_token=token,
                signer=self._signer,
            )
            rows = [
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
            if rows:
                await asyncio.to_thread(self._store, rows)
            if not (token := page.page_token):
                return await asyncio.to_thread(self._look_up, credit)

    def _cached_until_ns(self) -> int:
        columns = FLOAT_TRANSFERS.c
        own = select(columns.timestamp_ns).where(columns.float_account == self._account.hex())
        with self._database.connect() as connection:
            return connection.scalar(own.order_by(columns.timestamp_ns.desc()).limit(1)) or 0

    def _store(self, rows: list[dict[str, object]]) -> None:
        insert = self._database.insert(FLOAT_TRANSFERS).on_conflict_do_nothing()
        with self._database.connect() as connection:
            connection.execute(insert, rows)

    def _look_up(self, credit: Credit) -> Credit | None:
        same = FLOAT_TRANSFERS.c.reference == f"{reference_number(credit.idempotency_key):x}"
        with self._database.connect() as connection:
            row = connection.execute(select(FLOAT_TRANSFERS).where(same)).first()
        if row is None:
            return None
        account = AccountId(bytes.fromhex(row.account))
        return replace(credit, account=account, amount=int(row.amount), sequence=row.sequence)
