"""Random blocks on both engines: a short run every time, and the full campaign of 10,000 blocks.

Each third of the full campaign also shows that it looks everywhere: each result code at least 5
times, and 95 of 100 rules of a kind (rules/test_check_order.py has each of them by name). A
disagreement prints the command that shows it again.
"""

import pytest
from tests.differential.builders import raw
from tests.differential.builders.raw import KEY, PRINCIPAL
from tests.differential.builders.raw_proposals import SUSPEND_KIND, UPGRADE
from tests.differential.campaign import CHANGING, Tally, run_seed
from tests.differential.rules.test_check_order import KINDS

from tallystick_ledger.codes import Code
from tallystick_ledger.results import Cause
from tallystick_ledger.rules import NEWEST

BLOCKS_PER_LEDGER = 100
# Among these every code is frequent enough; that changes with every kind that joins them.
FULL_LEDGERS = range(50, 150)
SHORT_LEDGERS = range(1_000, 1_002)  # other seeds than the full campaign's
MIN_RECORDS_PER_BLOCK = 20
MIN_OF_A_CODE = 30
MIN_OF_A_CODE_IN_A_THIRD = 5
# What a third happens to miss changes with every kind that joins them.
MAX_MISSED_RULES = 0.05

KIND_NUMBERS = {
    name: value
    for name, value in vars(raw).items()
    if name in {kind.name.split()[0] for kind in KINDS}
}
# Needs a hold or channel that has paid all it can but goes on, of an account that is then emptied
# and closed, within the life of the hold or channel: rules/test_check_order.py has it.
_PAYING = (raw.EXTEND, raw.CAPTURE, raw.TOP_UP, raw.VOUCHER)
TOO_RARE = {(kind, Code.ACCOUNT_CLOSED) for kind in _PAYING}
# Need 64 cards of one principal, or 64 lines of one place: rules/test_check_order.py has them.
TOO_RARE |= {(kind, Code.CAP_EXCEEDED) for kind in (raw.CARD, raw.PRICE)}
# Needs 1,024 mandates of one principal.
TOO_RARE.add((raw.MANDATE, Code.CAP_EXCEEDED))
# Needs 64 lists of one principal: rules/test_check_order.py has it.
TOO_RARE.add((raw.LIST, Code.CAP_EXCEEDED))
# Needs 2**128 burned in all, most of it on credit.
TOO_RARE.add((raw.BURN, Code.AMOUNT_OVERFLOW))
# Keys of nodes and operators do not end, and others sign these by mistake only:
# rules/test_check_order.py.
TOO_RARE |= {(kind, Code.KEY_EXPIRED) for kind in (raw.TICK, raw.UNIT, raw.PRINCIPAL)}

# Take a block that cites more than 256 records, and one that nets more than it may:
# test_corrections.py and test_netting_bounds.py have them.
NEVER = {Code.CITATIONS_FULL, Code.NETTING_FULL}
# No answers of version 1 of the rules.
LATER = {
    *(Code.NOT_ADMITTED, Code.RULES_STATE, Code.AUTHORITY_STATE),
    *(Code.NODE_NOT_FOUND, Code.NODE_EXISTS, Code.NODE_STATE, Code.NODE_UNPROVED),
}


def test_200_random_blocks_agree() -> None:
    tally = Tally()
    for seed in SHORT_LEDGERS:
        run_seed(seed, BLOCKS_PER_LEDGER, tally)
    assert tally.blocks == 200
    assert tally.records >= MIN_RECORDS_PER_BLOCK * tally.blocks
    assert tally.restarts > 0
    assert set(tally.causes) == set(Cause)


def test_random_blocks_agree_under_the_newest_rules() -> None:
    """From the beginning, and after a change-over."""
    tally = Tally()
    run_seed(SHORT_LEDGERS.stop, 40, tally, rules_version=NEWEST)
    run_seed(CHANGING[0], 40, tally)
    assert tally.blocks == 80
    assert tally.pairs[UPGRADE, Code.OK] == 1


@pytest.mark.thorough
@pytest.mark.timeout(1800)
def test_1_500_random_blocks_agree_under_the_newest_rules() -> None:
    tally = Tally()
    for seed in range(3_000, 3_010):
        run_seed(seed, BLOCKS_PER_LEDGER, tally, rules_version=NEWEST)
    for seed in CHANGING[1:6]:
        run_seed(seed, BLOCKS_PER_LEDGER, tally)
    assert tally.blocks == 1_500
    for kind in (KEY, PRINCIPAL, SUSPEND_KIND):
        assert tally.pairs[kind, Code.OK] >= MIN_OF_A_CODE


@pytest.mark.thorough
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("third", range(3))
def test_10_000_random_blocks_agree(third: int, capsys: pytest.CaptureFixture[str]) -> None:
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
