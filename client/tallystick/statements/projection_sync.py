"""Updates the local cache of postings (the projection) from the ledger, and checks that the
balances match.

Timestamps are unique and increase with sequence numbers, so the unapplied entries are exactly those
after the last applied timestamp. Nodes find them by index, without a scan.
"""

import logging
import threading
from collections.abc import Sequence
from contextlib import nullcontext
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path
from typing import Final

from tallystick.client import Client
from tallystick.errors import ConnectionFailed, InvalidArgument, NoLeader, Overloaded
from tallystick.keys.keyfile import Signer
from tallystick.limits import FOLLOW_INTERVAL_MS, MAX_PAGE_RECORDS
from tallystick.reading.history import HistoryFilter
from tallystick.statements.sqlite_projection import Projection
from tallystick.statements.statement import Columns
from tallystick.texts.text_files import locked
from tallystick_ledger.ids import AccountId
from tallystick_ledger.state_rows import AccountRow

_LOG: Final = logging.getLogger("tallystick")


@dataclass(frozen=True, slots=True)
class Compared:
    """The result of comparing the balances in the local cache of postings with the ledger's.

    Attributes:
        log_time_ns: The projection contains everything committed before this time.
        differing: The accounts whose balances differ from the ledger's.
    """

    log_time_ns: int
    differing: tuple[AccountId, ...]


def catch_up(
    client: Client,
    projection: Projection,
    accounts: Sequence[AccountId],
    signer: Signer | None = None,
) -> None:
    """Applies the accounts' new history entries to the local cache of postings.

    `signer` signs the reads, in place of the client's default.

    Raises:
        InvalidArgument: An account does not exist, or the key cannot read it.
        TallystickError: A read failed. Entries already applied are kept.
    """
    unknown = [each for each in accounts if projection.followed(each) is None]
    if unknown:
        rows = client.accounts.get_many(unknown, signer=signer)
        for account, row in zip(unknown, rows, strict=True):
            if row is None:
                raise _unreadable(account)
            projection.add(account, row.owner, row.unit)
    for account in accounts:
        _follow(client, projection, account, signer)


def _follow(
    client: Client, projection: Projection, account: AccountId, signer: Signer | None
) -> None:
    state = projection.followed(account)
    wanted = HistoryFilter(since_ns=0 if state is None else state.resume_ns)
    token = b""
    while True:
        page = client.history.page(
            account,
            wanted=wanted,
            oldest_first=True,
            page_size=MAX_PAGE_RECORDS,
            page_token=token,
            with_conts=True,
            signer=signer,
        )
        # Only the last page shows how far the history is complete.
        reached = 0 if page.page_token else page.next_sequence
        projection.book(account, page.records, reached)
        token = page.page_token
        if not token:
            return


def compare(
    client: Client,
    projection: Projection,
    accounts: Sequence[AccountId],
    signer: Signer | None = None,
) -> Compared:
    """Updates the local cache of postings, and finds accounts whose cached balances differ from the
    ledger's.

    The reads are linearizable, but the ledger can change concurrently. Its balances must therefore
    match the projection at some point between two updates, one before and one after the read.

    Raises:
        TallystickError: See `catch_up`.
    """
    log_time_ns = client.status(linearizable=True, signer=signer).log_time_ns
    catch_up(client, projection, accounts, signer)
    before = [_state(projection, account) for account in accounts]
    found = client.accounts.get_many(accounts, signer=signer)
    rows = [_readable(account, row) for account, row in zip(accounts, found, strict=True)]
    catch_up(client, projection, accounts, signer)
    differing = tuple(
        account
        for account, row, (columns, resume_ns) in zip(accounts, rows, before, strict=True)
        if _columns(row) not in projection.passed(account, columns, resume_ns)
    )
    for account in accounts:
        projection.note_check(account, log_time_ns, agrees=account not in differing)
    return Compared(log_time_ns, differing)


def follow(
    client: Client,
    projection: Projection,
    accounts: Sequence[AccountId],
    stop: threading.Event,
    *,
    interval_ms: int = FOLLOW_INTERVAL_MS,
) -> None:
    """Runs `compare` every `interval_ms`, until `stop` is set.

    Waits out an unreachable or overloaded ledger, and another process's `--rebuild`. Readers get
    the latest result from `reports.check`.

    Raises:
        TallystickError: Another error of `catch_up`, for example because the key was revoked.
    """
    path = Path(projection.path)
    while not stop.is_set():
        try:
            with nullcontext() if str(path) == ":memory:" else locked(path, is_shared=True):
                compare(client, projection, accounts)
        except (ConnectionFailed, NoLeader, Overloaded) as error:
            _LOG.warning("Failed to read the ledger, retrying: %s", error)
        stop.wait(timedelta(milliseconds=interval_ms).total_seconds())


def _readable(account: AccountId, row: AccountRow | None) -> AccountRow:
    if row is None:
        raise _unreadable(account)
    return row


def _unreadable(account: AccountId) -> InvalidArgument:
    return InvalidArgument(
        f"Account {account.hex()} not found, or not visible to this key.",
        advice="Pass a key of its owner, or an AUDIT key, with --key.",
    )


def _state(projection: Projection, account: AccountId) -> tuple[Columns, int]:
    state = projection.followed(account)
    return (Columns(), 0) if state is None else (state.columns, state.resume_ns)


def _columns(row: AccountRow) -> Columns:
    return Columns(row.debits_pending, row.debits_posted, row.credits_pending, row.credits_posted)
