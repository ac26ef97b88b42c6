"""`tallystick history`: lists the records that affect an account.

On a terminal, each line describes a record in words. Piped output has four machine-readable columns
before the description: sequence number, time, kind and result. `--raw` prints every field.
"""

import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from datetime import tzinfo
from itertools import islice
from typing import Annotated, Any

import typer

from tallystick.errors import InvalidArgument, LookupFailed
from tallystick.limits import MAX_PAGE_RECORDS
from tallystick.reading.history import HistoryFilter, HistoryRecord, Outcome
from tallystick.reading.posting import OF_RECORDS, is_split
from tallystick.texts.timestamps import format_instant
from tallystick_cli.commands.history.reference_search import OPENING, ReferenceSearch
from tallystick_cli.support.charge_descriptions import Bills
from tallystick_cli.support.collector import without_gc
from tallystick_cli.support.formatting import listed
from tallystick_cli.support.options import Options
from tallystick_cli.support.output import Table, print_json
from tallystick_cli.support.posted_records import readable_record
from tallystick_cli.support.progress import tracking
from tallystick_cli.support.record_descriptions import (
    ESTIMATE,
    Names,
    Phrase,
    call_price,
    effect_phrase_for,
    format_reason,
    is_estimate,
    mark_rejected,
    partial_capture,
    record_phrase_to,
)
from tallystick_cli.support.record_fields import RawOption, effect_json, format_fields, record_json
from tallystick_cli.support.report_period import ZoneOption, parse_period
from tallystick_cli.support.session import Session
from tallystick_ledger.codes import Code
from tallystick_ledger.config.toml_json_parsing import did_you_mean
from tallystick_ledger.errors import LedgerError
from tallystick_ledger.ids import AccountId, issuance_account
from tallystick_ledger.records import Kind
from tallystick_ledger.results import Cause

app = typer.Typer(help="List an account's transaction history.")

_TO_THE_MINUTE = "%Y-%m-%d %H:%M"
_CHARGING = frozenset({Cause.CAPTURE, Cause.METER})
_RAW_COLUMNS = ("sequence>", "time", "kind", "result", "fields")


@app.command()
def history(
    options: Options,
    account: Annotated[
        str, typer.Argument(help="Account or unit whose history to list, by name or ID.")
    ],
    limit: Annotated[
        int, typer.Option("--limit", "-n", min=1, help="Maximum number of records to list.")
    ] = 50,
    oldest: Annotated[
        bool, typer.Option("--oldest", help="List the oldest records first.")
    ] = False,
    kind: Annotated[
        list[str] | None,
        typer.Option(help="Filter by record kind, such as TRANSFER or RESERVE. Repeatable."),
    ] = None,
    outcome: Annotated[
        str, typer.Option(help="Filter by outcome: executed, refused or any.")
    ] = "any",
    code: Annotated[
        str, typer.Option(help="List only records that were rejected with this result code.")
    ] = "",
    counterparty: Annotated[
        str, typer.Option(help="List only records that also involve this account.")
    ] = "",
    reference: Annotated[
        str | None,
        typer.Option(
            help="List only records with this reference (a number, string or hold ID), and the "
            "later records of such a hold or channel."
        ),
    ] = None,
    tag: Annotated[
        str | None,
        typer.Option(help="List only charges and holds with this tag, and such a hold's records."),
    ] = None,
    since: Annotated[
        str,
        typer.Option(
            metavar="DATE",
            help="Start of the period, such as 2026-12-01 or 2026-12-01T18:00. A record's own "
            "time counts, not its time of use.",
        ),
    ] = "",
    until: Annotated[
        str,
        typer.Option(
            metavar="DATE", help="End of the period, exclusive: a date excludes that day."
        ),
    ] = "",
    zone: ZoneOption = "UTC",
    follow: Annotated[
        bool, typer.Option("--follow", "-f", help="Print new records until interrupted.")
    ] = False,
    raw: RawOption = False,
) -> None:
    """List the records that affect an account, newest first.

    Requires a key of the account's owner or of an auditor. Amounts with a + or - sign changed the
    balance. With `--follow --json`, each line is one JSON object.
    """
    period = parse_period(since, until, zone)
    search = _search(reference, tag)
    if account in (book := options.book()).units and account not in book.accounts:
        account = issuance_account(book.units[account].id).hex()
    with options.session(owner=account) as opened:
        account_id = opened.book.account(account)
        other = opened.book.account(counterparty) if counterparty else None
        wanted = HistoryFilter(
            tuple(_parse_enum(Kind, name, "kind") for name in kind or ()),
            _parse_enum(Outcome, outcome, "outcome"),
            _parse_enum(Code, code, "code") if code else None,
            other,
            period.from_ns,
            period.to_ns if until else 0,
        )
        names = replace(Names.of(opened), zone=period.zone)
        writer = RecordWriter(account_id, names, period.zone, is_raw=raw, bills=Bills(opened))
        if opened.client.accounts.get(account_id) is None:
            raise LookupFailed(
                f"Account {account} not found, or not visible to this key.",
                advice="Pass its owner's key with -k. For your own dealings with that account, run "
                f"`tallystick history YOUR_ACCOUNT --counterparty {account}`.",
            )
        if follow:
            _follow_history(opened, writer, wanted, search, as_json=options.as_json)
            return
        if search:
            _find_origins(opened, account_id, search, wanted.since_ns, wanted.until_ns)
        with _reading(opened, account_id, wanted, None if search else limit + 1, oldest) as found:
            records = [
                *islice(search.select(found) if search else found, min(limit + 1, sys.maxsize))
            ]
        has_more = len(records) > limit
        records = records[:limit]
        summary = listed(len(records), "record", has_more=has_more, oldest=oldest)
        with without_gc():
            if options.as_json:
                print_json({"records": [*map(entry_data, records)], "more": has_more})
            else:
                options.report({}, summary, table=writer.table(records))


def _search(reference: str | None, tag: str | None) -> ReferenceSearch | None:
    if reference is None:
        return None if tag is None else ReferenceSearch.for_tag(tag)
    if tag is not None:
        raise InvalidArgument("Pass either --reference or --tag.")
    return ReferenceSearch.for_reference(reference)


@contextmanager
def _reading(
    opened: Session,
    account: AccountId,
    wanted: HistoryFilter,
    count: int | None = None,
    is_oldest_first: bool = False,
) -> Iterator[Iterator[HistoryRecord]]:
    """Yields the records of a history. `count` is how many are needed, if that is known."""
    found = opened.client.history(
        account,
        wanted=wanted,
        oldest_first=is_oldest_first,
        page_size=min(count or MAX_PAGE_RECORDS, MAX_PAGE_RECORDS),
        with_conts=True,
    )
    with tracking("reading the history") as track:
        yield track(found, count)


def _find_origins(
    opened: Session, account: AccountId, search: ReferenceSearch, since_ns: int, until_ns: int
) -> None:
    with _reading(opened, account, search.first_pass(since_ns, until_ns)) as found:
        search.find_origins(found, since_ns)


def _follow_history(
    opened: Session,
    writer: "RecordWriter",
    wanted: HistoryFilter,
    search: ReferenceSearch | None,
    *,
    as_json: bool,
) -> None:
    kinds = wanted.kinds
    if search and kinds:  # the search must see each new hold
        wanted = replace(wanted, kinds=(*{*kinds, *OPENING},))
    found: Iterator[HistoryRecord]
    found = opened.client.history.watch(writer.account, wanted=wanted, with_conts=True)
    if search:
        _find_origins(opened, writer.account, search, 0, wanted.until_ns)
        found = (each for each in search.select(found) if not kinds or each.kind in kinds)
    for record in found:
        if as_json:
            print_json(entry_data(record))
        else:
            writer.table([record]).print_lines()


def _parse_enum(kinds: Any, name: str, what: str) -> Any:  # noqa: ANN401 - a member of `kinds`
    try:
        return kinds[name.upper().replace("-", "_")]
    except KeyError:
        known = [each.name for each in kinds]
        near = did_you_mean(name, known) or "."
        advice = f"Expected one of: {', '.join(known)}."
        raise InvalidArgument(f"Unknown {what} {name!r}{near}", advice=advice) from None


def entry_data(record: HistoryRecord) -> dict[str, Any]:
    """Returns a history record as JSON data."""
    return {
        "sequence": record.sequence,
        "timestamp_ns": record.timestamp_ns,
        "envelope_id": None if record.envelope_id is None else record.envelope_id.hex(),
        "signer": None if record.signer is None else record.signer.hex(),
        "kind": _kind_name(record),
        "code": record.code.name,
        "hold_expired": record.hold_expired,
        "fields": _record_fields(record),
        "estimated": is_estimate(readable_record(record)),
        "effects": [effect_json(effect) for effect in record.effects],
    }


def _kind_name(record: HistoryRecord) -> str | None:
    kind = record.kind
    if kind is None:
        return None
    return kind.name if isinstance(kind, Kind) else f"{kind:#06x}"


def _record_fields(record: HistoryRecord) -> dict[str, Any]:
    try:
        return record_json(record.record)
    except LedgerError as error:
        return {"unreadable": str(error)}


@dataclass(frozen=True, slots=True)
class _HistoryLine:
    """One line of history output, describing a record or one of its effects."""

    kind: str
    result: str
    phrase: Phrase
    is_for_people: bool = True


@dataclass(frozen=True, slots=True)
class RecordWriter:
    """Formats history records from the point of view of one account.

    Attributes:
        account: The account whose history is shown.
        names: Display names of accounts, principals and units.
        zone: The time zone for timestamps.
        is_raw: Whether to print every field instead of a description.
        bills: Describes the usage behind charges, or None to omit it.
    """

    account: AccountId
    names: Names
    zone: tzinfo
    is_raw: bool
    bills: Bills | None = None

    def table(self, records: Sequence[HistoryRecord]) -> Table:
        if self.is_raw:
            return Table(
                _RAW_COLUMNS, [row for each in records for row in _raw_rows(each, self.zone)]
            )
        shown: list[tuple[str, ...]] = []
        piped: list[tuple[str, ...]] = []
        for record in self._with_terms(records):
            number, at_ns = str(record.sequence), record.timestamp_ns
            for line in self._lines(record):
                phrase = line.phrase.what, line.phrase.amount, line.phrase.rest
                piped.append(
                    (number, format_instant(at_ns, self.zone), line.kind, line.result, *phrase)
                )
                if line.is_for_people:
                    shown.append(
                        (number, format_instant(at_ns, self.zone, _TO_THE_MINUTE), *phrase)
                    )
        heading = f"time, {self.zone}"
        return Table(
            ("number>", heading, "what", "amount>", "with"),
            shown,
            piped=piped,
            explains_itself=True,
        )

    def _with_terms(self, records: Sequence[HistoryRecord]) -> Iterator[HistoryRecord]:
        """Loads the terms of one page at a time, whose records then need no second decoding."""
        with tracking("describing the records") as track:
            for start in range(0, len(records), MAX_PAGE_RECORDS):
                page = records[start : start + MAX_PAGE_RECORDS]
                if self.bills is not None:
                    self.bills.load_terms_from_history(self.account, page)
                yield from track(page, len(records))

    def _lines(self, record: HistoryRecord) -> Iterator[_HistoryLine]:
        """Yields the output lines for a record and its effects.

        Terminal output omits a CAPTURE that charged something and shows the charge instead.
        """
        effects = record.effects
        if record.data:
            phrase = self._describe(record)
            is_movement = record.kind in OF_RECORDS
            is_for_people = not effects or not record.ok or (is_movement and not is_split(record))
            yield _HistoryLine(_kind_name(record) or "", record.code.name, phrase, is_for_people)
        if not effects:
            return
        decoded = readable_record(record)
        why = format_reason(decoded, self.names) if record.ok else ""
        bill = ""
        if self.bills is not None and record.ok:
            bill = self.bills.describe(decoded, record.timestamp_ns)
        charge = [f"for {bill}" if bill else "", ESTIMATE if is_estimate(decoded) else ""]
        if capture := partial_capture(decoded, effects):
            price = self.names.money(capture.amount, self.names.unit_of(self.account))
            charge.insert(0, f"towards {call_price(capture, price)}")
        for effect in effects:
            reasons = (*charge, why) if effect.cause in _CHARGING else (why,)
            more = ", ".join(filter(None, reasons))
            if effect.debit_account == effect.credit_account:  # a seller refunds its own grant
                phrase = effect_phrase_for(self.account, effect, self.names, as_payer=True)
                yield _HistoryLine("effect", effect.cause.name, replace(phrase, more=more))
            phrase = replace(effect_phrase_for(self.account, effect, self.names), more=more)
            yield _HistoryLine("effect", effect.cause.name, phrase)

    def _describe(self, record: HistoryRecord) -> Phrase:
        try:
            decoded = record.record
        except LedgerError as error:
            return Phrase("unreadable record", "", str(error))
        phrase = (
            Phrase("") if decoded is None else record_phrase_to(self.account, decoded, self.names)
        )
        return phrase if record.ok else mark_rejected(phrase, record.code)


def _raw_rows(record: HistoryRecord, zone: tzinfo) -> Iterator[tuple[str, ...]]:
    number, time = str(record.sequence), format_instant(record.timestamp_ns, zone)
    if record.data:
        yield (
            number,
            time,
            _kind_name(record) or "",
            record.code.name,
            format_fields(_record_fields(record)),
        )
    for effect in record.effects:
        yield (number, time, "effect", effect.cause.name, format_fields(effect_json(effect)))
