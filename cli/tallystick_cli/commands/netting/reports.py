"""What several `netting` commands read and print."""

from typing import Annotated, TypeAlias

import typer

from tallystick.reading.netting_state import NettingState
from tallystick_cli.support.output import CommandFailed
from tallystick_cli.support.session import Session
from tallystick_ledger.ids import AccountId, UnitId

UnitArgument: TypeAlias = Annotated[
    str, typer.Argument(help="Deferred unit in which the debts are netted, by symbol or ID.")
]


def fetch_state(opened: Session, unit: UnitId, account: AccountId | None = None) -> NettingState:
    """Returns a deferred unit's netting state, or raises `CommandFailed` for any other unit.

    With `account`, the state also has that account's totals with each counterparty.
    """
    state = opened.client.netting.get(unit, account)
    if state is None:
        raise CommandFailed(
            f"Deferred unit {opened.book.symbol(unit) or unit.hex()} not found.",
            advice="Name the unit in which members charge each other, not the one they settle in.",
        )
    return state


def format_net_ratio(net: int, gross: int) -> str:
    """Formats net as a percentage of gross, to one decimal, using integer arithmetic."""
    if gross == 0:
        return "no debts in this window"
    tenths = net * 1000 // gross
    return f"{tenths // 10}.{tenths % 10} %"


def unsettled_facts(opened: Session, state: NettingState) -> list[tuple[str, str]]:
    """Describes the open window's net positions, which include whatever was carried over."""
    facts = []
    for position in state.open:
        name = opened.book.account_name(position.account)
        # A position is net, so exactly one of its two amounts is non-zero.
        amount = opened.format_amount(position.owes or position.due, state.unit.unit)
        verb = "owes" if position.owes else "is owed"
        where = f"in window {state.unit.open_window}, carried over or new"
        facts.append(("unsettled", f"{name} {verb} {amount} {where}"))
    return facts
