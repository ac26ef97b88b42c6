"""Reads the holds that callers present, with one request for all concurrent checks.

A check joins only a request that has not been sent, so it sees every write that preceded it.
"""

import asyncio
from dataclasses import dataclass, field
from functools import partial

from cachetools import FIFOCache

from tallystick import limits
from tallystick.base.connection import Connection
from tallystick.holding._records_fast_path import ReserveRecord
from tallystick.holding._served import card_terms, record_of
from tallystick.keys.keyfile import Signer
from tallystick.reading.row_codec import decode_rows
from tallystick.transport.nodes import GET_HOLDS
from tallystick.transport.retry import TimeLeft
from tallystick_ledger.ids import AccountId, HoldId, PrincipalId, PublicKey
from tallystick_ledger.state_rows import DestinationRow, HoldRow, MandatedHoldRow, TermsRow
from tallystick_proto.v1 import ledger_pb2

# A hold's row, and its RESERVE with all extensions.
_Found = dict[HoldId, tuple[HoldRow, ReserveRecord]]


@dataclass(slots=True, eq=False)
class _Batch:
    holds: list[HoldId] = field(default_factory=list)


class PresentedHolds:
    """One client's reads for `holds.accept`."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        # For each payee's key, the batch that further checks can still join.
        self._unsent: dict[PublicKey, _Batch] = {}
        self._in_flight_count = 0
        self._owners = FIFOCache[AccountId, PrincipalId](limits.MAX_PAYEE_ACCOUNTS)

    async def read(
        self, hold: HoldId, accounts: tuple[AccountId, AccountId], payee: Signer, time: TimeLeft
    ) -> tuple[HoldRow, ReserveRecord] | None:
        """Returns a hold's row, and its RESERVE record with all extensions applied.

        Returns None if the hold is not found, if its payer's and payee's accounts are not
        `accounts`, or if `payee` does not own the second account and so could not capture.
        """
        batch = self._unsent.get(payee.key.public_key)
        if batch is None or len(batch.holds) >= limits.MAX_CHECKS_PER_READ:
            batch = self._unsent[payee.key.public_key] = _Batch()
        batch.holds.append(hold)
        timeout_s = time.left_s
        read = partial(self._read_batch, batch, payee, timeout_s)
        # The batch is sent after this check joins, so even an empty result needs no second read.
        found = await self._connection.shared_read(batch, read, payee, timeout_s, lambda _: True)
        if hold not in found:
            return None
        row, record = found[hold]
        if (row.payer_account, row.payee_account) != accounts:
            return None
        if await self._owner(row.payee_account, payee, time) != payee.principal:
            return None
        return row, record

    async def _read_batch(self, batch: _Batch, payee: Signer, timeout_s: float | None) -> _Found:
        """Reads a batch of holds. If a read is in flight, first waits for more checks to join."""
        if self._in_flight_count:
            await asyncio.sleep(limits.CHECK_INTERVAL_S)
        # No check may join from here on. A full batch may have been replaced already.
        if self._unsent.get(payee.key.public_key) is batch:
            del self._unsent[payee.key.public_key]
        request = ledger_pb2.GetHoldsRequest(
            ids=b"".join(batch.holds), with_terms=True, with_mandates=True, with_destinations=True
        )
        self._in_flight_count += 1
        try:
            response = await self._connection.call(GET_HOLDS, request, payee, timeout_s)
        finally:
            self._in_flight_count -= 1
        return _decode(response, len(batch.holds))

    async def _owner(self, account: AccountId, payee: Signer, time: TimeLeft) -> PrincipalId | None:
        """Returns an account's owner, or None if `payee` cannot read the account.

        Owners are cached, and the cache is emptied when it is full.
        """
        if account not in self._owners:
            connection = self._connection
            context = connection.read_context(payee, time.left_s)
            read = partial(
                connection.reader.accounts, [account], ledger_pb2.ReadOptions(), *context
            )
            (row,) = await connection.shared_read(("owner", account), read, *context)
            if row is None:
                return None
            self._owners[account] = row.owner
        return self._owners[account]


def _decode(response: ledger_pb2.GetHoldsResponse, count: int) -> _Found:
    """Returns the row and the RESERVE record of each hold that was found, out of `count`."""
    found: _Found = {}
    for row, terms, mandated, cross_ledger in zip(
        decode_rows(HoldRow, response.rows, count),
        decode_rows(TermsRow, response.terms, count),
        decode_rows(MandatedHoldRow, response.mandates, count),
        decode_rows(DestinationRow, response.destinations, count),
        strict=True,
    ):
        if row is not None:
            record = record_of(row, card_terms(row, terms))
            if mandated is not None:
                record.mandate = mandated.mandate
            if cross_ledger is not None:
                record.destination = cross_ledger.destination
            found[row.hold] = row, record
    return found
