"""`tallystick netting`: commands for multilateral netting in a deferred unit."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from typing import Annotated, Final

import typer

from tallystick.errors import (
    AccessDenied,
    AccountRefused,
    FundsRefused,
    InvalidArgument,
    NettingRefused,
    UnitNotFound,
)
from tallystick.reading.netting_state import NettingState
from tallystick.results import Receipt
from tallystick_cli.commands.netting.carried_debts import CarriedDebt, carried_debts, read_debts
from tallystick_cli.commands.netting.received import received
from tallystick_cli.commands.netting.reports import (
    UnitArgument,
    fetch_state,
    format_net_ratio,
    unsettled_facts,
)
from tallystick_cli.commands.netting.show import show
from tallystick_cli.support.amounts import AmountCommand
from tallystick_cli.support.open_debts import format_wire
from tallystick_cli.support.options import AmountArgument, Options, receipt_data
from tallystick_cli.support.output import Report, json_amounts, json_fields
from tallystick_cli.support.posted_records import amount_posted, try_read
from tallystick_cli.support.session import Session, issuer_matcher
from tallystick_cli.support.several_names import report_each, split_names
from tallystick_ledger.codes import Code
from tallystick_ledger.ids import AccountId, UnitId, issuance_account
from tallystick_ledger.netting import payments
from tallystick_ledger.state_rows import AccountFlags

app = typer.Typer(no_args_is_help=True, help="Net debts in a deferred unit and settle them.")

_Account = Annotated[
    str, typer.Argument(help="Member's account in the deferred unit, by name or ID.")
]
_CHECK_FIRST: Final = (
    "Each debtor checks `tallystick netting show`, which includes what was unpaid before, and then "
    "wires. Each recipient runs `tallystick netting received ACCOUNT AMOUNT --from SENDER "
    "--reference REFERENCE`."
)
_UNLESS_DEPOSITED: Final = (
    "What a debtor has settled from a deposit is paid. What it has settled on credit, it may have "
    "to wire: see `tallystick netting show`."
)


@app.command(cls=AmountCommand)
def admit(
    options: Options,
    unit: UnitArgument,
    account: Annotated[
        str,
        typer.Argument(help="Account in the deferred unit, by name or ID, or several with commas."),
    ],
    maximum: AmountArgument,
) -> None:
    """Admit accounts to netting and set the maximum debt of each.

    Requires the key of the clearing house, the unit's issuer.
    """
    with options.session(sends=True, owner=issuer_matcher(unit)) as opened:
        unit_id, names = opened.book.unit(unit), split_names(account, opened.book.accounts, maximum)
        members = {name: opened.book.account(name) for name in names}
        # `fetch_state` raises unless the unit is deferred. In any other unit, the record that
        # admits an account would grant it credit. If the key may not read the state, the record is
        # sent anyway, so that the ledger's rejection names the key that is needed.
        with suppress(AccessDenied):
            fetch_state(opened, unit_id)
        steps = opened.parse_in_unit(maximum, unit_id, f"The account {names[0]} holds").steps
        report_each(options, "accounts", members, partial(_admit, opened, unit_id, steps))


def _admit(opened: Session, unit: UnitId, steps: int, member: AccountId) -> Report:
    """Admits an account with a maximum debt of `steps`, and reports how its owner can join."""
    name = opened.book.account_name(member)
    receipt = opened.client.netting.admit(unit, member, steps)
    maximum = opened.format_amount(steps, unit)
    did = f"{name} may join, and owe up to {maximum}."
    data = {
        "account": member.hex(),
        "maximum_debit": str(steps),
        "receipt": receipt_data(receipt),
    }
    command = f"tallystick netting join {name} {_settlement_name(opened, unit, name)} {maximum}"
    return Report(data, did, [("next", f"To join, the owner of {name} runs:")], commands=[command])


def _settlement_name(opened: Session, unit: UnitId, member: str) -> str:
    """Returns the name of the same owner's account in the settlement unit, or a placeholder."""
    state = try_read(lambda: opened.client.netting.get(unit), None)
    symbol = opened.book.symbol(state.unit.settlement_unit) if state else ""
    name = f"{member.rpartition('.')[0]}.{symbol.lower()}"  # as `account open` names it
    return name if name in opened.book.accounts else "SETTLEMENT_ACCOUNT"


@app.command(cls=AmountCommand)
def join(
    options: Options,
    account: _Account,
    settlement: Annotated[
        str, typer.Argument(help="Your account from which net debts are settled, by name or ID.")
    ],
    maximum: AmountArgument,
) -> None:
    """Join netting with an account that you own, or change the account's maximum debt."""
    with options.session(sends=True, owner=account) as opened:
        member, settles = opened.book.account(account), opened.book.account(settlement)
        try:
            parsed = opened.amount(maximum, member)
            receipt = opened.client.netting.join(member, settles, parsed.steps)
        except (InvalidArgument, NettingRefused) as error:
            error.advice = _advice_if_swapped(opened, member, settles) or error.advice
            raise
        steps = amount_posted(opened.client, receipt, parsed.steps, "maximum_debit")
        written = opened.format_for(steps, member)
        names = [opened.book.account_name(each) for each in (member, settles)]
    options.signed(
        receipt,
        f"{names[0]} may owe up to {written}, and settles from {names[1]}.",
        account=member,
        maximum_debit=str(steps),
    )


def _advice_if_swapped(opened: Session, member: AccountId, settles: AccountId) -> str:
    """Returns the corrected command if the settlement account is a deferred one, or else ""."""
    row = try_read(lambda: opened.fetch_account(settles), None)
    if row is None or member == settles or not row.flags & AccountFlags.DEFERRED:
        return ""
    first, second = map(opened.book.account_name, (settles, member))
    return (
        "The accounts seem to be swapped. Name the one in the deferred unit first: "
        f"`tallystick netting join {first} {second} MAX_DEBT {opened.book.symbol(row.unit)}`."
    )


@contextmanager
def _clearing_house_session(options: Options, unit: str) -> Iterator[Session]:
    """Opens a session with the issuer's key. If the key is refused, the error says whose to use."""
    try:
        with options.session(sends=True, owner=issuer_matcher(unit)) as opened:
            yield opened
    except (AccessDenied, UnitNotFound) as error:
        # The ledger also reports UnitNotFound if the signer is not the unit's issuer.
        error.advice = (
            f"Only the clearing house, which issues {unit}, can do this. It runs the command with "
            "its own profile and key."
        )
        raise


@app.command()
def close(options: Options, unit: UnitArgument) -> None:
    """Close the current netting window (settlement period) and open the next one.

    Requires the key of the clearing house, the unit's issuer.
    """
    with _clearing_house_session(options, unit) as opened:
        unit_id = opened.book.unit(unit)
        # The ledger does not mark the debts that it carries over, so they are found by comparing
        # the window's debts before and after. Without a state, the window number 0 is not used.
        earlier = opened.client.netting.get(unit_id)
        debts = read_debts(opened, earlier, earlier.unit.open_window if earlier else 0)
        receipt = _close_window(opened, unit, earlier)
        state = fetch_state(opened, unit_id)
        window = state.unit.open_window - 1
        net = opened.format_amount(state.closed_moved, unit_id)
        gross = opened.format_amount(state.closed_gross, unit_id)
        carried = carried_debts(opened, debts, state)
        advice = (
            "A disputed amount is carried over until the creditor answers or the dispute lapses."
        )
        facts = _carried_facts(opened, unit_id, carried, advice)
    summary = f"Closed window {window}: gross debts {gross}, net settlement {net}."
    _print(options, receipt, summary, state, facts, carried_over=_carried_json(carried))


@app.command()
def settle(options: Options, unit: UnitArgument) -> None:
    """Atomically settle the closed netting window, and list who wires whom.

    Requires the key of the clearing house, the unit's issuer.
    """
    with _clearing_house_session(options, unit) as opened:
        unit_id = opened.book.unit(unit)
        # The report uses the state from before the settlement, which clears the closed positions.
        state = fetch_state(opened, unit_id)
        receipt = _settle_window(opened, unit, state)
        window = state.unit.open_window - 1
        net = opened.format_amount(state.closed_moved, state.unit.settlement_unit)
        wires = _wires(state)
        facts = unsettled_facts(opened, state)
        facts += _wire_facts(opened, state.unit.settlement_unit, wires)
    share = format_net_ratio(state.closed_moved, state.closed_gross)
    detail = f"{share} of the gross debts" if state.closed_gross else "because it has no debts left"
    summary = f"Settled window {window}: {net} moved, {detail}."
    listed = [
        {"debtor": debtor.hex(), "creditor": creditor.hex(), "amount": str(amount)}
        for debtor, creditor, amount in wires
    ]
    _print(options, receipt, summary, state, facts, open_gross=str(state.open_gross), wires=listed)


@app.command()
def fail(options: Options, unit: UnitArgument, account: _Account) -> None:
    """Settle without a netting member that cannot pay, and carry its debts over to the next window.

    Requires the key of the clearing house, the unit's issuer.
    """
    with _clearing_house_session(options, unit) as opened:
        unit_id = opened.book.unit(unit)
        failed = opened.book.account(account)
        # The ledger does not mark the debts that it carries over, so they are found by comparing
        # the closed window's debts before and after. Without a state, the number 0 is not used.
        earlier = opened.client.netting.get(unit_id)
        debts = read_debts(opened, earlier, earlier.unit.open_window - 1 if earlier else 0)
        receipt = opened.client.netting.fail_member(unit_id, failed)
        state = fetch_state(opened, unit_id)
        window = state.unit.open_window - 1
        net = opened.format_amount(state.closed_moved, unit_id)
        carried = carried_debts(opened, debts, state, failed)
        advice = (
            f"These debts settle in the first window in which {account} can pay. Another member "
            "settles sooner if `netting admit` and `netting join` raise its maximum debt."
        )
        facts = _carried_facts(opened, unit_id, carried, advice)
    summary = f"Window {window} continues without {account}: settling it moves {net}."
    _print(options, receipt, summary, state, facts, carried_over=_carried_json(carried))


app.command()(show)
app.command(cls=AmountCommand)(received)


def _wires(state: NettingState) -> list[tuple[AccountId, AccountId, int]]:
    """Returns the debtor, creditor and amount of each payment, by their settlement accounts."""
    accounts = {member.account: member.settlement_account for member in state.members}
    return [
        (accounts[debtor], accounts[creditor], amount)
        for debtor, creditor, amount in payments(state.closed)
    ]


def _wire_facts(
    opened: Session, unit: UnitId, wires: list[tuple[AccountId, AccountId, int]]
) -> list[tuple[str, str]]:
    """Describes a settlement's payments, and the next step.

    They are labelled as wires only if all were made on credit. Otherwise a debtor may have paid
    from a deposit, and then has nothing to wire.
    """
    if not wires:
        return []
    # Issuing money debits the issuance account. If it was never debited, no member can have a
    # deposit, so all have settled on credit.
    issuance = try_read(lambda: opened.fetch_account(issuance_account(unit)), None)
    is_on_credit = issuance is not None and not issuance.debits_posted
    name, facts = opened.book.account_name, []
    for debtor, creditor, amount in wires:
        written = (
            format_wire(opened, amount, unit)
            if is_on_credit
            else opened.format_amount(amount, unit)
        )
        line = f"{name(debtor)} to {name(creditor)}: {written}"
        facts.append(("wire" if is_on_credit else "settled", line))
    return [*sorted(facts), ("next", _CHECK_FIRST if is_on_credit else _UNLESS_DEPOSITED)]


def _close_window(opened: Session, unit: str, state: NettingState | None) -> Receipt:
    """Closes the open netting window.

    The ledger refuses while the previous window awaits settlement. `state`, which was read before,
    serves only to name that window in the error.
    """
    try:
        return opened.client.netting.close_window(opened.book.unit(unit))
    except NettingRefused as error:
        if error.refusal is Code.WINDOW_STATE and state and state.waiting:
            error.details = f"Window {state.waiting.window} is already closed, and not settled yet."
            error.advice = (
                f"Once the members have checked it, run `tallystick netting settle {unit}`."
            )
        raise


def _settle_window(opened: Session, unit: str, state: NettingState) -> Receipt:
    """Settles the closed netting window. On failure, the error names the member that blocks
    settlement.
    """
    if state.waiting is None:
        running = state.unit.open_window
        settled = f" Window {running - 1} is already settled." if running > 1 else ""
        raise InvalidArgument(
            f"No netting window is awaiting settlement.{settled}",
            advice=f"Window {running} is still open. When its period is over, close it with "
            f"`tallystick netting close {unit}`.",
        )
    try:
        return opened.client.netting.settle_window(state.unit.unit, state)
    except (AccountRefused, FundsRefused) as error:
        name = opened.book.account_name(state.closed[error.detail].account)
        error.advice = (
            f"{name} cannot settle. Fix its settlement account, or continue without it: "
            f"tallystick netting fail {unit} {name}"
        )
        raise


def _carried_facts(
    opened: Session, unit: UnitId, carried: list[CarriedDebt] | None, advice: str
) -> list[tuple[str, str]]:
    if carried is None:
        return [("carried over", "unknown, because a read failed: see `tallystick netting show`")]
    name, facts = opened.book.account_name, []
    for debt in carried:
        owes = f"{name(debt.debtor)} owes {name(debt.creditor)}"
        amount = opened.format_amount(debt.amount, unit)
        facts.append(("carried over", f"{owes} {amount}: {debt.reason}"))
    return [*facts, ("next", advice)] if facts else []


def _carried_json(carried: list[CarriedDebt] | None) -> list[dict[str, object]] | None:
    if carried is None:
        return None
    return [
        {**json_fields(debt, "debtor creditor reason"), **json_amounts(debt, "amount")}
        for debt in carried
    ]


def _print(
    options: Options,
    receipt: Receipt,
    summary: str,
    state: NettingState,
    facts: Sequence[tuple[str, str]],
    **data: object,
) -> None:
    gross, moved = str(state.closed_gross), str(state.closed_moved)
    window = state.unit.open_window - 1
    options.signed(receipt, summary, facts, window=window, gross=gross, moved=moved, **data)
