"""Each operator changes what it names, and its probe sees every input that the change affects."""

import pytest
from tests.mutation import workspace
from tests.mutation.operators import SWITCH, instrument
from tests.mutation.startup.mutation_switch import Switch

pytestmark = pytest.mark.thorough

MAX_MUTANTS = 3_400
SAMPLE = """
def charge(text, fee=0, is_free=False, key=None):
    try:
        amount = int(text)
    except (ValueError, TypeError):
        return "invalid"
    if amount > 100 and not is_free:
        return "too much"
    if key is not None and key.is_noisy:
        log.info("charged", amount=amount + 1)
    lines = []
    lines.append(min(amount, 50) + fee)
    return [each for each in lines if each]
"""
# The arguments that show each mutant, and the result without and with it.
CASES = {
    "except ValueError": (["x"], "invalid", ValueError),
    "except TypeError": ([None], "invalid", TypeError),
    "guard amount > 100 and (not is_free)": (["101"], "too much", [50]),
    "clause amount > 100": (["7"], [7], "too much"),
    "clause not is_free": (["101", 0, True], [50], "too much"),
    "call lines.append(min(amount, 50) + fee)": (["7"], [7], []),
    "term fee": (["7", 2], [9], [7]),
    "operand amount": (["7"], [7], [50]),
    "operand 50": (["60"], [50], [60]),
    "guard each": (["0"], [], [0]),
}


def run(arguments, active=None):
    """Returns the sample's result or the class of its exception, and the mutants noticed."""
    tree, mutants = instrument("sample.py", SAMPLE)
    names, switch = [each.name.removeprefix("charge: ") for each in mutants], Switch(len(mutants))
    switch.active = active and names.index(active)
    exec(compile(tree, "sample.py", "exec"), module := {SWITCH: switch})
    try:
        result = module["charge"](*arguments)
    except (ValueError, TypeError) as error:
        result = type(error)
    return result, {name for name, is_hit in zip(names, switch.hits, strict=True) if is_hit}


@pytest.mark.parametrize("name", CASES)
def test_a_mutant_changes_the_result_and_is_noticed(name):
    arguments, right, wrong = CASES[name]
    result, noticed = run(arguments)
    assert (result, run(arguments, name)[0]) == (right, wrong)
    assert name in noticed


def test_a_mutant_that_changes_no_value_is_not_noticed():
    assert run(["x"])[1] == {"except ValueError"}
    assert run(["7"])[1].isdisjoint({"term fee", "guard each", "clause not is_free"})


def test_names_do_not_depend_on_other_code():
    _, mutants = instrument("sample.py", f"def other(fee):\n    return 1 + fee\n{SAMPLE}")
    assert [each.name for each in mutants] == ["other: term fee", *(f"charge: {x}" for x in CASES)]


def names_in(*statements):
    source = "\n    ".join(("def scan(start, end):", *statements))
    return [each.name for each in instrument("sample.py", source)[1]]


def test_namesakes_are_told_apart_by_their_statements():
    assert names_in("first = start + 1", "while end + 1:", "    end += 1") == [
        "scan: term 1 in first = start + 1",
        "scan: term 1 in while end + 1",
        "scan: term 1 in end += 1",
    ]
    assert names_in("return start + 1, end + 1") == [
        "scan: term 1 (1 of 2)",
        "scan: term 1 (2 of 2)",
    ]


def test_no_mutant_inherits_the_name_of_a_removed_one():
    statements = ["first = start + 1", "last = end + 1", "end += 1", "end += 1", "end += 1"]
    names = names_in(*statements)
    assert len(set(names)) == len(statements)
    for index, name in enumerate(names):
        assert name not in names_in(*statements[:index], *statements[index + 1 :])


def test_each_reason_belongs_to_a_mutant():
    keys = {
        mutant.key
        for path in workspace.listed_modules()
        for mutant in instrument(path, (workspace.ROOT / path).read_text())[1]
    }
    assert workspace.reasons().keys() - keys == set()
    assert len(keys) <= MAX_MUTANTS
