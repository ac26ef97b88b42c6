"""Builds and prints the report of a benchmark run."""

from dataclasses import asdict, dataclass

from rich.console import Console
from rich.table import Table

from tallystick_cluster.latencies import quantiles
from tallystick_loadtests.errors import InvalidRunError
from tallystick_loadtests.hardware_probes import Machine, git_commit
from tallystick_loadtests.phase_latencies import PHASES
from tallystick_loadtests.profiles import (
    CALL_PROFILES,
    READ_PROFILES,
    SHAPES,
    Profile,
    operation_of,
)
from tallystick_loadtests.resource_usage import busiest_thread_s, growth
from tallystick_loadtests.response_counts import Outcome
from tallystick_loadtests.session import RawMeasurement, Session, Settings
from tallystick_loadtests.tokens_per_day import NATIONAL_TOKENS_PER_DAY, Tokens, daily_tokens

MAX_REFUSED_SHARE_PERCENT = 1
US_PER_S = 1_000_000

Phases = dict[str, dict[str, dict[str, float]]]


@dataclass(frozen=True, slots=True)
class OpenLoop:
    """The target rate of an open-loop run, in transfers per second. `reached` is true if at most 1
    % of the messages were late.

    `late` counts due messages not yet sent when the period ended. The latencies of `unsent` ones
    are missing.
    """

    offered_per_s: float
    reached: bool
    late: int
    unsent: int


@dataclass(frozen=True, slots=True)
class Report:
    """The results of one benchmark run.

    Rates are per second of measurement, and latencies are per message. loadtests/README.md explains
    each field.
    """

    profile: str
    nodes: int
    seconds: float
    transfers_per_s: float
    envelopes_per_s: float
    latency_ms: dict[str, float]
    acknowledged: int
    refused: int
    lost: int
    signatures_verified: dict[str, int]
    fsyncs: dict[str, int]
    cpu_s: dict[str, float]
    rss_mib: dict[str, float]
    disk_bytes_per_transfer: float
    machine: Machine
    git_commit: str
    caught_up_s: float | None = None
    vouchers_per_s: float | None = None
    vouchers_verified: dict[str, int] | None = None
    tokens_per_day: Tokens | None = None
    open_loop: OpenLoop | None = None
    raw_latency_ms: dict[str, float] | None = None
    phases: Phases | None = None
    leader_cpu_us_per_transfer: float | None = None
    rtt_ms: int | None = None
    leader_thread_us_per_call: float | None = None
    rows_per_client_cpu_s: dict[str, int] | None = None

    def as_json(self) -> dict[str, object]:
        """Returns the object that `--json` prints, omitting fields that are None."""
        return {name: value for name, value in asdict(self).items() if value is not None}


def require_valid(outcome: Outcome) -> None:
    """Raises `InvalidRunError` if nothing completed or more than 1 % was rejected."""
    total = outcome.ok_records + outcome.refused
    if total == 0 or outcome.refused * 100 > total * MAX_REFUSED_SHARE_PERCENT:
        raise InvalidRunError(f"invalid run: {outcome.refused} of {total} records were rejected")


def make_report(
    settings: Settings, session: Session, step: RawMeasurement, machine: Machine
) -> Report:
    """Validates a finished run, checks it for lost envelopes and builds its report.

    The session's nodes must already be stopped.

    Raises:
        InvalidRunError: More than 1 % of the records were rejected.
    """
    profile, offered_per_s = settings.profile, settings.transfers_per_s
    caught_up_s = session.caught_up_s
    outcome, before, after = step.outcome, step.before, step.after
    require_valid(outcome)
    if step.raw is not None:
        require_valid(step.raw)
    open_loop = None
    if step.arrears is not None and offered_per_s is not None:
        arrears = step.arrears
        open_loop = OpenLoop(offered_per_s, arrears.reached, arrears.late, arrears.unsent)
    is_vouchers = profile is Profile.VOUCHERS
    per_request = SHAPES[profile].records_per_request
    # Responses do not wait for followers to apply, so a sustainable rate includes their catch-up
    # time.
    by_all_per_s = outcome.ok_records / (outcome.elapsed_s + caught_up_s)
    cpu_s = growth(after.cpu_s, before.cpu_s)
    leader_cpu_us = thread_us = None
    if after.leader and after.leader == before.leader:
        leader_cpu_us = round(US_PER_S * cpu_s[after.leader] / outcome.ok_records, 2)
        thread_s = busiest_thread_s(after.leader_threads_s, before.leader_threads_s)
        if profile is Profile.UNBATCHED and thread_s:
            thread_us = round(US_PER_S * thread_s / outcome.ok_records, 2)
    return Report(
        profile=str(profile),
        nodes=settings.nodes,
        seconds=round(outcome.elapsed_s, 3),
        transfers_per_s=round(outcome.ok_records / outcome.elapsed_s, 1),
        envelopes_per_s=round(outcome.envelopes / outcome.elapsed_s, 1),
        latency_ms=quantiles(outcome.latencies_ms),
        acknowledged=outcome.envelopes,
        refused=outcome.refused,
        lost=session.count_lost(),
        signatures_verified=growth(after.signatures, before.signatures),
        fsyncs=growth(after.syncs, before.syncs),
        cpu_s=cpu_s,
        rss_mib=after.rss_mib,
        disk_bytes_per_transfer=round(
            (after.disk_bytes - before.disk_bytes) / max(1, outcome.ok_records), 1
        ),
        machine=machine,
        git_commit=git_commit(),
        caught_up_s=round(caught_up_s, 3) if per_request else None,
        vouchers_per_s=round(by_all_per_s, 1) if is_vouchers else None,
        vouchers_verified=session.vouchers_verified if is_vouchers else None,
        tokens_per_day=daily_tokens(by_all_per_s / per_request) if per_request else None,
        open_loop=open_loop,
        raw_latency_ms=None if step.raw is None else quantiles(step.raw.latencies_ms),
        phases=step.phases if settings.with_phases else None,
        leader_cpu_us_per_transfer=leader_cpu_us,
        rtt_ms=settings.rtt_ms or None,
        leader_thread_us_per_call=thread_us,
        rows_per_client_cpu_s=outcome.rows_per_cpu_s,
    )


def print_report(report: Report, console: Console) -> None:
    table = Table(title=f"{report.profile}, {report.nodes} nodes", show_header=False)
    for name, value in report.as_json().items():
        if name != "phases":
            table.add_row(name, _format_value(value))
    console.print(table)
    if report.phases is not None:
        console.print(_phase_table(report.phases))
    if report.tokens_per_day is not None:
        console.print(_tokens_line(report.tokens_per_day), highlight=False)
    latency_ms = report.latency_ms
    rate = f"{report.transfers_per_s:,.0f} transfers/s in {report.envelopes_per_s:,.0f} envelopes/s"
    if report.profile in (*READ_PROFILES, *CALL_PROFILES, Profile.EVENTS):
        rate = f"{report.transfers_per_s:,.0f} {operation_of(report.profile)}s/s"
    console.print(
        f"{rate}, p50 {latency_ms['p50']} ms, p99 {latency_ms['p99']} ms, lost {report.lost}"
        + _open_loop_note(report.open_loop),
        highlight=False,
    )


def _tokens_line(tokens: Tokens) -> str:
    return (
        f"{tokens.requests_per_s:,.0f} requests/s of {tokens.tokens_per_request:,.1f} tokens each "
        f"(the trace's mean) are {tokens.tokens_per_day:.3g} tokens a day, "
        f"{tokens.ratio:.2%} of {NATIONAL_TOKENS_PER_DAY:.3g}"
    )


def _open_loop_note(open_loop: OpenLoop | None) -> str:
    if open_loop is None:
        return ""
    verb = "reached" if open_loop.reached else "NOT reached"
    return f"; the offered {open_loop.offered_per_s:,.0f} transfers/s were {verb}"


def _format_value(value: object) -> str:
    if isinstance(value, dict):
        return "  ".join(f"{name} {_format_value(each)}" for name, each in value.items())
    if isinstance(value, int | float) and not isinstance(value, bool):
        return f"{value:,}"
    return str(value)


def _phase_table(figures: Phases) -> Table:
    table = Table("phase", *figures, title="mean / p99 ms (count) by phase, at each node")
    for phase in PHASES:
        cells = []
        for node in figures.values():
            each = node.get(phase)
            cells.append(
                ""
                if each is None
                else f"{each['mean_ms']:.2f} / {each['p99_ms']:.1f} ({each['count']:,.0f})"
            )
        if any(cells):
            table.add_row(phase, *cells)
    return table
