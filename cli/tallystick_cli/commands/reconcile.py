"""`tallystick reconcile`: compares a provider's request log with its earnings."""

from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import closing
from decimal import Decimal
from functools import partial
from pathlib import Path
from typing import Annotated, Any, Final

import typer

from tallystick.errors import InvalidArgument
from tallystick.prices.usage import Usage
from tallystick.statements.commission import KINDS
from tallystick.statements.reconciliation.commission_replay import Commission, CommissionReplay
from tallystick.statements.reconciliation.comparison import (
    FAULTS,
    NO_COUNTS,
    Call,
    Status,
    reconcile_calls,
)
from tallystick.statements.reconciliation.evidence import (
    Collector,
    Context,
    Evidence,
    load,
    read_history,
    save,
)
from tallystick.statements.reconciliation.period_log import PeriodLog
from tallystick.statements.reconciliation.request_log import read_request_log
from tallystick.texts.amounts import format_amount
from tallystick_cli.support.formatting import counted, moment
from tallystick_cli.support.genesis_file import read_genesis
from tallystick_cli.support.options import Options
from tallystick_cli.support.output import Report, Table, json_amounts
from tallystick_cli.support.progress import tracking
from tallystick_cli.support.report_period import ZoneOption, parse_period
from tallystick_cli.support.session import UnitFormat

app = typer.Typer(help="Compare a provider's request log with its earnings.")

_UNLISTED: Final = (Status.MATCHED, Status.NOT_OWED)
_COLUMNS: Final = ("status", "request", "line>", "paid>", "missing>", "details")


@app.command()
def reconcile(
    options: Options,
    account: Annotated[
        str, typer.Argument(help="The provider's account, by name or ID. Optional with --evidence.")
    ] = "",
    log: Annotated[
        Path | None, typer.Option(help="The provider's request log, as JSON or CSV.")
    ] = None,
    since: Annotated[
        str, typer.Option(metavar="DATE", help="Start of the period, such as 2026-12-01T18:00.")
    ] = "",
    until: Annotated[
        str, typer.Option(metavar="DATE", help="End of the period, exclusive. Default: now.")
    ] = "",
    zone: ZoneOption = "UTC",
    save_evidence: Annotated[
        Path | None,
        typer.Option(help="File to write the account's signed receipts to, for --evidence."),
    ] = None,
    evidence: Annotated[
        Path | None, typer.Option(help="File from --save-evidence to use instead of the network.")
    ] = None,
    genesis: Annotated[
        Path | None, typer.Option(help="The ledger's genesis file, for verifying --evidence.")
    ] = None,
    quorum: Annotated[
        int | None,
        typer.Option(min=1, help="Number of node signatures required per receipt. Default: all."),
    ] = None,
) -> None:
    """List calls that a provider served but that a hub did not pay, or paid differently.

    Also checks the hub's commission. Exits with code 1 if a call is unpaid, underpaid, unpriced
    or not checked, if too much commission was collected, or if the evidence fails verification.
    """
    _check_files(log, save_evidence, evidence, genesis)
    if not (account or evidence):
        raise InvalidArgument("No account was specified.", advice="Add ACCOUNT or --evidence.")
    period = parse_period(since, until, zone)
    replay = CommissionReplay(period.to_ns)
    with closing(PeriodLog(range(period.from_ns, period.to_ns))) as requests:
        if log:  # first, so that the ledger has the hold of each request in it
            with tracking("reading the log") as track:
                requests.add(track(read_request_log(log, period.zone)))
        if evidence and genesis:
            found = _load(options, account, evidence, genesis, quorum)
            for payment in found.payments:
                replay.add(found.context, payment)
        else:
            found = _fetch(options, account, requests, replay, save_evidence, quorum)
        if log is None:
            count = len(found.payments)
            summary = f"Saved {counted(count, 'receipt')} to {save_evidence}."
            options.report({"file": str(save_evidence), "receipts": count}, summary)
            return
        calls = reconcile_calls(found, requests)
    commission, gaps = replay.result(found.context), _gaps(calls, requests.line_count)
    report = _build_report(found, calls, commission, gaps, is_offline=bool(evidence))
    options.print(report)
    if not report.data["ok"]:
        raise typer.Exit(1)


def _check_files(
    log: Path | None, save_evidence: Path | None, evidence: Path | None, genesis: Path | None
) -> None:
    if (evidence is None) != (genesis is None):
        raise InvalidArgument("--evidence and --genesis require each other.", advice="Pass both.")
    if evidence and save_evidence:
        raise InvalidArgument("Pass either --evidence or --save-evidence.", advice="Remove one.")
    if not (log or save_evidence):
        raise InvalidArgument("No request log was specified.", advice="Add --log FILE.")
    if log and save_evidence and log.resolve() == save_evidence.resolve():
        raise InvalidArgument(
            "--save-evidence would overwrite the log.", advice="Use another file."
        )


def _gaps(calls: Sequence[Call], line_count: int) -> list[str]:
    """Returns what could not be checked, and why."""
    if not line_count:
        return ["the log is empty"]
    if {call.status for call in calls} - {Status.NOT_OWED} == {Status.NOT_IN_LOG}:
        return ["the log has none of the paid calls"]
    reasons = Counter(call.reason for call in calls if call.status is Status.NOT_CHECKED)
    advice = {NO_COUNTS: ". Log usage, or prompt_tokens and completion_tokens"}
    return [f"{counted(n, 'call')}: {why}{advice.get(why, '')}" for why, n in reasons.items()]


def _load(
    options: Options, account: str, file: Path, genesis: Path, quorum: int | None
) -> Evidence:
    with tracking("verifying the receipts") as track:
        found = load(file, read_genesis(genesis), quorum, track)
    if account and options.book().account(account) != found.context.account:
        raise InvalidArgument(
            f"{file} is for account {found.context.account.hex()}, not {account}."
        )
    return found


def _fetch(
    options: Options,
    account: str,
    log: PeriodLog,
    replay: CommissionReplay,
    file: Path | None,
    quorum: int | None,
) -> Evidence:
    """Reads the whole history, and keeps the calls that `log` needs, or all of them for `file`."""
    with options.session(owner=account) as opened:
        row = opened.client.accounts.get(opened.book.account(account))
        if row is None:
            raise LookupError(f"Account {account} not found, or not visible to this key")
        measure = opened.unit_format(row.unit) or UnitFormat("minor units", 0)
        needs_hold = None if file else log.needs
        client = opened.client
        collector = Collector(client, row.account, measure.symbol, measure.exponent, needs_hold)
        with tracking("reading the history") as track:
            for entry in track(read_history(client, row.account)):
                collector.add(entry)
                if entry.ok and entry.kind in KINDS:
                    replay.add(collector.context, entry)
        found = collector.finish()
        if file is not None:
            with tracking("fetching the receipts") as track:
                save(client, found, file, quorum, track)
    return found


def _build_report(
    evidence: Evidence,
    calls: Sequence[Call],
    commission: Commission,
    gaps: list[str],
    *,
    is_offline: bool,
) -> Report:
    context, counts = evidence.context, Counter(call.status for call in calls)
    money = partial(_format_amount, context)
    listed = [call for call in calls if call.status not in _UNLISTED]
    faults = [call for call in calls if call.status in FAULTS]
    totals = {
        "earned": sum(call.paid for call in calls if call.is_of_period),
        "refunded": sum(call.refunded for call in calls if call.is_of_period),
        "waived": sum(call.waived for call in calls if call.is_of_period),
        "missing": sum(call.shortfall or 0 for call in faults),
    }
    unpriced = sum(call.shortfall is None for call in faults)
    probes = sum(request.is_probe for call in calls for request in call.requests)
    has_faults = bool(faults or commission.overcollections)
    data = {
        "ok": not (has_faults or gaps),
        "not_checked": gaps,
        "account": context.account.hex(),
        "read_at_ns": context.read_at_ns,
        "verified_receipts": len(evidence.payments) if is_offline else 0,
        "counts": {status.value: counts[status] for status in Status},
        "probes": probes,
        **{name: str(amount) for name, amount in totals.items()},
        "commission": {
            "rate_per_million": commission.rate,
            **json_amounts(commission, "accrued collected"),
            "due": str(commission.accrued - commission.collected),
            "overcollections": [
                {"sequence": sequence, "excess": str(excess)}
                for sequence, excess in commission.overcollections
            ],
        },
        "calls": [_call_data(call, context) for call in listed],
    }
    facts = [("account", f"{context.account.hex()}, as of {moment(context.read_at_ns)}")]
    if is_offline:
        facts.append(("evidence", f"{counted(len(evidence.payments), 'receipt')} verified"))
    facts += [(name, money(x)) for name, x in totals.items() if x or name != "waived"]
    if unpriced:
        facts.append(("", f"and {counted(unpriced, 'call')} of unknown price"))
    if probes:
        facts.append(("probes", f"{probes}, not paid"))
    facts += [*_commission_facts(commission, context), *(("not checked", gap) for gap in gaps)]
    parts = [f"{counts[each]} {each.replace('_', ' ')}" for each in Status if counts[each]]
    verdict = "NOT RECONCILED" if has_faults else "Not checked" if gaps else "Reconciled"
    summary = f"{verdict}: {', '.join(parts) or 'no calls'}."
    return Report(
        data, summary, facts, Table(_COLUMNS, [_call_row(call, context) for call in listed])
    )


def _commission_facts(commission: Commission, context: Context) -> Iterator[tuple[str, str]]:
    money, due = partial(_format_amount, context), commission.accrued - commission.collected
    if commission.rate is not None:
        rest = f"{money(due)} due" if due >= 0 else f"{money(-due)} more than is due now"
        percent = f"{Decimal(commission.rate) / 10_000:f} %"
        yield "commission", f"{percent}: {money(commission.collected)} collected, {rest}"
    for sequence, excess in commission.overcollections:
        yield "overcollected", f"{money(excess)} too much at record {sequence}"


def _format_amount(context: Context, amount: int) -> str:
    return format_amount(amount, context.symbol, context.exponent)


def _request_id(call: Call) -> str:
    return call.hold.hex() or call.requests[0].request_id


def _call_row(call: Call, context: Context) -> tuple[str, ...]:
    amounts = (("refunded", call.refunded), ("waived", call.waived), ("owed", call.open_claim))
    changes = (f"{_format_amount(context, amount)} {what}" for what, amount in amounts if amount)
    usages = (("logged", call.logged), ("captured", call.captured))
    counts = (f"{side} {str(usage).replace(',', ', ')}" for side, usage in usages if usage)
    notes = (call.reason, *counts, "estimated usage" if call.is_estimate else "", *changes)
    return (
        call.status.replace("_", " "),
        _request_id(call),
        str(call.requests[0].line) if call.requests else "",
        _format_amount(context, call.paid),
        "" if call.shortfall is None else _format_amount(context, call.shortfall),
        "; ".join(filter(None, notes)),
    )


def _call_data(call: Call, context: Context) -> dict[str, Any]:
    def counts(usage: Usage | None) -> dict[str, str] | None:
        return None if usage is None else {meter.label: str(count) for meter, count in usage}

    hold = context.holds.get(call.hold)
    return {
        "status": call.status.value,
        "reason": call.reason,
        "request_id": _request_id(call),
        "lines": [request.line for request in call.requests],
        "sequence": call.sequence,
        "model": context.names.get(hold.model) if hold else None,
        "logged": counts(call.logged),
        "captured": counts(call.captured),
        "estimated": call.is_estimate,
        **json_amounts(call, "paid refunded waived open_claim"),
        "missing": None if call.shortfall is None else str(call.shortfall),
    }
