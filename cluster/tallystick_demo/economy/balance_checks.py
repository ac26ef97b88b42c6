"""Checks that the economy demo's statements and balances add up."""

from collections import defaultdict
from collections.abc import Iterator

from tallystick.reading.posting import Posting
from tallystick_demo.check_results import Check, check
from tallystick_demo.economy.scenario_base import ScenarioContext
from tallystick_demo.economy.statements import ClosingStatements
from tallystick_ledger.ids import AccountId


def check_books(stage: ScenarioContext, closing: ClosingStatements) -> Iterator[Check]:
    """Checks the statements, the balances, leftover holds and each unit's total."""
    names = closing.names
    yield check(
        "statements",
        f"{len(closing.statements):,} statements: opening + {closing.movements:,} movements = "
        "closing, in each breakdown",
        (names[key] for key, each in closing.statements.items() if not each.adds_up),
        count=closing.movements,
    )
    yield check(
        "balances",
        f"the ledger balances of all {len(names):,} accounts match their statements",
        [
            *(names[each] for each in closing.differing),
            *(
                [f"the ledger has {closing.account_count} accounts"]
                if closing.account_count != len(names)
                else []
            ),
        ],
        count=len(names),
    )
    pending = [
        names[key]
        for key, each in closing.statements.items()
        if each.closing.debits_pending or each.closing.credits_pending
    ]
    yield check("holds_over", "no funds remain on hold", pending)
    yield from _check_units(stage, closing)


def _check_units(stage: ScenarioContext, closing: ClosingStatements) -> Iterator[Check]:
    by_unit: dict[bytes, dict[AccountId, int]] = defaultdict(dict)
    for account, each in closing.statements.items():
        by_unit[each.unit][account] = each.closing.balance
    for unit, symbol in stage.units.items():
        balances = by_unit.get(unit, {})
        issuance = balances.get(AccountId(unit), 0)
        held = sum(balances.values()) - issuance
        issued = _total_issued(closing.postings.get(AccountId(unit), ()))
        problems = []
        if held + issuance or held != issued:
            problems.append(f"accounts hold {held:,}, but {issued:,} was issued")
        yield check(
            f"sum_{symbol}",
            f"{symbol}: {len(balances):,} accounts sum to zero; the balances of {held:,} equal "
            "the amount issued",
            problems,
            count=len(balances),
        )


def _total_issued(postings: tuple[Posting, ...]) -> int:
    return sum(-posting.posted_change for posting in postings)
