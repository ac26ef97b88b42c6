"""`transfer --file`: pays each row of a file once, however often the command runs.

Nothing is paid unless every row is valid, and no key has been used for another payment. The
ledger's idempotency keys, not the lookup, keep two concurrent runs from paying a row twice.
"""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from enum import StrEnum
from itertools import chain
from pathlib import Path
from typing import Final

import typer

from tallystick import limits
from tallystick.building.references import reference_number
from tallystick.errors import BatchInterrupted, InvalidArgument, TallystickError
from tallystick.errors.batches import RowOutcome, RowStatus
from tallystick.errors.key_lookups import KeyLookup
from tallystick.texts.escaping import Exact, for_terminal
from tallystick_cli.commands.payout.file import PayoutFile, PayoutRow, read_payout
from tallystick_cli.commands.payout.history import check_history, has_paid, similar_keys_of
from tallystick_cli.commands.payout.keys import (
    COMMON_SPELLINGS,
    MARKED_SPELLINGS,
    RARE_SPELLINGS,
    comment_mark,
    unmarked_forms,
)
from tallystick_cli.commands.payout.payer import Payer
from tallystick_cli.support.amount_files.cells import FileUnit, quote
from tallystick_cli.support.amount_files.problems import require_valid
from tallystick_cli.support.collector import without_gc
from tallystick_cli.support.formatting import counted, format_duration, moment
from tallystick_cli.support.open_debts import debt_facts
from tallystick_cli.support.options import TransferOptions
from tallystick_cli.support.output import Table
from tallystick_cli.support.progress import progress
from tallystick_cli.support.session import Session
from tallystick_ledger.records import Transfer

_FIRST_CALL_ROWS: Final = 1_000
_PARALLEL_LOOKUPS: Final = 6
_MAX_ALIGNED_ROWS: Final = 200  # a longer table is printed line by line, which is much faster
_EXIT_NOT_PAID: Final = 3
_EXIT_UNKNOWN: Final = 4


class _Status(StrEnum):
    PAID = "paid"
    PAID_BEFORE = "paid before"
    DUE = "due"
    NOT_PAID = "not paid"
    UNKNOWN = "unknown"


@dataclass(frozen=True, slots=True)
class _Outcome:
    """A row's status. `timestamp_ns` is set if the row was paid before."""

    status: _Status
    sequence: int | None = None
    reason: str = ""
    timestamp_ns: int = 0


_DUE: Final = _Outcome(_Status.DUE)
_NOT_SENT: Final = _Outcome(_Status.NOT_PAID, reason="It was not sent.")
_INTERRUPTED: Final = _Outcome(_Status.UNKNOWN, reason="The command was interrupted.")


@without_gc()
def pay_file(options: TransferOptions, account: str, path: Path, *, dry_run: bool) -> None:
    """Checks a payout file, pays its rows that are due, and reports each row's outcome.

    Raises:
        InvalidArgument: The file has a problem, and nothing was paid.
        typer.Exit: Some rows were not paid, or their outcome is unknown.
    """
    with options.session(sends=True, owner=account) as opened:
        payer = _find_payer(opened, account)
        file = read_payout(path, payer)
        _advise_on_keys(opened, payer, file)
        outcomes = {} if file.problems else _look_up(opened, payer, file)
        due = [row for row in file.rows if outcomes.get(row.line) is _DUE]
        if due:
            _check_due_rows(opened, payer, file, due)
        if dry_run:
            _note_unchecked_payees(payer, file, due)
        if file.notices and not options.as_json:
            typer.echo("\n".join(map(for_terminal, file.notices)), err=True)
        require_valid(path, file.problems, "Nothing was paid.")
        window_ns, started_ns = opened.client.status().reference_window_ns, opened.client.now_ns()
        if due:
            _require_funds(opened, payer, due)
        if due and not dry_run:
            _confirm(options, opened, payer, due, file)
            outcomes |= dict.fromkeys((row.line for row in due), _NOT_SENT)
            with suppress(KeyboardInterrupt):
                _pay(opened, payer, due, outcomes)
        first_ns = min((each.timestamp_ns or started_ns for each in outcomes.values()), default=0)
        _report(options, payer, file, outcomes, window_ns, first_ns + window_ns)
        if due and not (dry_run or options.as_json):
            for _, debt in debt_facts(opened, payer.account):
                typer.echo(for_terminal(f"{debt}."), err=True)
    statuses = {each.status for each in outcomes.values()}
    if statuses & {_Status.UNKNOWN, _Status.NOT_PAID}:
        raise typer.Exit(_EXIT_UNKNOWN if _Status.UNKNOWN in statuses else _EXIT_NOT_PAID)


def _find_payer(opened: Session, name: str) -> Payer:
    account = opened.book.account(name)
    unit = opened.unit_of(account)
    if unit is not None:
        opened.load_units(unit, deadline_s=None)
    if unit is None or (measure := opened.unit_format(unit)) is None:
        raise InvalidArgument(
            f"This key cannot read the unit of account {name}. Nothing was paid.",
            advice="Use a key of the account's owner, with -k NAME.",
        )
    return Payer(account, FileUnit.of(opened, measure, "the paying account holds"))


def _find_uses(opened: Session, keys: Sequence[str]) -> list[list[KeyLookup]]:
    """Returns the records that have used each key, also with a byte-order mark in front of it.

    A program that reads a file as plain UTF-8 takes that mark for a part of the first key. Each
    spelling adds a third to the bytes sent. So if nothing shows that the file was paid before, the
    rare spellings are looked up only for its first rows.
    """
    uses = _find_spellings(opened, keys, COMMON_SPELLINGS)
    suspects = keys if any(uses) else keys[: limits.MAX_KEYS_PER_LOOKUP]
    for found, more in zip(uses, _find_spellings(opened, suspects, RARE_SPELLINGS), strict=False):
        found.extend(more)
    return uses


def _find_spellings(
    opened: Session, keys: Sequence[str], spellings: Sequence[str]
) -> list[list[KeyLookup]]:
    uses: list[list[KeyLookup]] = []
    with ThreadPoolExecutor(len(spellings)) as threads, progress("looking up the keys") as update:
        for start in range(0, len(keys), limits.MAX_KEYS_PER_LOOKUP):
            page = keys[start : start + limits.MAX_KEYS_PER_LOOKUP]
            numbers = [[reference_number(each.format(key)) for key in page] for each in spellings]
            found = threads.map(opened.client.payments.find_many, numbers)
            uses += ([each for each in row if each.used] for row in zip(*found, strict=True))
            update(len(uses), len(keys))
    return uses


def _advise_on_keys(opened: Session, payer: Payer, file: PayoutFile) -> None:
    """Adds a cure to the problem of each unstable key. A paid row must not get a new key."""
    spellings = []
    for line, key in file.unstable_keys.items():
        for spelling in {key, "".join(filter(str.isprintable, key)), *unmarked_forms(key)}:
            with suppress(InvalidArgument):  # the ledger has never accepted such a key
                spellings += [(line, spelling)] if reference_number(spelling) else []
    uses = _find_uses(opened, [spelling for _, spelling in spellings])
    used = {line: each[0] for (line, _), each in zip(spellings, uses, strict=True) if each}
    for line in file.unstable_keys:
        file.problems[line] += (
            f"Record {used[line].sequence} has used this key for "
            f"{_describe(opened, payer, used[line].record)}. If that is this payment, delete the "
            "row. Otherwise give it a key such as pay-1042."
            if line in used
            else "Use a key such as pay-1042, unless the row was paid before its key changed."
        )
    # These come first, because a new key for all rows would pay them again.
    file.problems = {line: file.problems[line] for line in (*used, *sorted(file.problems))}


def _look_up(opened: Session, payer: Payer, file: PayoutFile) -> dict[int, _Outcome]:
    """Returns each row's status by line. A key that another payment has used is a problem."""
    uses = _find_uses(opened, [row.key for row in file.rows])
    outcomes = {}
    for row, found in zip(file.rows, uses, strict=True):
        same = [each for each in found if has_paid(each.record, payer, row)]
        if same:
            also = f"Record {same[1].sequence} paid it a second time." if same[1:] else ""
            first = same[0]
            outcomes[row.line] = _Outcome(
                _Status.PAID_BEFORE, first.sequence, also, first.timestamp_ns
            )
        elif not found:
            outcomes[row.line] = _DUE
        elif (record := found[0].record) is None:
            reason = f"Record {found[0].sequence} has its key, and is in an unreachable archive."
            outcomes[row.line] = _Outcome(_Status.UNKNOWN, None, reason, found[0].timestamp_ns)
        else:
            file.problems[row.line] = (
                f"Record {found[0].sequence} has used the key {quote(row.key)} for "
                f"{_describe(opened, payer, record)}. Undo the change to the row, or give a "
                "further payment a new key."
            )
    return outcomes


def _check_due_rows(
    opened: Session, payer: Payer, file: PayoutFile, due: Sequence[PayoutRow]
) -> None:
    """Adds the problems that matter only for a row whose key the ledger does not know."""
    file.problems |= {row.line: file.doubts[row.line] for row in due if row.line in file.doubts}
    for row, use in _uses_with_other_marks(opened, payer, due):
        file.problems[row.line] = (
            f"Record {use.sequence} has paid {_describe(opened, payer, use.record)} with a key "
            f"that differs from {quote(row.key)} only by a comment mark or by punctuation. Delete "
            "the row, or give a further payment a new key."
        )
    _find_look_alikes(opened, payer, file, due)
    check_history(opened, payer, file, due)
    file.problems = dict(sorted(file.problems.items()))


def _find_look_alikes(
    opened: Session, payer: Payer, file: PayoutFile, due: Sequence[PayoutRow]
) -> None:
    similar = similar_keys_of(due)
    numbers, size = [*{reference_number(key) for _, key in similar}], limits.MAX_KEYS_PER_LOOKUP
    pages = (numbers[start : start + size] for start in range(0, len(numbers), size))
    with ThreadPoolExecutor(_PARALLEL_LOOKUPS) as threads:
        found = chain.from_iterable(threads.map(opened.client.payments.find_many, pages))
        uses = dict(zip(numbers, found, strict=True))
    for row, key in similar:
        use = uses[reference_number(key)]
        if has_paid(use.record, payer, row):
            file.add_look_alike(row, key, use.sequence)


def _uses_with_other_marks(
    opened: Session, payer: Payer, due: Sequence[PayoutRow]
) -> Iterator[tuple[PayoutRow, KeyLookup]]:
    """Yields the rows that were paid before a mark was added to their key, or removed from it.

    Any key could have lost a mark, so that is checked only for the first rows.
    """
    forms = [(row, form) for row in due for form in unmarked_forms(row.key)]
    for (row, _), uses in zip(forms, _find_uses(opened, [x for _, x in forms]), strict=True):
        for use in uses:
            if comment_mark(row.key) or has_paid(use.record, payer, row):
                yield row, use
    first = due[: limits.MAX_KEYS_PER_LOOKUP]
    marked = _find_spellings(opened, [row.key for row in first], MARKED_SPELLINGS)
    for row, uses in zip(first, marked, strict=True):
        yield from ((row, use) for use in uses if has_paid(use.record, payer, row))


def _note_unchecked_payees(payer: Payer, file: PayoutFile, due: Sequence[PayoutRow]) -> None:
    """Adds a notice about unknown account IDs. Only its owner can read that an account exists."""
    known = {entry.id for entry in payer.book.accounts.values()}
    if lines := [row.line for row in due if row.account not in known]:
        file.notices.append(
            f"Warning: the address book lacks the payee of {counted(len(lines), 'row')}, first in "
            f"line {lines[0]}. Only a payment shows whether such an account exists."
        )


def _describe(opened: Session, payer: Payer, record: object) -> str:
    if record is None:
        return "a payment that is in an unreachable archive"
    if not isinstance(record, Transfer) or record.debit_account != payer.account:
        return "a payment from another account"
    return f"{payer.format(record.amount)} to {opened.book.account_name(record.credit_account)}"


def _require_funds(opened: Session, payer: Payer, due: Sequence[PayoutRow]) -> None:
    """Raises unless the account covers all rows, so that the ledger does not pay just some."""
    account, total = opened.fetch_account(payer.account), sum(row.amount for row in due)
    if account is not None and account.available < total:
        raise InvalidArgument(
            f"{opened.book.account_name(payer.account)} has {payer.format(account.available)} "
            f"available, but the unpaid rows need {payer.format(total)}. Nothing was paid.",
            advice=f"Check that the amounts are in {payer.unit.symbol}, not in minor units. Then "
            "add funds, and run this command again.",
        )


def _confirm(
    options: TransferOptions,
    opened: Session,
    payer: Payer,
    due: Sequence[PayoutRow],
    file: PayoutFile,
) -> None:
    """Shows the count and the total, and asks on a terminal. Raises `typer.Abort` for no."""
    total, name = sum(row.amount for row in due), opened.book.account_name(payer.account)
    count = len(file.rows)
    rows = counted(count, "row") if len(due) == count else f"{len(due)} of {count} rows"
    if not options.as_json:
        typer.echo(for_terminal(f"To pay from {name}: {rows}, {payer.format(total)}."), err=True)
    opened.confirm()


def _pay(
    opened: Session, payer: Payer, due: Sequence[PayoutRow], outcomes: dict[int, _Outcome]
) -> None:
    """Pays the rows, and sends no more of them after a failure.

    `outcomes` is true at every moment, so that it can be reported after Ctrl-C.
    """
    with progress("paying") as update:
        for start, rows in _calls(due):
            update(start, len(due))
            lines = [row.line for row in rows]
            outcomes |= dict.fromkeys(lines, _INTERRUPTED)
            try:
                result = opened.client.payments.transfer_many(
                    payer.account * len(rows),
                    b"".join(row.account for row in rows),
                    [row.amount for row in rows],
                    idempotency_keys=[row.key for row in rows],
                    adaptive=True,
                )
            except BatchInterrupted as error:
                outcomes |= zip(lines, map(_outcome, error.rows), strict=True)
                return
            except TallystickError as error:
                if not start:
                    raise
                outcomes |= dict.fromkeys(lines, _Outcome(_Status.NOT_PAID, reason=error.details))
                return
            outcomes |= zip(lines, map(_outcome, result.rows), strict=True)


def _calls(rows: Sequence[PayoutRow]) -> Iterator[tuple[int, Sequence[PayoutRow]]]:
    """Yields each call's first index and rows. Small first calls show progress on a thin link."""
    start = 0
    while start < len(rows):
        count = min(max(start, _FIRST_CALL_ROWS), limits.PAYOUT_ROWS_PER_CALL)
        yield start, rows[start : start + count]
        start += count


def _outcome(row: RowOutcome) -> _Outcome:
    if row.original is not None:
        return _Outcome(_Status.PAID_BEFORE, row.sequence, "", row.original.timestamp_ns)
    if row.status is RowStatus.PAID:
        return _Outcome(_Status.PAID, row.sequence)
    status = _Status.NOT_PAID if row.status is RowStatus.NOT_PAID else _Status.UNKNOWN
    reason = getattr(row.error, "reason", "") or getattr(row.error, "details", "")
    return _Outcome(status, reason=reason)


def _report(
    options: TransferOptions,
    payer: Payer,
    file: PayoutFile,
    outcomes: Mapping[int, _Outcome],
    window_ns: int,
    repeat_until_ns: int,
) -> None:
    pairs = [(row, outcomes[row.line]) for row in file.rows]
    counts, totals = Counter[_Status](), Counter[_Status]()
    for row, outcome in pairs:
        counts[outcome.status] += 1
        totals[outcome.status] += row.amount
    facts = [
        (status, f"{counted(counts[status], 'row')}, {payer.format(totals[status])}")
        for status in _Status
        if counts[status]
    ]
    is_complete = counts.keys() <= {_Status.PAID, _Status.PAID_BEFORE}
    summary = (
        f"{'All rows are paid.' if is_complete else 'Not all rows are known to be paid.'} The "
        f"ledger retains keys for {format_duration(window_ns)}. Until {moment(repeat_until_ns)}, "
        "the same principal can run this file again, and no row is paid twice."
    )
    data = {
        "rows": [_row_data(*pair) for pair in pairs] if options.as_json else [],
        "ok": is_complete,
        "notices": file.notices,
        "reference_window_ns": Exact(window_ns),
        "repeat_until_ns": Exact(repeat_until_ns),
    }
    if not options.as_json:
        columns = ("line>", "key", "payee", "amount>", "status", "record or reason")
        table = Table(columns, [_row_cells(payer, *pair) for pair in pairs])
        (table.print if len(pairs) <= _MAX_ALIGNED_ROWS else table.print_lines)()
    options.report(data, summary, facts)


def _row_data(row: PayoutRow, outcome: _Outcome) -> dict[str, object]:
    return {
        "line": row.line,
        "key": row.key,
        "payee": row.account.hex(),
        "amount": str(row.amount),
        "status": outcome.status.name,
        "sequence": outcome.sequence,
        "reason": outcome.reason,
    }


def _row_cells(payer: Payer, row: PayoutRow, outcome: _Outcome) -> tuple[str, ...]:
    detail = f"{outcome.sequence or ''} {outcome.reason}".strip()
    return str(row.line), row.key, row.payee, payer.format(row.amount), outcome.status, detail
