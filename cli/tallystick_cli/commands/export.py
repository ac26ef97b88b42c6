"""`tallystick export`: writes postings and usage to files."""

import csv
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from enum import StrEnum
from functools import cache
from pathlib import Path
from typing import Annotated, Final, TypeAlias

import typer

from tallystick.errors import ConfigurationError, InvalidArgument
from tallystick.reading.posting import Posting
from tallystick.reading.price_comparison import SOLD_AS, RegisteredName, provider_names
from tallystick.statements.cache.sqlite_projection import Projection
from tallystick.statements.exports import finops_focus_export
from tallystick.statements.exports.csv_files import Reader, write_csv, write_rows, write_usage_csv
from tallystick.statements.exports.export_rows import Exported, Names
from tallystick.statements.exports.parquet_files import write_parquet, write_usage_parquet
from tallystick.statements.internal import (
    CachedBills,
    FinishedDays,
    Store,
    is_url,
    open_store,
    restore_epoch,
)
from tallystick.statements.reports import write_invoice_of
from tallystick.texts.text_files import locked
from tallystick.texts.timestamps import LAST_NS, in_zone, start_of
from tallystick_cli.support import key_report
from tallystick_cli.support.formatting import counted
from tallystick_cli.support.history_cache import (
    Cache,
    caches_for_bills,
    current_projection,
)
from tallystick_cli.support.options import Options
from tallystick_cli.support.output import CommandFailed
from tallystick_cli.support.progress import Tracker, tracking
from tallystick_cli.support.report_period import (
    AccountsOption,
    FromOption,
    Period,
    PrincipalOption,
    RebuildOption,
    ToOption,
    ZoneOption,
    iter_exports,
    names_of_grants,
    owner_selector,
    parse_period,
    resolve_accounts,
    resolve_name_ids,
)
from tallystick_cli.support.session import Session
from tallystick_ledger.ids import AccountId, CardId, PrincipalId
from tallystick_ledger.records import NameKind

app = typer.Typer(help="Export postings, charges or invoice data to files.")


class Format(StrEnum):
    """The file formats that `tallystick export` can write."""

    CSV = "csv"
    PARQUET = "parquet"
    FOCUS = "focus"
    INVOICE = "invoice"
    KEYS = "keys"


_FILES: Final = {
    Format.CSV: ("postings.csv", "usage.csv"),
    Format.FOCUS: ("focus-1.2.csv",),
    Format.INVOICE: ("invoice.csv",),
    Format.KEYS: ("keys.csv",),
}
_ROWS: Final = {Format.FOCUS: "charge", Format.INVOICE: "row", Format.KEYS: "key"}
_OutOption: TypeAlias = Annotated[
    str,
    typer.Option(
        "--out",
        metavar="PATH",
        help="Output directory. With --finished-days, also s3://BUCKET/PREFIX.",
    ),
]
_FinishedDaysOption: TypeAlias = Annotated[
    bool,
    typer.Option(
        "--finished-days",
        help="Write only the days that have ended. A rerun adds missing days, and replaces "
        "those that a restore has changed. For --format parquet.",
    ),
]


@app.command()
def export(
    options: Options,
    kind: Annotated[
        Format,
        typer.Option(
            "--format",
            help="Export format: csv or parquet for postings, focus for charges, invoice for "
            "daily totals, keys for totals by API key.",
        ),
    ],
    out: _OutOption,
    account: AccountsOption = None,
    principal: PrincipalOption = "",
    start: FromOption = "",
    end: ToOption = "",
    zone: ZoneOption = "UTC",
    service: Annotated[
        str, typer.Option(help="Value of the ServiceName column in a FOCUS export.")
    ] = "AI inference and data",
    daily: Annotated[
        bool,
        typer.Option(
            "--daily",
            help="Aggregate charges of the same kind into one row per day. For --format focus.",
        ),
    ] = False,
    reader: Annotated[
        Reader,
        typer.Option(
            "--for",
            help="Program that will read the CSV. The Excel choices add a UTF-8 byte-order mark; "
            "locales with a decimal comma also need semicolons.",
        ),
    ] = Reader.SPREADSHEET,
    overwrite: Annotated[
        bool, typer.Option("--overwrite", help="Replace earlier exports of this period.")
    ] = False,
    rebuild: RebuildOption = False,
    key_names: key_report.KeyNamesOption = None,
    finished_days: _FinishedDaysOption = False,
) -> None:
    """Export an account's balance changes and usage as CSV, Parquet, FOCUS (FinOps) or invoice
    files.

    Writes postings.csv, unit=U/date=D/ACCOUNT.parquet, focus-1.2.csv or invoice.csv. The usage
    behind the charges goes to usage.csv, or to Parquet partitions in _usage.
    """
    period = parse_period(start, end, zone)
    store = _open_store(kind, out, period, finished_days=finished_days)
    with options.session(owner=owner_selector(account, principal)) as opened:
        epoch = restore_epoch(opened.client) if store else 0
        accounts = resolve_accounts(opened, account, principal, period)
        from_ns = 0 if store else period.from_ns  # finished days are compared with earlier ones
        caches = caches_for_bills(opened, accounts) if kind is Format.INVOICE else [Cache.FULL]
        current = current_projection(opened, accounts, from_ns, caches, rebuild=rebuild)
        with current as (kept, compared):
            if compared.differing:
                raise CommandFailed(
                    "The local history cache does not match the ledger; nothing was written.",
                    advice="Rebuild it with --rebuild.",
                )
            if store:
                when = period.zone, (period.from_ns, period.to_ns), epoch, compared.log_time_ns
                days = FinishedDays(opened.client, kept, store, *when, overwrite)
                _write_days(options, days, iter_exports(opened, kept, accounts, period))
                return
            job = _ExportJob(opened, kept, accounts, period, Path(out), reader, overwrite=overwrite)
            try:
                with kept.snapshot(), tracking("writing rows") as track:
                    count, usage_count = job.write(kind, service, key_names, track, is_daily=daily)
            except OSError as error:
                raise ConfigurationError(f"Failed to write {out}: {error}.") from error
            why = job.why_no_charges() if kind is Format.FOCUS and not count else ""
    _report(options, kind, job.out, count, usage_count, why)


def _tracked(of: Exported, track: Tracker) -> Exported:
    return replace(of, postings=track(of.postings), usages=track(of.usages))


def _report(
    options: Options, kind: Format, out: Path, count: int, usage_count: int, why: str
) -> None:
    rows = f"{_ROWS.get(kind, 'posting')}{'' if count == 1 else 's'}"
    if usage_count:
        rows += f" and {usage_count} row{'' if usage_count == 1 else 's'} of usage"
    options.report(
        {"rows": count, "usage_rows": usage_count, "out": str(out)},
        f"{count} {rows} written to {out}.{why}",
    )


def _open_store(kind: Format, out: str, period: Period, *, finished_days: bool) -> Store | None:
    """Checks the options of an export of finished days, and returns None for other exports."""
    if not finished_days and not is_url(out):
        return None
    if not finished_days or kind is not Format.PARQUET:
        raise InvalidArgument(
            "--finished-days writes only Parquet files."
            if finished_days
            else "Only finished days can be exported to a URL.",
            advice="Pass --format parquet --finished-days.",
        )
    if not _is_whole_days(period):
        raise InvalidArgument(
            "--finished-days exports only whole days.",
            advice="Pass --from and --to without a time of day.",
        )
    return open_store(out)


def _is_whole_days(period: Period) -> bool:
    return all(
        at_ns in (0, LAST_NS) or start_of(in_zone(at_ns, period.zone).date(), period.zone) == at_ns
        for at_ns in (period.from_ns, period.to_ns)
    )


def _write_days(options: Options, days: FinishedDays, exported: Iterator[Exported]) -> None:
    out = days.store.location
    try:
        with tracking("writing rows") as track:
            written = days.write(_tracked(each, track) for each in exported)
    except OSError as error:
        raise ConfigurationError(f"Failed to write {out}: {error}.") from error
    counts = {"rows": written.rows, "usage_rows": written.usage_rows}
    options.report(
        counts | {"out": out, "days": sorted(written.days), "complete_before": str(days.end)},
        f"{counted(len(written.days), 'day')} with {counted(written.rows, 'posting')} written to "
        f"{out}. The export is complete before {days.end}, {days.zone}.",
    )


@dataclass(frozen=True, slots=True)
class _ExportJob:
    opened: Session
    kept: Projection
    accounts: list[AccountId]
    period: Period
    out: Path
    reader: Reader
    overwrite: bool = field(kw_only=True)

    def write(
        self, kind: Format, service: str, key_names: Path | None, track: Tracker, *, is_daily: bool
    ) -> tuple[int, int]:
        """Writes the export files, and returns the row counts of the main export and of the usage
        export.
        """
        exported = [_tracked(each, track) for each in self._iter_exports()]
        of = self.opened, self.kept, self.accounts, self.period
        # An invoice names other grants row by row.
        grants = names_of_grants(*of, of_others=kind is not Format.INVOICE)
        names = _load_names(self.opened, grants)
        zone, reader = self.period.zone, self.reader
        if kind is Format.PARQUET:
            period = self.period.from_ns, self.period.to_ns
            how = {"overwrite": self.overwrite, "zone": zone, "period": period}
            count = write_parquet(self.out, exported, **how)  # type: ignore[arg-type]
            return count, write_usage_parquet(self.out, exported, **how)  # type: ignore[arg-type]
        paths = [self.out / name for name in _FILES[kind]]
        self._require_free(paths)
        self.out.mkdir(parents=True, exist_ok=True)
        with locked(self.out / "export"):
            self._require_free(paths)  # a concurrent export may have finished first
            if kind is Format.CSV:
                count = write_csv(paths[0], exported, names, zone=zone, reader=reader)
                usage = write_usage_csv(paths[1], exported, names, zone=zone, reader=reader)
                return count, usage
            bills = CachedBills(self.kept, exported, self.period.from_ns, self.period.to_ns)
            if kind is Format.KEYS:
                lines = key_report.lines_by_key(
                    self.opened, bills, key_report.KeyNames.load(key_names)
                )
                rows = [each.as_row() for each in lines]
                return write_rows(paths[0], key_report.COLUMNS, rows, reader), 0
            if kind is Format.INVOICE:
                when = self.period.from_ns, self.period.to_ns, zone
                count = write_invoice_of(
                    self.kept,
                    paths[0],
                    exported,
                    names,
                    *when,
                    reader=reader,
                    own_accounts=bills.own_accounts,
                )
                return count, 0
            count = finops_focus_export.write_focus(
                paths[0],
                exported,
                names.account,
                names.principal,
                names.name,
                service,
                provider_name=_ProviderNames(self.opened, names).name,
                zone=zone,
                is_daily=is_daily,
                reader=reader,
            )
            return count, 0

    def _iter_exports(self) -> Iterator[Exported]:
        return iter_exports(self.opened, self.kept, self.accounts, self.period)

    def _require_free(self, paths: list[Path]) -> None:
        """Raises `InvalidArgument` if a file exists and may not be overwritten.

        Files are replaced whole, so a partial day must not overwrite a full day.
        """
        for path in paths:
            if not path.exists():
                continue
            if not self.overwrite:
                raise InvalidArgument(f"{path} already exists.", advice="Add --overwrite.")
            if not _is_whole_days(self.period) and self._has_others(path):
                raise InvalidArgument(
                    f"{path} has records outside this period, which would be lost if it were "
                    "overwritten.",
                    advice="Export whole days, or choose another directory with --out.",
                )

    def _has_others(self, path: Path) -> bool:
        """Returns whether an existing export file has rows outside the export period."""
        from_ns, to_ns = self.period.from_ns, self.period.to_ns
        last = self.kept.last_sequence
        numbers = {
            f"account-{each.hex()}": (last(each, from_ns), last(each, to_ns))
            for each in self.accounts
        }
        with path.open(encoding="utf-8-sig", newline="") as file:
            has_semicolons = ";" in file.readline()
            file.seek(0)
            for row in csv.DictReader(file, delimiter=";" if has_semicolons else ","):
                if row.get("timestamp_ns"):
                    is_other = not from_ns <= int(row["timestamp_ns"]) < to_ns
                else:  # FOCUS; daily sums and invoices have no sequence numbers to compare
                    before, until = numbers.get(row.get("SubAccountId", ""), (0, 0))
                    is_other = not before < int(row.get("x_Sequence") or 0) <= until
                if is_other:
                    return True
        return False

    def why_no_charges(self) -> str:
        postings = [posting for of in self._iter_exports() for posting in of.postings]
        if not postings:
            return " Nothing was booked in this period."
        earned = [each for each in postings if finops_focus_export.is_earned(each)]
        if earned:
            return (
                f" FOCUS exports are for payers, but these accounts were paid ({len(earned)} "
                "charged): export the payers' accounts, or use --format invoice."
            )
        if any(each.cause == "GRANT" for each in postings):
            return (
                " Charges paid by these accounts' grants are in the grant accounts: add "
                "--principal."
            )
        return " These accounts paid by transfers only, which carry no usage details."


def _load_names(opened: Session, grants: Mapping[AccountId, str]) -> Names:
    texts: dict[bytes, str] = {}

    def text(name: bytes) -> str:
        if name not in texts:
            texts.update(resolve_name_ids(opened, [name]))
        return texts[name]

    accounts = {entry.id: name for name, entry in reversed(opened.book.accounts.items())}

    def account(account: bytes) -> str:
        known = AccountId(account)
        return grants.get(known) or accounts.get(known) or known.hex()

    def principal(principal: bytes) -> str:
        return opened.book.principal_name(PrincipalId(principal))

    return Names(account, cache(principal), text)


class _ProviderNames:
    """Resolves and caches the provider name for each posting."""

    def __init__(self, opened: Session, names: Names) -> None:
        self._opened = opened
        self._names = names
        self._by_card: dict[bytes, str] = {}
        self._by_account: dict[bytes, str] = {}
        self._registered: list[RegisteredName] = []

    def name(self, posting: Posting) -> str:
        """Returns the posting's provider name, falling back to the counterparty's name.

        The fallback applies if there is no rate card or the name is ambiguous.
        """
        card, account = posting.card, posting.counterparty
        if card and card not in self._by_card:
            self._by_card[card] = self._card_provider(CardId(card))
        found = self._by_card.get(card, "")
        if found and self._by_account.setdefault(account, found) != found:
            self._by_account[account] = ""  # the account sells under several names
        found = found or self._by_account.get(account, "")
        return found or self._names.account(account)

    def _card_provider(self, card: CardId) -> str:
        (row,) = self._opened.client.cards.get([card])
        if row is None:  # priced by a quote
            return ""
        if not self._registered:
            client = self._opened.client
            self._registered = client.names(NameKind.PROVIDER) + client.names(
                NameKind.METER, SOLD_AS
            )
        texts = provider_names(row, self._registered)
        return texts[0] if len(texts) == 1 else ""
