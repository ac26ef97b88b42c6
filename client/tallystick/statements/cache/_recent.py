"""A projection of only the log that the nodes still have, for when their archive is unreachable.

Its opening balances are the ledger's present balances less the postings that were read.
"""

from collections.abc import Sequence
from dataclasses import astuple
from itertools import takewhile
from pathlib import Path
from typing import Final

from tallystick.base.blocking_calls import run
from tallystick.client import Client
from tallystick.reading.posting import Posting
from tallystick.reading.row_codec import decode_present_rows
from tallystick.statements.cache._cursors import StoredCursors
from tallystick.statements.cache._sync_steps import _columns
from tallystick.statements.cache.projection_sync import catch_up
from tallystick.statements.cache.sqlite_projection import (
    DAY_NS,
    Projection,
    _pack_columns,
    _unpack_columns,
)
from tallystick.statements.statement import Columns
from tallystick.texts.timestamps import LAST_NS
from tallystick.transport.nodes import GET_ACCOUNTS
from tallystick_ledger.ids import AccountId
from tallystick_ledger.limits import MAX_AMOUNT
from tallystick_ledger.state_rows import AccountFlags, AccountRow
from tallystick_proto.v1.ledger_pb2 import GetAccountsRequest

# The balances until the true ones are known, with room in both directions.
_PLACEHOLDER: Final = Columns(*[MAX_AMOUNT // 2] * 4)
# The causes whose side, model or usage depends on the RESERVE of their hold.
_NEED_HOLD: Final = frozenset({"CAPTURE", "EXTEND", "INCREASE", "PAY_CLAIM"})


class RecentProjection(Projection):
    """Reads the log from `since_ns` on. Use it only for periods from the later `report_ns` on."""

    def __init__(self, path: Path, client: Client, since_ns: int, report_ns: int) -> None:
        super().__init__(path, client.ledger_id)
        self._client, self._since_ns = client, since_ns
        self._first_day = report_ns // DAY_NS
        self._grants: dict[AccountId, set[AccountId]] = {}

    def load(self, accounts: Sequence[AccountId]) -> bool:
        """Reads the accounts. Returns False if the period depends on an older record."""
        start = self._client.history.cursor().moved_to(1)
        connection = self._client._connection  # noqa: SLF001 - for the position of a row
        for account in accounts:
            request = GetAccountsRequest(ids=account)
            response = run(connection.call(GET_ACCOUNTS, request, None, None))
            for row in decode_present_rows(AccountRow, response.rows):
                self.add(account, row.owner, row.unit)
                self._db.execute(
                    "UPDATE account SET resume_ns = ?, columns = ? WHERE account = ?",
                    (self._since_ns, _pack_columns(_PLACEHOLDER), account),
                )
                self._set_day(account, 0, _PLACEHOLDER)
                StoredCursors(self).advance(self._require(account), None, start)
                catch_up(self._client, self, [account])
                if not self._is_self_contained(account):
                    return False
                self._correct_balances(row, response.next_sequence)
                if not row.flags & AccountFlags.GRANT:
                    grants = self._client.grants(row.owner)
                    self._grants[account] = {
                        each.account.account for each in grants if each.sponsor == row.owner
                    }
        return True

    def given(self, account: AccountId) -> set[AccountId]:
        return super().given(account) | self._grants.get(account, set())

    def _is_self_contained(self, account: AccountId) -> bool:
        def is_known(posting: Posting) -> bool:
            if posting.cited:
                return posting.cited >= first_sequence and posting.cited not in incomplete
            if posting.cause in _NEED_HOLD:
                query = "SELECT 1 FROM origin WHERE account = ? AND origin = ? AND payer != x''"
                return bool(self._db.execute(query, (account, posting.origin)).fetchone())
            return bool(posting.counterparty)

        first_sequence = next((x.sequence for x in self.postings(account, 0, LAST_NS)), 0)
        incomplete: set[int] = set()
        for posting in (x for x in self.postings(account, 0, LAST_NS) if not is_known(x)):
            if posting.timestamp_ns >= self._first_day * DAY_NS:
                return False
            incomplete.add(posting.sequence)
        return True

    def _correct_balances(self, row: AccountRow, next_sequence: int) -> None:
        """Shifts the period's balances, so that they equal `row` before record `next_sequence`."""
        account, start_ns = row.account, self._first_day * DAY_NS
        booked = opening = self.columns_at(account, start_ns)
        postings = self.postings(account, start_ns, LAST_NS)
        for posting in takewhile(lambda each: each.sequence < next_sequence, postings):
            booked = booked.after(posting)
        shift = _columns(row).plus(Columns(*(-each for each in astuple(booked))))
        query = "SELECT day, columns FROM day WHERE account = ? AND day >= ?"
        for day, columns in self._db.execute(query, (account, self._first_day)).fetchall():
            self._set_day(account, day, _unpack_columns(columns).plus(shift))
        self._set_day(account, self._first_day - 1, opening.plus(shift))
        closing = _pack_columns(self._require(account).columns.plus(shift))
        self._db.execute("UPDATE account SET columns = ? WHERE account = ?", (closing, account))

    def _set_day(self, account: AccountId, day: int, closing: Columns) -> None:
        row = account, day, _pack_columns(closing)
        self._db.execute("INSERT OR REPLACE INTO day VALUES (?, ?, ?)", row)
