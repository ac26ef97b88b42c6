"""The periods of netting windows, and what a member's amount to settle consists of."""

from dataclasses import dataclass, replace
from datetime import UTC

from tallystick.reading.netting_state import NettingState, position_of
from tallystick.reading.posting import Side
from tallystick.statements.cache.sqlite_projection import Projection
from tallystick.statements.reports import EntryKind, Selection, sums
from tallystick.texts.timestamps import LAST_NS, format_instant
from tallystick_cli.support.history_cache import caches_for_bills, current_projection
from tallystick_cli.support.output import CommandFailed
from tallystick_cli.support.report_period import Period
from tallystick_cli.support.session import Session
from tallystick_ledger.ids import NS_PER_S, AccountId


@dataclass(frozen=True, slots=True)
class WindowSum:
    """A member's figures in the closed window, in minor units.

    Attributes:
        sold: Its sales less refunds, as on its bill.
        bought: Its purchases less refunds, as on its bill.
        transfers: What it has received by transfers, less what it has paid.
        carried_over: What came from the previous window, less what has moved to the next one.
        to_settle: Its net position, which is negative for a debt.
    """

    sold: int
    bought: int
    transfers: int
    carried_over: int
    to_settle: int

    @property
    def remainder(self) -> int:
        """The part of `to_settle` that the other figures do not explain."""
        return self.to_settle - (self.sold - self.bought + self.transfers + self.carried_over)


def period_of(state: NettingState, window: int) -> Period | None:
    """Returns a window's period, or None if the ledger no longer retains the window before it."""
    closed_at_ns = {0: 0} | {row.window: row.closed_at_ns for row in state.windows}
    if window - 1 not in closed_at_ns:
        return None
    return Period(closed_at_ns[window - 1], closed_at_ns.get(window, LAST_NS), UTC)


def period_options(period: Period) -> str:
    """Returns the options with which `bill` and `statement` cover exactly this period."""
    start = f"--from {_exact_time(period.from_ns)}" if period.from_ns else ""
    end = f"--to {_exact_time(period.to_ns)}" if period.to_ns < LAST_NS else ""
    return f"{start} {end}".strip()


def _exact_time(at_ns: int) -> str:
    return f"{format_instant(at_ns, form='%Y-%m-%dT%H:%M:%S')}.{at_ns % NS_PER_S:09}Z"


def read_window_sum(
    opened: Session, state: NettingState, account: AccountId, period: Period
) -> WindowSum:
    """Returns an account's figures in the closed window, whose period is `period`.

    The ledger supplies the net position. The other figures come from the sums in the cache of
    `bill`, which is updated first.

    Raises:
        CommandFailed: The updated cache does not match the ledger.
    """
    caches = caches_for_bills(opened, [account])
    current = current_projection(opened, [account], period.from_ns, caches, rebuild=False)
    with current as (cache, compared), cache.snapshot():
        if compared.differing:
            raise CommandFailed(
                "The local history cache does not match the ledger.",
                advice=f"Delete {cache.path}, and run the command again.",
            )
        charges = Selection([account], period.from_ns, period.to_ns)
        sold, bought = (_net(cache, charges, side) for side in (Side.CREDIT, Side.DEBIT))
        # The sums count refunds of transfers as transfers, and settlements too.
        moves = replace(charges, kinds=[EntryKind.TRANSFER])
        moved = _balance_change(cache, moves)
        # Only the previous window was settled during this one. No two records share a timestamp.
        settled = sum(
            _balance_change(cache, replace(moves, from_ns=at_ns, to_ns=at_ns + 1))
            for at_ns in (row.settled_at_ns for row in state.windows)
            if at_ns > period.from_ns
        )
    position = position_of(state.closed, account)
    to_settle = position.due - position.owes
    # What the settlement left of the opening balance was carried in, and what this window leaves of
    # the closing balance is carried out. Only the difference of those balances matters.
    opening, closing = 0, sold - bought + moved
    carried_over = (opening + settled) - (closing - to_settle)
    return WindowSum(sold, bought, moved - settled, carried_over, to_settle)


def _net(cache: Projection, selection: Selection, side: Side) -> int:
    """Returns the selected amounts on one side, less their refunds."""
    found = sums(cache, replace(selection, side=side))
    return sum(each.charged - each.given_back for each in found.values())


def _balance_change(cache: Projection, selection: Selection) -> int:
    return _net(cache, selection, Side.CREDIT) - _net(cache, selection, Side.DEBIT)
