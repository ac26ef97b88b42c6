"""No small record can overload the nodes: a full envelope costs about the same for all kinds."""

from functools import partial
from typing import Final

import pytest
from tests.differential import worst_cases
from tests.differential.costs import Scale, costs
from tests.differential.worst_cases import ALIKE, CROWDS

from tallystick_ledger.records import Kind

pytestmark = pytest.mark.thorough

# The ratios vary by more than a factor of two between processors, so each bound is at least twice
# the highest measurement. A quadratic cost would far exceed them.
MOST_TIMES: Final = 100
# For records that scan many rows, such as all keys or grants of the signer's principal.
MOST_TIMES_IN_A_CROWD: Final = 300
# KILL also writes each of these keys, once in the key's lifetime.
MOST_TIMES_OF_A_KILL: Final = 800
# These scan all members of a unit, and FAIL also scans their mutual debts. Since rules version 3, a
# block allows only a few of them per issuer.
NETTING: Final = (Kind.WINDOW_CLOSE, Kind.SETTLE, Kind.FAIL)
MOST_TIMES_OF_A_BLOCK: Final = {2: 5_000, 3: 100}
MOST_TIMES_OF_A_SMALL_UNIT: Final = 150
# These carry a signature, which is verified again after each rollback.
SIGNED: Final = ("TRANSFER with an exchange quote", "RESERVE under a quote")
MOST_TIMES_OF_SIGNATURES: Final = 250
# Only operators send these. They prove two keys, which no other node may ever have used.
MOST_TIMES_OF_NODES: Final = 1_400
# Only a quorum sends this. It deletes the former issuer's limits on the issuance account.
MOST_TIMES_OF_A_REPLACEMENT: Final = 55_000
# Signatures are verified before the kernel is locked, on all cores that a node may use.
VERIFIES: Final = ("VOUCHER", *CROWDS[Kind.VOUCHER])
# Costs above the bound are measured again, since other processes can only inflate them.
RUNS: Final = 3


def test_every_record_kind_declares_its_worst_case() -> None:
    """A new record kind must declare in worst_cases.py whether its cost grows with the ledger."""
    assert ALIKE.isdisjoint(CROWDS)
    assert ALIKE | CROWDS.keys() == set(Kind)


def test_member_failure_cascade_cost_is_bounded() -> None:
    """Scanning all pairs for each failed member would cost as much as 10,000 TRANSFERs."""
    cost = Scale.of(2).of_crowd("FAIL", partial(worst_cases.fail, size=64))
    assert cost.undone is not None
    assert cost.undone < 1_000


def test_window_close_cost_is_bounded_with_many_open_disputes() -> None:
    """Scanning every waiting dispute would cost as much as 10,000 TRANSFERs."""
    crowd = partial(worst_cases.window_close, size=8, disputes=5_120)
    cost = Scale.of(2).of_crowd("WINDOW_CLOSE", crowd)
    assert cost.undone is not None
    assert cost.undone < 500


@pytest.mark.extended
def test_cost_of_disputes_with_nothing_to_defer_is_bounded() -> None:
    """Removing the disputes one by one would cost as much as 10,000 TRANSFERs."""
    crowd = partial(worst_cases.reopened, disputes=5_120)
    cost = Scale.of(2).of_crowd("WINDOW_CLOSE", crowd)
    assert cost.undone is not None
    assert cost.undone < 3_000


@pytest.mark.extended
def test_no_kind_costs_more_than_its_bound() -> None:
    bounds = {name: MOST_TIMES_IN_A_CROWD for kind in CROWDS.values() for name in kind}
    bounds |= dict.fromkeys(CROWDS[Kind.KILL], MOST_TIMES_OF_A_KILL)
    bounds |= dict.fromkeys((kind.name for kind in NETTING), MOST_TIMES_OF_A_SMALL_UNIT)
    bounds |= dict.fromkeys(SIGNED, MOST_TIMES_OF_SIGNATURES)
    bounds |= dict.fromkeys(("NODE", *CROWDS[Kind.NODE]), MOST_TIMES_OF_NODES)
    bounds |= dict.fromkeys(CROWDS[Kind.ISSUER], MOST_TIMES_OF_A_REPLACEMENT)
    left_out = {*VERIFIES, *(name for kind in NETTING for name in CROWDS[kind])}
    too_slow: dict[str, float] = {}
    for _ in range(RUNS):
        measured = [cost for cost in costs(too_slow) if cost.name not in left_out]
        too_slow = {
            cost.name: cost.worst
            for cost in measured
            if cost.worst > bounds.get(cost.name, MOST_TIMES)
        }
        if not too_slow:
            return
    assert too_slow == {}


@pytest.mark.extended
@pytest.mark.parametrize("version", MOST_TIMES_OF_A_BLOCK)
@pytest.mark.parametrize("kind", NETTING, ids=lambda kind: kind.name)
def test_cost_of_block_full_of_netting_is_bounded(kind: Kind, version: int) -> None:
    (meet,) = CROWDS[kind].values()
    assert Scale.of(version).of_block(meet) < MOST_TIMES_OF_A_BLOCK[version]
