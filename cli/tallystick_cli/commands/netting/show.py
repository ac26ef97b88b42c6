"""`tallystick netting show`: a deferred unit's windows, positions and unpaid debts."""

import os
import shlex
from collections.abc import Container, Iterable, Mapping
from functools import partial
from typing import Annotated, Final

import typer

from tallystick.errors import TallystickError
from tallystick.profile import PATH_VARIABLE
from tallystick.reading.netting_state import NettingState, position_of
from tallystick.texts.escaping import for_terminal
from tallystick_cli.commands.netting.reports import (
    UnitArgument,
    fetch_state,
    format_net_ratio,
    unsettled_facts,
)
from tallystick_cli.commands.netting.windows import (
    WindowSum,
    period_of,
    period_options,
    read_window_sum,
)
from tallystick_cli.support.formatting import counted
from tallystick_cli.support.open_debts import OpenDebts, cent_of, describe_debt, read_open_debts
from tallystick_cli.support.options import Options
from tallystick_cli.support.output import HIDDEN, Report, Table, json_amounts, json_fields
from tallystick_cli.support.posted_records import try_read
from tallystick_cli.support.session import Session, issuer_matcher
from tallystick_ledger.ids import AccountId, UnitId, issuance_account
from tallystick_ledger.netting import Position
from tallystick_ledger.state_rows import AccountRow, MemberRow, WindowStatus

_Facts = list[tuple[str, str]]
_CIRCLE: Final = (
    "Debts can form a circle, as after a wire that was recorded by the balances. If all in a "
    "circle agree, each records the circle's smallest debt with `netting received`, and nobody "
    "wires that amount."
)
_ONLY_TRANSFERS: Final = (
    "{} and {} have made only transfers, and no settlement. A deposit or a purchase is no debt, "
    "and needs no wire."
)
_DEPOSITS: Final = (
    "An account here has no credit line, or has other payments. What a member has settled from a "
    "deposit is paid, and needs no wire."
)


def show(
    options: Options,
    unit: UnitArgument,
    account: Annotated[
        str, typer.Option(help="Account whose debts to and from each other member to list.")
    ] = "",
) -> None:
    """Show the netting windows, positions and unpaid debts of a deferred unit.

    A member sees its own position, and what is unpaid with each counterparty. The clearing house
    sees all positions, but not what is unpaid. An AUDIT key sees both for all members.
    """
    with options.session(owner=account or issuer_matcher(unit)) as opened:
        unit_id = opened.book.unit(unit)
        whose = opened.book.account(account) if account else None
        state = fetch_state(opened, unit_id, whose)
        table = _pairs_table(opened, state) if account else _positions_table(opened, state)
        hidden = _hidden_fields(opened, state, whose)
        facts = [("settled in", opened.book.symbol(state.unit.settlement_unit) or "?")]
        facts += _window_facts(opened, state, hidden)
        if "pairs" in hidden:
            facts.append((f"debts of {account}", HIDDEN))
        if state.windows:  # until a window has been closed, nothing can have been carried over
            facts += unsettled_facts(opened, state)
        members = [each for each in state.members if whose in (None, each.account)]
        readable = _readable_accounts(opened, members)
        debts = _read_debts(opened, members, readable)
        # An auditor must choose an account, or it would read every member's whole history.
        principal = try_read(lambda: opened.client.principal, None)
        itemized = [row.account for row in readable.values() if account or row.owner == principal]
        sums = _read_sums(opened, state, itemized)
        facts += _debt_facts(opened, debts)
        facts += [("to settle", _describe_sum(opened, unit_id, *each)) for each in sums.items()]
        # The command shows the signer's own bill, whereas --account may name another member.
        commands = _bill_commands(options, opened, state) if sums and not account else []
        if commands:
            facts.append(("bill", "To see the closed window's charges:"))
    summary = f"{unit} has {counted(len(state.members), 'member')} that this key may see."
    if "windows" in hidden:
        summary += " Pass a member's key with -k NAME."
    data = _state_json(state) | _members_json(debts, sums)
    if hidden:
        data |= dict.fromkeys(hidden) | {"hidden": hidden}
    options.print(Report(data, summary, facts, table, commands=commands))


def _hidden_fields(opened: Session, state: NettingState, account: AccountId | None) -> list[str]:
    """Returns the JSON fields that are 0 or empty only because the key may not read them.

    The node leaves such data out without an error. A member always sees itself, so a key that sees
    no member belongs to none. `account` is the one whose debts were requested, if any.
    """
    members, hidden = {each.account for each in state.members}, []
    if not members:
        hidden += ["windows", "closed_gross", "closed_moved", "open_gross", "open_moved"]
    if account and account not in members and not state.pairs:
        hidden.append("pairs")
    # Those who can read the issuance account, the issuer and auditors, see all debts.
    return [] if hidden and opened.fetch_account(issuance_account(state.unit.unit)) else hidden


def _window_facts(opened: Session, state: NettingState, hidden: list[str]) -> _Facts:
    """Describes the totals and periods of the settled, the closed and the open netting windows.

    A period is shown as options for `bill`. The first window has none while it is open, because it
    has no bounds yet. `hidden` has the JSON fields that the key may not read.
    """
    describe = partial(_describe_window, opened, state.unit.unit)
    lines = {
        row.window: describe("settled", (row.gross, row.moved), "all members moved")
        for row in state.windows
        if row.status is WindowStatus.SETTLED
    }
    if state.waiting:
        closed = (state.closed_gross, state.closed_moved)
        lines[state.waiting.window] = describe("awaiting settlement", closed, "to move")
    lines[state.unit.open_window] = (
        f"open, gross {HIDDEN}, net {HIDDEN}"
        if "open_gross" in hidden
        else describe("open", (state.open_gross, state.open_moved), "net")
    )
    facts = []
    for window, line in lines.items():
        facts.append((f"window {window}", line))
        period = period_of(state, window)
        if period and period_options(period):
            facts.append(("  period", period_options(period)))
        elif period is None and state.windows:  # without any windows, they may only be hidden
            facts.append(("  period", "unknown: the ledger no longer retains the window before it"))
    return facts


def _describe_window(
    opened: Session, unit: UnitId, status: str, figures: tuple[int, int], does: str
) -> str:
    gross, net = figures
    owed, moved = opened.format_amount(gross, unit), opened.format_amount(net, unit)
    return f"{status}, gross {owed}, {does} {moved} ({format_net_ratio(net, gross)})"


def _readable_accounts(opened: Session, members: list[MemberRow]) -> dict[AccountId, AccountRow]:
    """Returns the members' deferred accounts whose amounts and history the key may read."""
    rows = opened.client.accounts.get_many([each.account for each in members]) if members else []
    return {row.account: row for row in rows if row is not None}


def _read_debts(
    opened: Session, members: list[MemberRow], readable: Container[AccountId]
) -> dict[AccountId, OpenDebts | None]:
    """Returns the debts by settlement account, with None where they are hidden or unknown.

    A member's debts count as hidden unless its deferred account is in `readable`. A failed read
    prints a warning, so that the rest of the report can still be shown.
    """
    debts: dict[AccountId, OpenDebts | None] = {}
    for member in members:
        account = member.settlement_account
        try:
            debts[account] = (
                read_open_debts(opened, account) if member.account in readable else None
            )
        except TallystickError as error:
            _warn_unknown(f"What is unpaid in {opened.book.account_name(account)}", error)
            debts[account] = None
    return debts


def _read_sums(
    opened: Session, state: NettingState, accounts: Iterable[AccountId]
) -> dict[AccountId, WindowSum]:
    """Returns the accounts' figures in the window that awaits settlement.

    The result is empty if there is no such window, or if its period is unknown. An account that
    cannot be read is left out with a warning. Reading updates the local history cache.
    """
    period = period_of(state, state.waiting.window) if state.waiting else None
    if period is None:
        return {}
    sums = {}
    for account in accounts:
        try:
            sums[account] = read_window_sum(opened, state, account, period)
        except TallystickError as error:
            _warn_unknown(f"What {opened.book.account_name(account)} has sold and bought", error)
    return sums


def _warn_unknown(subject: str, error: TallystickError) -> None:
    warning = f"Warning: {subject} is unknown. {error.details} {error.advice}"
    typer.echo(for_terminal(warning.strip()), err=True)


def _debt_facts(opened: Session, debts: Mapping[AccountId, OpenDebts | None]) -> _Facts:
    """Returns the lines on unpaid debts and balances, and notes on how to read them.

    Accounts into which no window has been settled are left out. Those whose debts are None are
    listed as hidden.
    """
    # These dicts drop duplicates: an auditor reads each debt in the histories of both parties.
    unpaid: dict[str, None] = {}
    notes: dict[str, None] = {}
    balances = []
    for each in debts.values():
        if each is None or not each.has_settled:
            continue
        row, owed_by = each.row, each.owed_by
        unpaid |= {describe_debt(opened, row, *pair): None for pair in owed_by.items()}
        balance = f"{opened.book.account_name(row.account)} has "
        balance += opened.format_amount(row.balance, row.unit)
        if each.remainder:
            remainder = opened.format_amount(each.remainder, row.unit)
            balance += f", with a remainder of {remainder} from deposits or other payments"
        balances.append(("balance", balance))
        cent = cent_of(opened, row.unit)
        if each.remainder or not row.credit_limit:
            # The account may have settled from a deposit, so what looks unpaid may be paid.
            notes[_DEPOSITS] = None
        elif owed_by and min(owed_by.values()) <= -cent and max(owed_by.values()) >= cent:
            # An account that owes one member and is owed by another may be part of a circle of
            # debts. Amounts below a cent do not count, because no bank wires them.
            notes[_CIRCLE] = None
        for other in each.only_transferred:
            names = sorted(map(opened.book.account_name, (row.account, other)))
            notes[_ONLY_TRANSFERS.format(*names)] = None
    facts = [("unpaid", line) for line in sorted(unpaid) or (["nothing"] if balances else [])]
    if unread := [opened.book.account_name(x) for x, each in debts.items() if each is None]:
        facts.append(("unpaid", f"{HIDDEN} for {', '.join(unread)}"))
    return [*facts, *balances, *(("note", note) for note in notes)]


def _describe_sum(opened: Session, unit: UnitId, account: AccountId, figures: WindowSum) -> str:
    """Returns the equation that explains an account's net position in the closed window."""
    written = partial(opened.format_amount, unit=unit)
    terms = (
        f"sold {written(figures.sold)} - bought {written(figures.bought)} + transfers "
        f"{written(figures.transfers)} + carried over {written(figures.carried_over)}"
    )
    if figures.remainder:
        terms += f" + unexplained remainder {written(figures.remainder)}"
    return f"{opened.book.account_name(account)}: {terms} = {written(figures.to_settle)}"


def _bill_commands(options: Options, opened: Session, state: NettingState) -> list[str]:
    """Returns the command for the signer's bill of the closed window, with this key and profile.

    The list is empty if the window's period is unknown.
    """
    period = period_of(state, state.unit.open_window - 1)
    if period is None:
        return []
    words = [opened.book.principal_name(opened.client.principal), *period_options(period).split()]
    words += ["-k", str(options.key)] if options.key else []
    if options.profile and str(options.profile) != os.environ.get(PATH_VARIABLE):
        words += ["-p", str(options.profile)]
    return [f"tallystick bill {shlex.join(words)}"]


def _positions_table(opened: Session, state: NettingState) -> Table:
    """Lists each member's net position in the closed and the open window. A debt is negative."""
    unit = state.unit.unit

    def row(member: MemberRow) -> tuple[str, ...]:
        in_closed = position_of(state.closed, member.account)
        in_open = position_of(state.open, member.account)
        return (
            opened.book.account_name(member.account),
            member.status.name.lower(),
            opened.format_amount(member.maximum_debit, unit),
            opened.format_amount(in_closed.due - in_closed.owes, unit),
            opened.format_amount(in_open.due - in_open.owes, unit),
        )

    columns = ("member", "status", "debt limit>", "to settle>", "open>")
    return Table(columns, [row(member) for member in state.members])


def _pairs_table(opened: Session, state: NettingState) -> Table:
    """Lists the debts between the requested account and each counterparty, by window."""
    name = opened.book.account_name
    return Table(
        ("window>", "debtor", "creditor", "owes>"),
        [
            (
                str(row.window),
                name(row.debtor_account),
                name(row.creditor_account),
                opened.format_amount(row.amount, row.unit),
            )
            for row in state.pairs
        ],
    )


def _state_json(state: NettingState) -> dict[str, object]:
    def positions(rows: Iterable[Position]) -> list[dict[str, str]]:
        return [{"account": row.account.hex(), **json_amounts(row, "owes due")} for row in rows]

    def opened_at_ns(window: int) -> str | None:
        period = period_of(state, window)
        return None if period is None else str(period.from_ns)

    return {
        **json_fields(state.unit, "unit settlement_unit open_window"),
        "members": [
            {
                **json_fields(row, "account settlement_account"),
                "maximum_debit": str(row.maximum_debit),
                "status": row.status.name.lower(),
            }
            for row in state.members
        ],
        "windows": [
            {
                "window": row.window,
                "status": row.status.name.lower(),
                "opened_at_ns": opened_at_ns(row.window),
                **json_amounts(row, "closed_at_ns settled_at_ns gross moved"),
            }
            for row in state.windows
        ],
        "closed": positions(state.closed),
        **json_amounts(state, "closed_gross closed_moved"),
        "open": positions(state.open),
        **json_amounts(state, "open_gross open_moved"),
        "pairs": [
            {
                **json_fields(row, "window debtor=debtor_account creditor=creditor_account"),
                "amount": str(row.amount),
            }
            for row in state.pairs
        ],
    }


def _members_json(
    debts: Mapping[AccountId, OpenDebts | None], sums: Mapping[AccountId, WindowSum]
) -> dict[str, object]:
    figures = "sold bought transfers carried_over remainder to_settle"
    return {
        "settlement_accounts": [_debts_json(*each) for each in debts.items()],
        "closed_sums": [
            {"account": account.hex(), **json_amounts(each, figures)}
            for account, each in sums.items()
        ],
    }


def _debts_json(account: AccountId, debts: OpenDebts | None) -> dict[str, object]:
    """Returns a settlement account's JSON. `debts` is None if they are hidden or unknown."""
    if debts is None:
        return {"account": account.hex(), "balance": None, "owed_by": None, "remainder": None}
    return {
        "account": account.hex(),
        "balance": str(debts.row.balance),
        "owed_by": {other.hex(): str(amount) for other, amount in debts.owed_by.items()},
        "remainder": str(debts.remainder),
    }
