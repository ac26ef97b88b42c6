"""Updates the projection from the ledger one page at a time, and repairs it after a restore.

Timestamps are unique and increase with sequence numbers, so the unapplied entries are exactly those
after the last applied timestamp. Nodes find them by index, without a scan.

Each page starts with the last applied entry. If the ledger no longer has that entry, a restore has
lost it. So no page is ever applied on top of lost entries, whenever the restore happens. One
node's word is not enough: only what a restore decision of the operators discards is removed.
"""

import logging
from collections.abc import Callable, Generator, Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from tallystick.client import Client
from tallystick.errors import InvalidArgument, ProtocolError
from tallystick.keys.keyfile import Signer
from tallystick.limits import DEFAULT_PAGE_RECORDS, MAX_PAGE_RECORDS
from tallystick.reading.history import HistoryFilter, HistoryRecord
from tallystick.statements._restores import Restore, blocking_restore_since
from tallystick.statements.sqlite_projection import Followed, Projection
from tallystick.statements.statement import Columns
from tallystick_ledger.governance.restore import Restoration
from tallystick_ledger.ids import AccountId
from tallystick_ledger.state_rows import AccountRow

_LOG: Final = logging.getLogger("tallystick")
# How far a lost record's timestamp can be after the decision, which has an operator's clock.
_DECISION_SKEW_NS: Final = 3_600 * 10**9


@dataclass(frozen=True, slots=True)
class Sync:
    """The generators yield between an account's pages. They can be abandoned there, because each
    page is stored with the point at which to resume.

    Attributes:
        before_rewind: Gets an account's state, and the time from which its entries are lost.
        deadline_s: The timeout for a page, in place of the client's.
    """

    client: Client
    projection: Projection
    signer: Signer | None = None
    before_rewind: Callable[[Projection, Followed, int], None] | None = None
    deadline_s: int | None = None

    def catch_up(self, accounts: Sequence[AccountId]) -> Iterator[None]:
        if unknown := [each for each in accounts if self.projection.followed(each) is None]:
            for row in self._rows(unknown):
                self.projection.add(row.account, row.owner, row.unit)
        for account in accounts:
            yield from self._sync_account(account)

    def compare(
        self, accounts: Sequence[AccountId]
    ) -> Generator[None, None, tuple[int, tuple[AccountId, ...]]]:
        """Returns the fields of `projection_sync.Compared`."""
        projection = self.projection
        log_time_ns = self.client.status(linearizable=True, signer=self.signer).log_time_ns
        for _ in self.catch_up(accounts):
            self._trim(accounts)
            yield
        before = [projection.followed(account) for account in accounts]
        rows = self._rows(accounts)
        yield from self.catch_up(accounts)
        differing = tuple(
            row.account
            for row, state in zip(rows, before, strict=True)
            if state is None
            or _columns(row) not in projection.passed(row.account, state.columns, state.resume_ns)
        )
        for account in accounts:
            projection.note_check(account, log_time_ns, agrees=account not in differing)
        self._trim(accounts)
        return log_time_ns, differing

    def _trim(self, accounts: Sequence[AccountId]) -> None:
        """Called whenever `compare` needs no earlier postings. A full projection keeps them."""

    def discarded_from_ns(self, state: Followed, skew_ns: int = 0) -> int:
        """Returns the time from which the restores that were decided after an account's last entry
        discard its entries, or `resume_ns` if there are none.
        """
        if self.client.genesis is None:
            restores = [*filter(None, [blocking_restore_since(self.client, 0)])]
        else:
            decisions = (Restoration.parse(x.text) for x in self.client.proofs.restorations())
            restores = [Restore(each.time_ns, each.last_sequence) for each in decisions]
        kept = [each.last_sequence for each in restores if each.epoch + skew_ns >= state.resume_ns]
        return self.projection.time_after(state.account, min(kept)) if kept else state.resume_ns

    def rewind(self, state: Followed, from_ns: int) -> None:
        if self.before_rewind is not None:
            self.before_rewind(self.projection, state, from_ns)
        self.projection.rewind(state, from_ns)
        _LOG.warning(
            "The ledger was restored. Removed the lost records of account %s from the cache.",
            state.account.hex(),
        )

    def _sync_account(self, account: AccountId) -> Iterator[None]:
        # The first page is small, so that every attempt makes progress even on a slow node.
        size, token, wanted, is_first = DEFAULT_PAGE_RECORDS, b"", HistoryFilter(), True
        while state := self.projection.followed(account):
            if not token:
                wanted, is_first = HistoryFilter(since_ns=max(0, state.resume_ns - 1)), True
            page = self.client.history.page(
                account,
                wanted=wanted,
                oldest_first=True,
                page_size=size,
                page_token=token,
                with_conts=True,
                signer=self.signer,
                deadline_s=self.deadline_s,
            )
            # A node can end a page before its first new entry. Only then is its token needed.
            size, token = MAX_PAGE_RECORDS, page.page_token if len(page.records) < 2 else b""
            if token and not page.records:
                pass
            elif is_first and state.resume_ns and not self._is_contiguous(state, page.records):
                self.rewind(state, self._first_lost_ns(state))
                token = b""
            else:
                # Only the last page shows how far the history is complete.
                reached, is_first = 0 if page.page_token else page.next_sequence, False
                self.projection.book(account, page.records, reached)
                if not page.page_token:
                    return
            yield

    def _is_contiguous(self, state: Followed, page: Sequence[HistoryRecord]) -> bool:
        """Whether a page has the last applied entry."""
        last = next((each for each in page if each.timestamp_ns == state.resume_ns - 1), None)
        return last is not None and all(self._matches(state.account, last))

    def _first_lost_ns(self, state: Followed) -> int:
        self._rows([state.account])  # a key that may not read the account sees no history either
        earliest_ns = self.discarded_from_ns(state, _DECISION_SKEW_NS)
        if earliest_ns >= state.resume_ns:
            raise ProtocolError(
                f"A node's history of account {state.account.hex()} lacks a cached record, and no "
                "restore decision discards it.",
                advice="Check the nodes with `tallystick audit`, or rebuild the cache.",
            )
        wanted = HistoryFilter(since_ns=earliest_ns, until_ns=state.resume_ns)
        entries = self.client.history(state.account, wanted=wanted, signer=self.signer)
        kept = (each for each in entries if {*self._matches(state.account, each)} == {True})
        return next((each.timestamp_ns + 1 for each in kept), earliest_ns)

    def _matches(self, account: AccountId, entry: HistoryRecord) -> list[bool]:
        """Returns, for each posting with an entry's timestamp, whether it came from that entry."""
        postings = self.projection.postings(account, entry.timestamp_ns, entry.timestamp_ns + 1)
        envelopes = {b"", entry.envelope_id}
        return [x.sequence == entry.sequence and x.envelope_id in envelopes for x in postings]

    def _rows(self, accounts: Sequence[AccountId]) -> list[AccountRow]:
        rows = self.client.accounts.get_many(accounts, signer=self.signer)
        if None in rows:
            account = accounts[rows.index(None)]
            raise InvalidArgument(
                f"Account {account.hex()} not found, or not visible to this key.",
                advice="Pass a key of its owner, or an AUDIT key, with --key.",
            )
        return [each for each in rows if each is not None]


def _columns(row: AccountRow) -> Columns:
    return Columns(row.debits_pending, row.debits_posted, row.credits_pending, row.credits_posted)
