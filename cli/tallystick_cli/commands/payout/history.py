"""Searches the payer's history for rows that were paid before the ledger forgot their keys."""

import re
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence

from tallystick import limits
from tallystick.building.references import reference_number
from tallystick.errors import TallystickError
from tallystick.reading.history import HistoryFilter, Outcome, RecordPage
from tallystick_cli.commands.payout.file import PayoutFile, PayoutRow
from tallystick_cli.commands.payout.keys import (
    COMMON_SPELLINGS,
    MARKED_SPELLINGS,
    RARE_SPELLINGS,
    similar_keys,
    unmarked_forms,
)
from tallystick_cli.commands.payout.payer import Payer
from tallystick_cli.support.amount_files.cells import quote
from tallystick_cli.support.formatting import moment
from tallystick_cli.support.progress import progress
from tallystick_cli.support.session import Session
from tallystick_ledger.records import Kind, Transfer

_SimilarKeys = defaultdict[int, list[tuple[PayoutRow, str]]]  # by reference


def has_paid(record: object, payer: Payer, row: PayoutRow) -> bool:
    """Whether a record is a transfer with the row's payer, payee and amount."""
    return (
        isinstance(record, Transfer)
        and record.exchange is None
        and (record.debit_account, record.credit_account) == (payer.account, row.account)
        and record.amount == row.amount
    )


def similar_keys_of(due: Sequence[PayoutRow]) -> list[tuple[PayoutRow, str]]:
    """Pairs a bounded number of rows with the keys that resemble theirs.

    Each pair costs a lookup. Keys of a rare shape come first, because an edit changes the shape.
    """
    shapes = {row.line: re.sub("[A-Z]+", "A", re.sub("[a-z0-9]+", "a", row.key)) for row in due}
    counts = Counter(shapes.values())
    first = sorted(due, key=lambda row: counts[shapes[row.line]])[: limits.MAX_KEYS_PER_LOOKUP]
    return [(row, key) for row in first for key in similar_keys(row.key)]


def check_history(
    opened: Session, payer: Payer, file: PayoutFile, due: Sequence[PayoutRow]
) -> None:
    """Adds a problem to `file` for each row that an old transfer paid.

    Does nothing if the account is younger than the retained keys. Call this after the lookup of the
    keys, so that a key which expires meanwhile is found by one of the two.

    Raises:
        TallystickError: The history cannot be read.
    """
    covered_ns = opened.client.payments.find(due[0].key).complete_since_ns
    try:
        if not _has_records_before(opened, payer, covered_ns):
            return
        rows, similar = _rows_by_reference(due), _SimilarKeys(list)
        for row, key in similar_keys_of(due):
            similar[reference_number(key)].append((row, key))
        for page in _transfers_before(opened, payer, covered_ns):
            _find_paid_rows(page, rows, similar, payer, file)
    except TallystickError as error:
        error.details = (
            f"Nothing was paid, because the ledger may have forgotten keys from before "
            f"{moment(covered_ns)}, and the history cannot be searched for them. {error.details}"
        )
        raise
    file.notices.append("Checked the keys against the account's whole history.")


def _rows_by_reference(due: Sequence[PayoutRow]) -> dict[int, PayoutRow]:
    """Maps the spellings of each key to its row. As in the lookup, rare ones only at the start."""
    rows = {reference_number(row.key): row for row in due}
    for index, row in enumerate(due):
        rare = (*RARE_SPELLINGS, *MARKED_SPELLINGS) if index < limits.MAX_KEYS_PER_LOOKUP else ()
        spellings = [each.format(row.key) for each in (*COMMON_SPELLINGS, *rare)]
        for spelling in (*spellings, *unmarked_forms(row.key)):
            rows.setdefault(reference_number(spelling), row)
    return rows


def _has_records_before(opened: Session, payer: Payer, until_ns: int) -> bool:
    page = opened.client.history.page(
        payer.account, wanted=HistoryFilter(until_ns=max(until_ns, 1)), page_size=1
    )
    return bool(page.records or page.page_token)


def _transfers_before(opened: Session, payer: Payer, until_ns: int) -> Iterator[RecordPage]:
    """Yields pages of transfers, newest first."""
    wanted = HistoryFilter((Kind.TRANSFER,), Outcome.EXECUTED, until_ns=until_ns)
    token, count = b"", 0
    with progress("searching old transfers") as update:
        while True:
            page = opened.client.history.page(
                payer.account, wanted=wanted, page_size=limits.MAX_PAGE_RECORDS, page_token=token
            )
            yield page
            if not page.page_token:
                return
            token, count = page.page_token, count + len(page.records)
            update(count, None)


def _find_paid_rows(
    page: RecordPage,
    rows: dict[int, PayoutRow],
    similar: _SimilarKeys,
    payer: Payer,
    file: PayoutFile,
) -> None:
    for entry in page.records:
        record = entry.record
        if not isinstance(record, Transfer) or not record.unique:
            continue
        for edited, key in similar.get(record.reference, ()):
            if has_paid(record, payer, edited):
                file.add_look_alike(edited, key, entry.sequence)
        row = rows.get(record.reference)
        if row is not None and has_paid(record, payer, row):
            file.problems[row.line] = (
                f"Record {entry.sequence} paid this row on {moment(entry.timestamp_ns)}, and the "
                f"ledger no longer retains its key {quote(row.key)}. Delete the row, or give a "
                "further payment a new key."
            )
