"""`tallystick trail`: shows the audit log of auditor reads and operator actions.

Each node logs only the AUDIT reads that it served, so all nodes in the profile are queried and
unreachable ones are reported. Operator actions are in the ledger, so any node can list them.
"""

import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from heapq import merge
from itertools import islice
from typing import Annotated, Any, Final, TypeAlias

import typer

from tallystick.errors import InvalidArgument, TallystickError
from tallystick.limits import MAX_PAGE_READS
from tallystick.reading.audit_log import AuditRead, OperatorAct, ReadsPage
from tallystick.texts.address_book import AddressBook
from tallystick.texts.timestamps import format_instant
from tallystick_cli.commands.show import record_data, record_line
from tallystick_cli.support.formatting import listed, moment
from tallystick_cli.support.keyring import key_name, resolve_key
from tallystick_cli.support.options import Options
from tallystick_cli.support.output import Report, Table, json_fields
from tallystick_cli.support.record_descriptions import Names
from tallystick_cli.support.report_period import Period, ZoneOption, parse_period
from tallystick_cli.support.session import Session
from tallystick_ledger.encoding.envelope import Envelope
from tallystick_ledger.ids import PublicKey

app = typer.Typer(
    no_args_is_help=True, help="Show the audit log of auditor reads and operator actions."
)

_ID: Final = re.compile(r"\b[0-9a-f]{32}\b")
_ANSWER_WITHIN_S: Final = 5.0
_COLUMNS: Final = ("sequence", "operator", "signer")

_LimitOption: TypeAlias = Annotated[
    int, typer.Option("--limit", "-n", min=1, help="Maximum number of audit log entries to list.")
]
_OldestOption: TypeAlias = Annotated[
    bool, typer.Option("--oldest", help="List the oldest entries first.")
]
_SinceOption: TypeAlias = Annotated[
    str,
    typer.Option(
        metavar="DATE", help="Start of the period, such as 2026-12-01 or 2026-12-01T18:00."
    ),
]
_UntilOption: TypeAlias = Annotated[
    str,
    typer.Option(metavar="DATE", help="End of the period, exclusive: a date excludes that day."),
]


@app.command()
def reads(
    options: Options,
    account: Annotated[
        str, typer.Option("--account", "-a", help="List only reads of this account.")
    ] = "",
    principal: Annotated[
        str, typer.Option(help="List only reads of this principal or its accounts.")
    ] = "",
    reader: Annotated[
        str, typer.Option(help="List only reads made with this key, by name or in hex.")
    ] = "",
    limit: _LimitOption = 50,
    oldest: _OldestOption = False,
    since: _SinceOption = "",
    until: _UntilOption = "",
    zone: ZoneOption = "UTC",
) -> None:
    """List the reads made with AUDIT keys, merged from all nodes.

    Requires an operator or auditor key. Queries every node in the profile, and exits with code 5 if
    none is reachable.
    """
    period = parse_period(since, until, zone)
    if account and principal:
        raise InvalidArgument("--account and --principal are mutually exclusive.")
    with options.session() as opened:
        about: bytes | None = opened.book.account(account) if account else None
        if principal:
            about = opened.book.principal(principal)
        wanted: dict[str, Any] = {
            "about": about,
            "key": resolve_key(opened.directory, reader) if reader else None,
            "since_ns": period.from_ns,
            "until_ns": period.to_ns if until else 0,
            "oldest_first": oldest,
        }
        trails = [
            fetch_audit_log(opened, each, limit + 1, wanted) for each in opened.client.endpoints
        ]
        options.print(_build_report(opened, trails, limit, period, oldest=oldest))


@app.command()
def operators(
    options: Options,
    limit: _LimitOption = 50,
    oldest: _OldestOption = False,
    since: _SinceOption = "",
    until: _UntilOption = "",
    zone: ZoneOption = "UTC",
) -> None:
    """List every record signed by an operator. Requires an operator or auditor key."""
    period = parse_period(since, until, zone)
    with options.session() as opened:
        names = Names.of(opened)
        acts = opened.client.trail.operators(oldest_first=oldest)
        records = operator_records(acts, names, period, oldest=oldest)
        found, has_more = list(islice(records, limit)), next(records, None) is not None
        shown, piped = [], []
        for data, phrase in found:
            number, operator, signer = (str(data[name]) for name in _COLUMNS)
            time = format_instant(data["timestamp_ns"], period.zone)
            piped.append((number, time, operator, signer, data["kind"], data["code"], phrase))
            who = _abbreviate_key(key_name(opened.directory, PublicKey(bytes.fromhex(signer))))
            shown.append((number, time, operator, who, phrase))
    options.report(
        {"records": [data for data, _ in found], "more": has_more},
        listed(len(found), "record", has_more=has_more, oldest=oldest),
        table=Table(
            ("number>", f"time, {period.zone}", "operator>", "key", "what"), shown, piped=piped
        ),
    )


def operator_records(
    acts: Iterable[OperatorAct], names: Names, period: Period, *, oldest: bool
) -> Iterator[tuple[dict[str, Any], str]]:
    """Yields the JSON data and description of each operator record in the period."""
    for act in acts:
        is_past = act.timestamp_ns >= period.to_ns if oldest else act.timestamp_ns < period.from_ns
        if is_past:
            return
        if not period.from_ns <= act.timestamp_ns < period.to_ns:
            continue
        envelope = Envelope.parse(act.info.envelope)
        heads = list(envelope.heads())
        for head in heads if oldest else reversed(heads):
            content = bytes(head.data)
            data = record_data(head.index, content, act.info)
            more = {
                "sequence": act.sequence + head.index,
                "timestamp_ns": act.timestamp_ns + head.index,
                "operator": act.operator,
                "signer": envelope.header.signer.hex(),
                "envelope_id": envelope.header.envelope_id.hex(),
            }
            yield more | data, record_line(head.index, content, act.info, names, data["code"])


@dataclass(frozen=True, slots=True)
class NodeReads:
    """One node's audit log entries, or the error from fetching them."""

    address: str
    reads: Sequence[AuditRead] = ()
    page: ReadsPage | None = None
    error: TallystickError | None = None

    def data(self) -> dict[str, Any]:
        if self.page is None:
            return {"address": self.address, "error": self.error and self.error.code}
        return {
            "address": self.address,
            "raft_id": self.page.raft_id,
            "complete_since_ns": self.page.complete_since_ns,
        }


def fetch_audit_log(opened: Session, address: str, limit: int, wanted: dict[str, Any]) -> NodeReads:
    found: list[AuditRead] = []
    try:
        # Fail fast if the node is down; the read itself would be retried for several seconds.
        opened.client.status(address, deadline_s=_ANSWER_WITHIN_S)
        while True:
            size = min(limit - len(found), MAX_PAGE_READS)
            behind = found[-1].number if found else 0
            page = opened.client.trail.reads(
                address, behind=behind, page_size=size, deadline_s=_ANSWER_WITHIN_S, **wanted
            )
            found += page.reads
            if len(page.reads) < size or len(found) == limit:
                return NodeReads(address, found, page)
    except TallystickError as error:
        return NodeReads(address, error=error)


def _build_report(
    opened: Session, trails: Sequence[NodeReads], limit: int, period: Period, *, oldest: bool
) -> Report:
    """Merges the nodes' audit logs into one report, ordered by time.

    Raises:
        TallystickError: No node responded.
    """
    answers = [(each.page, each.reads) for each in trails if each.page is not None]
    errors = [each.error for each in trails if each.error is not None]
    if not answers and errors:
        raise errors[-1]
    each_node = [[(page.raft_id, read) for read in found] for page, found in answers]
    merged = merge(*each_node, key=lambda each: each[1].timestamp_ns, reverse=not oldest)
    shown, has_more = list(islice(merged, limit)), next(iter(merged), None) is not None
    said = listed(len(shown), "read", has_more=has_more, oldest=oldest)
    rows, piped = [], []
    asked = replace_ids_with_names([read.asked for _, read in shown], opened.book)
    for (node, read), text in zip(shown, asked, strict=True):
        outcome = "answered" if read.answered else "refused"
        time = format_instant(read.timestamp_ns, period.zone)
        who = key_name(opened.directory, read.key)
        what = f"{read.method} {text}"
        piped.append((time, str(node), read.key.hex(), read.method, outcome, read.asked))
        rows.append(
            (time, str(node), _abbreviate_key(who), what if read.answered else f"{what}: refused")
        )
    return Report(
        {
            "reads": [{"node": node, **_entry_json(read)} for node, read in shown],
            "nodes": [each.data() for each in trails],
            "more": has_more,
        },
        " ".join((said, *_gap_warnings(opened, trails))),
        [
            (f"node {page.raft_id}", f"complete since {moment(page.complete_since_ns)}")
            for page, _ in answers
        ],
        table=Table((f"time, {period.zone}", "node>", "key", "read"), rows, piped=piped),
    )


def _gap_warnings(opened: Session, trails: Sequence[NodeReads]) -> Iterator[str]:
    """Yields a warning for each node whose audit log is missing from the report."""
    for each in trails:
        if each.error is not None:
            yield (f"Reads served by {each.address} are missing: {each.error.details}")
    client = opened.client
    count = 0 if client.genesis is None else len(client.node_history.newest.members)
    if len(trails) < count:
        yield f"The profile names only {len(trails)} of {count} nodes."


def _entry_json(read: AuditRead) -> dict[str, Any]:
    return {
        **json_fields(read, "number timestamp_ns key method asked"),
        "concerned": [each.hex() for each in read.concerned],
        **json_fields(read, "concerns_more answered"),
    }


def replace_ids_with_names(texts: Iterable[str], book: AddressBook) -> list[str]:
    """Replaces the IDs in each text with their names in the address book."""
    names = {entry.id.hex(): name for name, entry in book.accounts.items()}
    names |= {known.hex(): name for name, known in book.principals.items()}
    return [_ID.sub(lambda found: names.get(found[0], found[0]), text) for text in texts]


def _abbreviate_key(key: str) -> str:
    """Abbreviates a hex public key, leaving key names unchanged."""
    return f"{key[:8]}…" if len(key) == 64 else key
