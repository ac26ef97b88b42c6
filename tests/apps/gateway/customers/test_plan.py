"""The rules that decide between a stored change and the ledger's limit, without any I/O."""

import pytest

from tallystick import Cursor, LimitRow, LimitTarget, LimitWindow
from tallystick_gateway.customers.plan import Restores
from tallystick_gateway.customers.plan.periods import Powers, settle, with_logged
from tallystick_gateway.store.wanted import LATEST, PENDING, Change, Logged, Wanted

KEPT, LOST = Cursor.at(101), Cursor.at(102)
OWNER, SPENDER, NOBODY = Powers(True), Powers(False, True), Powers(False)


def row(amount: int) -> LimitRow:
    return LimitRow(
        LimitTarget.KEY, LimitWindow.TOTAL, bytes(32), bytes(16), bytes(16), amount, 0, 0, 0
    )


@pytest.mark.parametrize(
    ("changes", "in_force", "powers", "restored_at", "expected"),
    [
        # A change is the replaced amount, the new amount and its cursor.
        ([(50, 2, KEPT)], 80, OWNER, 0, "keeps 80"),
        ([(50, 90, KEPT)], 2, OWNER, 7, "keeps 2"),
        ([(50, 2, PENDING)], 50, OWNER, 0, "sends 2"),
        ([(50, 2, PENDING)], 2, NOBODY, 0, "keeps 2"),
        ([(50, 2, LOST)], 50, OWNER, 7, "sends 2"),
        ([(50, 2, LOST)], 80, OWNER, 7, "sends 2, uncertain"),
        ([(50, 90, LOST)], 50, OWNER, 0, "sends 90"),
        ([(50, None, LOST)], 50, OWNER, 0, "sends None"),
        ([(50, 90, LOST)], 50, OWNER, 7, "keeps 50, uncertain"),
        ([(50, 90, LOST)], 40, OWNER, 0, "keeps 40, uncertain"),
        ([(50, 60, LOST), (60, 90, LOST)], 50, OWNER, 0, "sends 90"),
        ([(50, 60, KEPT), (60, 90, LOST)], 50, OWNER, 0, "keeps 50, uncertain"),
        ([(50, 2, LOST)], 50, SPENDER, 0, "sends 2"),
        ([(50, 2, LOST)], 30, SPENDER, 0, "keeps 30, unsigned"),
        ([(50, 2, Cursor.at(LATEST))], 50, SPENDER, 0, "keeps 50, unsigned"),
        ([(50, 90, LOST)], 50, SPENDER, 0, "keeps 50, unsigned"),
        ([(50, 2, LOST)], 50, NOBODY, 0, "keeps 50, unsigned"),
    ],
)
def test_one_period(changes, in_force, powers, restored_at, expected):
    stored = tuple(Change(new, replaced, "", 0, cursor) for replaced, new, cursor in changes)
    restores = Restores(epoch=5, last_kept={0: 100}, restored_at=restored_at)
    result = settle({"total": stored}, {"total": row(in_force)}, restores, powers)
    amount = result.periods["total"][-1].amount
    problems = ", uncertain" * bool(result.uncertain) + ", unsigned" * bool(result.unsigned)
    assert f"{'sends' if result.sent else 'keeps'} {amount}{problems}" == expected

    confirmed = Wanted(result.periods).confirmed(Cursor.at(200, 5)).periods
    again = settle(confirmed, {"total": row(amount)} if amount else {}, restores, powers)
    assert (again.sent, again.uncertain, again.unsigned) == ([], {}, {})


@pytest.mark.parametrize(
    ("cursor", "rows", "exported", "expected"),
    [
        (LOST, {"total": row(50)}, "50", 2),
        (KEPT, {}, "50", 2),
        (LOST, {"total": row(50)}, "1", 1),
        (KEPT, {"total": row(90)}, "50", 50),  # the ledger's 90 would win over the stored 2
    ],
)
def test_an_export_never_widens_a_stored_budget(cursor, rows, exported, expected):
    def read(budget):
        return {period: int(text) for period, text in budget.items()}

    logged = {"total": Logged([exported], 0, LOST)}
    wanted = Wanted({"total": (Change(2, 50, "", 0, cursor),)}, logged=logged)
    assert with_logged(wanted, read, rows, Restores(5, {0: 100})).amounts == {"total": expected}


def test_a_stored_state_is_read_back_whole():
    periods = {"daily": (Change(2**100, None, "ab", 7, KEPT), Change(None, 2**100, "", 7))}
    wanted = Wanted(periods, LOST, 7, True, True, True, "cd", {"total": Logged(["1.5"], 0, KEPT)})
    assert Wanted.decode(wanted.encode()) == wanted
    assert (Wanted().encode(), Wanted.decode("")) == ("", Wanted())
