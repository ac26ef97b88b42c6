"""Prints the result of auditing the payments between two ledgers.

Each direction has one table per relayer account, followed by the unfinished and faulty payments.
Text output truncates each list; JSON output is complete.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final, TypeVar

import typer

from tallystick.texts.amounts import format_amount
from tallystick.texts.escaping import for_terminal
from tallystick.texts.timestamps import format_instant
from tallystick_admin.cross_ledger_audit.reconcile import (
    DestinationTransfer,
    Fault,
    Payment,
    PaymentTotals,
    ReconciledDirection,
    RelayerAccount,
    Verdict,
)
from tallystick_cli.support.output import Report, Table, json_amounts, json_fields, print_json
from tallystick_ledger.ids import UnitId

_T = TypeVar("_T", Payment, DestinationTransfer)
_MAX_LISTED: Final = 20  # per list; a busy relayer has thousands of payments in progress
_ALWAYS_SHOWN: Final = (Verdict.ARRIVED, Verdict.CAME_BACK, Verdict.UNDER_WAY)


def print_crossings(
    reports: Sequence[tuple[str, Report]],
    directions: Sequence[ReconciledDirection],
    *,
    as_json: bool,
) -> None:
    """Prints both ledgers' audit reports and the payments in each direction.

    Args:
        reports: Each ledger's display name and audit report.
        directions: From the first ledger to the second, then the reverse.
        as_json: Whether to print one JSON object instead.
    """
    if as_json:
        print_json(
            {
                "ledgers": [report.data for _, report in reports],
                "directions": [_direction_data(each) for each in directions],
                "fault_count": sum(len(each.faults) for each in directions),
                "not_judged_count": sum(each.not_judged_count for each in directions),
            }
        )
        return
    for letter, (name, report) in zip("AB", reports, strict=True):
        _print_heading(f"Ledger {letter}: {name}", is_first=letter == "A")
        report.print(as_json=False)
    for direction, here, there in zip(directions, "AB", "BA", strict=True):
        _DirectionPrinter(direction, here, there).print()
    typer.echo()
    Report({}, _summary(directions)).print(as_json=False)


def _print_heading(text: str, *, is_first: bool = False) -> None:
    typer.echo(("" if is_first else "\n") + for_terminal(text))


def _count(count: int, noun: str) -> str:
    return f"{count:,} {noun}{'' if count == 1 else 's'}"


def _summary(directions: Sequence[ReconciledDirection]) -> str:
    sent = sum(len(each.payments) for each in directions)
    counts = {
        verdict: sum(len(each.with_verdict(verdict)) for each in directions) for verdict in Verdict
    }
    shown = ", ".join(
        f"{count:,} {verdict.value}"
        for verdict, count in counts.items()
        if count or verdict in _ALWAYS_SHOWN
    )
    said = [f"{_count(sent, 'payment')} between the ledgers: {shown}."]
    if refunds := sum(len(each.refunds_due) for each in directions):
        said.append(f"{_count(refunds, 'refund')} not yet forwarded.")
    if others := sum(len(each.by_others) for each in directions):
        said.append(f"{_count(others, 'matching transfer')} not tied to a relayer.")
    if not_judged := sum(each.not_judged_count for each in directions):
        said.append(
            f"Not proved: {_count(not_judged, 'record')} beyond the other log; audit later logs."
        )
    if faults := counts[Verdict.FAULT]:
        said.append(f"Found {_count(faults, 'fault')}.")
    elif not not_judged:
        said.append("Found no fault.")
    return " ".join(said)


class _DirectionPrinter:
    """Formats the cross-ledger payments of one direction as text.

    `here` and `there` are the letters that label the source and destination ledgers.
    """

    def __init__(self, direction: ReconciledDirection, here: str, there: str) -> None:
        self._direction, self._here, self._there = direction, here, there

    def print(self) -> None:
        direction, here, there = self._direction, self._here, self._there
        if not direction.agents:
            _print_heading(f"From {here} to {there}: no payments.")
        for agent in direction.agents.values():
            _print_heading(f"From {here} to {there}, through account {agent.account.hex()}")
            columns = ("", "payments>", f"held on {here}>", "charged>", f"for payees on {there}>")
            Table(columns, list(self._rows(agent))).print()
        shorter = "Cannot be verified yet: the log of {} ends too early"
        self._list("Faults", direction.faults, self._format_payment)
        self._list("In progress", direction.with_verdict(Verdict.UNDER_WAY), self._format_payment)
        self._list(
            shorter.format(there), direction.with_verdict(Verdict.NOT_JUDGED), self._format_payment
        )
        elsewhere = f"{shorter.format(here)} or the hold is elsewhere"
        self._list(elsewhere, direction.without_hold, self._format_transfer)
        untied = "Paid from an account that no capture ties to the relayer"
        self._list(untied, direction.by_others, self._format_transfer)
        self._list(
            f"Refunded on {there}, not yet on {here}", direction.refunds_due, self._format_refund
        )

    def _list(self, title: str, items: Sequence[_T], line: Callable[[_T], str]) -> None:
        if items:
            _print_heading(f"{self._here} to {self._there}. {title}:")
            rows = [(_format_hold(each), line(each)) for each in items[:_MAX_LISTED]]
            Table(("hold", "what"), rows).print()
        if len(items) > _MAX_LISTED:
            typer.echo(f"and {len(items) - _MAX_LISTED:,} more; --json lists all")

    def _rows(self, agent: RelayerAccount) -> Iterator[tuple[str, ...]]:
        totals = {"sent": agent.sent} | {
            verdict.value: total
            for verdict, total in agent.totals.items()
            if total.count or verdict in _ALWAYS_SHOWN
        }
        for label, total in totals.items():
            amounts = (self._format_amount(steps, unit) for unit, steps in total.amounts.items())
            here = (self._format_amount(steps, agent.unit) for steps in (total.held, total.charged))
            yield label, f"{total.count:,}", *here, " + ".join(amounts) or "0"

    def _format_transfer(self, paid: DestinationTransfer) -> str:
        at = f"record {paid.sequence} of {self._there}, {format_instant(paid.timestamp_ns)} UTC"
        return f"{self._format_amount(paid.amount, paid.unit)} paid by {at}"

    def _format_refund(self, payment: Payment) -> str:
        back = self._format_amount(payment.refunded_there, payment.unit)
        owed = self._format_amount(payment.refund_due, self._payers_unit(payment))
        capture = f"record {payment.held.ended_at} of {self._here}"
        return f"the payee refunded {back}; the relayer owes {owed} of {capture}"

    def _format_payment(self, payment: Payment) -> str:
        held = payment.held
        price = self._format_amount(held.charged or held.maximum, self._payers_unit(payment))
        amount = self._format_amount(held.destination.amount, payment.unit)
        return f"{self._format_outcome(payment)} ({price} for {amount})"

    def _payers_unit(self, payment: Payment) -> UnitId:
        return self._direction.agents[payment.held.agent_account].unit

    def _format_outcome(self, payment: Payment) -> str:
        held, here, there = payment.held, self._here, self._there
        numbers = ", ".join(str(each.sequence) for each in payment.paid)
        paid = f"record{'s' if len(payment.paid) > 1 else ''} {numbers} of {there}"
        cites = f"record {held.ended_at} of {here} cites record {held.delivered} of {there}"
        expiry = f"{format_instant(held.expires_at_ns)} UTC"
        if payment.fault is None:
            if payment.verdict is Verdict.NOT_JUDGED:
                return cites
            state = f"paid by {paid}, not yet captured" if payment.paid else "not yet paid"
            return f"{state}; expires {expiry}"
        differs = next((f"; {each.misfit}" for each in payment.paid if each.misfit), "")
        is_elsewhere = any(each.sequence != held.delivered for each in payment.paid)
        details = {
            Fault.NOT_DELIVERED: f"{cites}; the relayer paid by {paid}" if is_elsewhere else cites,
            Fault.PAID_AND_RETURNED: f"{paid}, and record {held.ended_at} of {here}",
            Fault.PAID_AND_EXPIRED: f"{paid}; the hold ended {expiry}",
        }
        return f"{payment.fault.value}: {details.get(payment.fault, paid)}{differs}"

    def _format_amount(self, steps: int, unit: UnitId | None) -> str:
        if unit is None:
            return f"{_count(steps, 'minor unit')} (no such account)"
        return format_amount(steps, *self._direction.units[unit])


def _format_hold(item: Payment | DestinationTransfer) -> str:
    return (item.hold if isinstance(item, DestinationTransfer) else item.held.hold).hex()


def _direction_data(direction: ReconciledDirection) -> dict[str, Any]:
    listed = {
        "faults": direction.faults,
        "under_way": direction.with_verdict(Verdict.UNDER_WAY),
        "not_judged": direction.with_verdict(Verdict.NOT_JUDGED),
        "refunds_due": direction.refunds_due,
    }
    return {
        **json_fields(direction, "from_ledger to_ledger"),
        "units": {
            unit.hex(): {"symbol": symbol, "exponent": exponent}
            for unit, (symbol, exponent) in direction.units.items()
        },
        "agents": [
            {
                **json_fields(agent, "account owner unit"),
                "sent": _total_data(agent.sent),
                **{each.name.lower(): _total_data(total) for each, total in agent.totals.items()},
            }
            for agent in direction.agents.values()
        ],
        **{name: [_payment_data(each) for each in items] for name, items in listed.items()},
        "without_hold": [_paid_data(each) for each in direction.without_hold],
        "by_others": [_paid_data(each) for each in direction.by_others],
    }


def _total_data(total: PaymentTotals) -> dict[str, Any]:
    amounts = {(unit or b"").hex(): str(steps) for unit, steps in total.amounts.items()}
    return {"count": total.count, **json_amounts(total, "held charged"), "amounts": amounts}


def _payment_data(payment: Payment) -> dict[str, Any]:
    held = payment.held
    return {
        **json_fields(held, "hold sequence payer_account agent_account expires_at_ns status"),
        **json_fields(held, "ended_at delivered reason"),
        **json_amounts(held, "held=maximum charged"),
        **json_fields(held.destination, "payee_account=account"),
        **json_amounts(held.destination, "amount"),
        **json_fields(payment, "unit fault"),
        **json_amounts(payment, "refunded_there refunded_here refund_due"),
        "paid": [_paid_data(each) for each in payment.paid],
    }


def _paid_data(paid: DestinationTransfer) -> dict[str, Any]:
    return json_fields(paid, "hold sequence timestamp_ns owner unit misfit") | json_amounts(
        paid, "amount"
    )
