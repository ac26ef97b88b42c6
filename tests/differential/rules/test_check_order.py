"""A record that breaks two rules gets the code of the rule listed first in semantics.md.

For each kind, the tests break each rule alone and every pair of rules that can be broken together,
not only adjacent ones.
"""

import pytest
from tests.differential.book import MakeEngine
from tests.differential.cases.catalog import Case, KindCases, Violation, new_case
from tests.differential.rules.check_order import KINDS

from tallystick_ledger.codes import Code

pytestmark = pytest.mark.thorough

RULES = [
    pytest.param(kind, place, id=f"{kind.name}-{rule.name}".replace(" ", "_"))
    for kind in KINDS
    for place, rule in enumerate(kind.violations)
]


def broken(kind: KindCases, engine: MakeEngine, *rules: Violation) -> Case:
    case = new_case(kind, engine)
    for rule in rules:
        rule.break_it(case)
    return case


@pytest.mark.parametrize("kind", KINDS, ids=lambda kind: kind.name)
def test_valid_record_of_each_kind_succeeds(kind: KindCases, engine: MakeEngine) -> None:
    assert new_case(kind, engine).send().codes == [Code.OK]


@pytest.mark.parametrize("kind", KINDS, ids=lambda kind: kind.name)
def test_each_single_rule_violation_returns_its_code(kind: KindCases, engine: MakeEngine) -> None:
    given = {rule.name: broken(kind, engine, rule).send().codes for rule in kind.violations}
    assert given == {rule.name: [rule.code] for rule in kind.violations}


@pytest.mark.extended
@pytest.mark.parametrize(("kind", "place"), RULES)
def test_two_violations_return_code_of_earlier_check(
    kind: KindCases, place: int, engine: MakeEngine
) -> None:
    first = kind.violations[place]
    for second in kind.violations[place + 1 :]:
        if first.touches & second.touches:
            continue
        receipt = broken(kind, engine, first, second).send()
        assert receipt.codes == [first.code], f"{first.name} before {second.name}"


def test_case_tables_cover_enough_rule_pairs() -> None:
    """Checks that the case tables exercise enough pairs of rules."""
    tried = sum(
        not (first.touches & second.touches)
        for kind in KINDS
        for at, first in enumerate(kind.violations)
        for second in kind.violations[at + 1 :]
    )
    assert tried > 1_900
