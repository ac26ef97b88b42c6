"""Random blocks on both engines: a short default run and a full campaign of 10,000 blocks.

Each third of the full campaign also checks its coverage: every result code at least 5 times, and 95
% of the per-kind rules (rules/test_check_order.py tests each by name). A disagreement prints the
command that reproduces it.
"""

import pytest
from tests.differential.builders import raw
from tests.differential.builders.raw import KEY, PRINCIPAL
from tests.differential.builders.raw_proposals import (
    CEILING,
    ISSUER,
    SUCCESSION,
    SUSPEND_KIND,
    UPGRADE,
    WITHDRAW,
)
from tests.differential.campaign import CHANGING, Tally, run_seed
from tests.differential.rules.check_order import KINDS

from tallystick_ledger.codes import Code
from tallystick_ledger.results import Cause
from tallystick_ledger.rules import NEWEST

pytestmark = pytest.mark.extended

BLOCKS_PER_LEDGER = 100
# These seeds produce every code often enough. Adding a record kind can change that.
FULL_LEDGERS = range(50, 150)
SHORT_LEDGERS = range(1_000, 1_002)  # not in the full campaign
MIN_RECORDS_PER_BLOCK = 20
MIN_OF_A_CODE = 30
MIN_OF_A_RARE_CASE = 10
MIN_OF_A_CODE_IN_A_THIRD = 5
# Which rules a third misses changes with each new record kind.
MAX_MISSED_RULES = 0.05

KIND_NUMBERS = {
    name: value
    for name, value in vars(raw).items()
    if name in {kind.name.split()[0] for kind in KINDS}
}
# Needs a fully paid but still open hold or channel whose account is emptied and closed before it
# ends. Covered by rules/test_check_order.py.
_PAYING = (raw.EXTEND, raw.CAPTURE, raw.TOP_UP, raw.VOUCHER)
TOO_RARE = {(kind, Code.ACCOUNT_CLOSED) for kind in _PAYING}
# Needs 64 cards of one principal or 64 lines at one position. See rules/test_check_order.py.
TOO_RARE |= {(kind, Code.CAP_EXCEEDED) for kind in (raw.CARD, raw.PRICE)}
# Needs 1,024 mandates of one principal.
TOO_RARE.add((raw.MANDATE, Code.CAP_EXCEEDED))
# Needs 64 lists of one principal. Covered by rules/test_check_order.py.
TOO_RARE.add((raw.LIST, Code.CAP_EXCEEDED))
# Needs 2**128 burned in total, most of it on credit.
TOO_RARE.add((raw.BURN, Code.AMOUNT_OVERFLOW))
# Node and operator keys do not expire, and other keys rarely sign these kinds. Covered by
# rules/test_check_order.py.
TOO_RARE |= {(kind, Code.KEY_EXPIRED) for kind in (raw.TICK, raw.UNIT, raw.PRINCIPAL)}

# These need a block that cites more than 256 records, or one that exceeds the netting limit. See
# test_corrections.py and test_netting_bounds.py.
NEVER = {Code.CITATIONS_FULL, Code.NETTING_FULL}
# Rules version 1 never returns these codes.
LATER = {
    *(Code.NOT_ADMITTED, Code.RULES_STATE, Code.AUTHORITY_STATE),
    *(Code.NODE_NOT_FOUND, Code.NODE_EXISTS, Code.NODE_STATE, Code.NODE_UNPROVED),
    *(Code.ISSUER_STATE, Code.NOT_REPLACEABLE, Code.CONSENT_NOT_FOUND),
    *(Code.SIGNATURE_NOT_FOUND, Code.CEILING_STATE),
    *(Code.HOLD_TAKEN, Code.USAGE_TOO_EARLY, Code.USAGE_TOO_OLD),
}


def test_engines_agree_on_200_random_blocks() -> None:
    tally = Tally()
    for seed in SHORT_LEDGERS:
        run_seed(seed, BLOCKS_PER_LEDGER, tally)
    assert tally.blocks == 200
    assert tally.records >= MIN_RECORDS_PER_BLOCK * tally.blocks
    assert tally.restarts > 0
    assert set(tally.causes) == set(Cause) - {Cause.INCREASE}  # since version 5


def test_engines_agree_on_random_blocks_under_newest_rules() -> None:
    """Covers a ledger created with the newest rules and one upgraded to them."""
    tally = Tally()
    run_seed(SHORT_LEDGERS.stop, 40, tally, rules_version=NEWEST)
    run_seed(CHANGING[0], 50, tally)
    assert tally.blocks == 90
    assert tally.pairs[UPGRADE, Code.OK] == NEWEST - 1


@pytest.mark.timeout(1800)
def test_engines_agree_on_1500_random_blocks_under_newest_rules() -> None:
    tally = Tally()
    for seed in range(3_000, 3_010):
        run_seed(seed, BLOCKS_PER_LEDGER, tally, rules_version=NEWEST)
    for seed in CHANGING[1:6]:
        run_seed(seed, BLOCKS_PER_LEDGER, tally)
    assert tally.blocks == 1_500
    for kind in (KEY, PRINCIPAL, SUSPEND_KIND, CEILING, SUCCESSION, ISSUER):
        assert tally.pairs[kind, Code.OK] >= MIN_OF_A_CODE
    assert tally.pairs[WITHDRAW, Code.OK]
    fifth = (Code.HOLD_TAKEN, Code.USAGE_TOO_EARLY, Code.USAGE_TOO_OLD)
    assert min(tally.codes[code] for code in fifth) >= MIN_OF_A_RARE_CASE
    assert tally.causes[Cause.INCREASE] >= MIN_OF_A_RARE_CASE
    assert tally.pairs[raw.CREDIT_LIMIT, Code.CAP_EXCEEDED] >= MIN_OF_A_RARE_CASE


@pytest.mark.timeout(1800)
@pytest.mark.parametrize("third", range(3))
def test_engines_agree_on_10000_random_blocks(
    third: int, capsys: pytest.CaptureFixture[str]
) -> None:
    tally, seeds = Tally(), FULL_LEDGERS[third::3]
    for seed in seeds:
        run_seed(seed, BLOCKS_PER_LEDGER, tally)
    with capsys.disabled():
        print(f"\n{tally.table()}")
    assert tally.blocks == BLOCKS_PER_LEDGER * len(seeds)
    assert tally.records >= MIN_RECORDS_PER_BLOCK * tally.blocks
    results = [code for code in Code if not code.is_refusal and code not in NEVER | LATER]
    seldom = {
        code: tally.codes[code] for code in results if tally.codes[code] < MIN_OF_A_CODE_IN_A_THIRD
    }
    assert seldom == {}
    rules = {
        (KIND_NUMBERS[kind.name.split()[0]], rule.code)
        for kind in KINDS
        for rule in kind.violations
        if rule.code is not Code.UNKNOWN_KIND
    }
    missed = rules - set(tally.pairs) - TOO_RARE
    assert len(missed) <= MAX_MISSED_RULES * len(rules), missed
