"""Writes what a plan has repeated, and what it leaves to a person, to the audit log. It blocks."""

import logging
from typing import Final

from tallystick_gateway.billing.amounts import AmountFormat
from tallystick_gateway.customers import budgets
from tallystick_gateway.customers.plan import TEAM, Plan, Problem, ProblemKind, Restores
from tallystick_gateway.store import audit_log, key_rows
from tallystick_gateway.store.audit_log import LOST_CHANGE
from tallystick_gateway.store.customers import Customer
from tallystick_gateway.store.database import Database

_LOG: Final = logging.getLogger("tallystick.gateway")
# After these, the rows have the ledger's value, so no later plan finds them again.
FOUND_ONCE: Final = {ProblemKind.UNSIGNED, ProblemKind.UNCERTAIN, ProblemKind.RESTARTED}
_SET_AGAIN: Final = "Its owner must set {what} again: {budget}."
_ADD_AGAIN: Final = (
    "The SPEND key or the mandate of {name} is lost or revoked.{last_known} Revoke that API key, "
    "and add it again with its budget if it is still needed. Its budget may then no longer count "
    "what {name} has spent. Once a main key is revoked, its owner adds it with `tallystick gateway "
    "customer replace-key {team}`, and passes the OWNER key with -k. If the account is lost too, "
    "add a new customer."
)
_ADVICE: Final = {
    ProblemKind.UNSIGNED: _SET_AGAIN,
    ProblemKind.TEAM_KEY_LOST: _SET_AGAIN,
    ProblemKind.PAYER_LOST: _ADD_AGAIN,
    ProblemKind.NO_KEY: _ADD_AGAIN,
    ProblemKind.UNCERTAIN: (
        "A change of {what} may be lost, so the lowest known amount applies: {budget}. Check it, "
        "and change it with `{command} {options}`."
    ),
    ProblemKind.STOPPED: (
        "The SPEND key of {name} is lost, and its budget may have changed, so that API key is "
        "stopped.{last_known} Set the budget with `{command} {options}`, or revoke the API key. "
        "The budget may then no longer count what {name} has spent."
    ),
    ProblemKind.REVOKED: (
        "The ledger shows the SPEND key of {name} as revoked, so that API key is revoked too. If "
        "it is still needed, add it again, or for a main key run `tallystick gateway customer "
        "replace-key {team}`. Its budget may then no longer count what {name} has spent."
    ),
    ProblemKind.RESTARTED: (
        "The key that counted what {name} has spent is revoked, so its budget starts again with "
        "nothing spent. If necessary, lower it with `{command} {options}`."
    ),
    ProblemKind.NOT_RETIRED: (
        "The ledger has refused to replace the SPEND key of {name}. If you restore an earlier "
        "database, run `tallystick gateway repeat-revocations`."
    ),
    ProblemKind.TAKEOVER_LOST: (
        "Its takeover is lost. Run `tallystick gateway custody recover FILE`, and approve the "
        "takeover again."
    ),
}


def record(
    database: Database, amounts: AmountFormat, plan: Plan, restores: Restores, refusal: str
) -> None:
    team = plan.team
    for subject, budget in plan.repeated.items():
        action = "customer.limited" if subject == TEAM else "key.budget_set"
        if name := name_of(database, team, subject):
            details = budgets.describe(amounts, budget)
            audit_log.notify(database, action, name, "", **details, account=team.account)
    for problem in plan.problems:
        if name := name_of(database, team, problem.subject):
            once = None if problem.kind in FOUND_ONCE else restores
            report(database, team.name, team.account, _advice(problem, team, name, amounts), once)
    if refusal:
        report(database, team.name, team.account, refusal, restores)


def report(database: Database, name: str, account: str, text: str, once: Restores | None) -> None:
    """Lists a problem of a customer or a provider; with `once`, only once after those restores."""
    key = f"{once.epoch} {once.restored_at} {text}" if once else ""
    if audit_log.notify(database, LOST_CHANGE, name, key, account=account, problem=text):
        _LOG.warning("%s needs attention. %s", name, text)


def name_of(database: Database, team: Customer, subject: str) -> str:
    """Returns a team's name, or that of a member's best API key. It is empty without any."""
    if subject == TEAM:
        return team.name
    keys = [each.key for each in key_rows.select(database, member_id=subject, parent="")]
    ranked = sorted(keys, key=lambda key: (not key.revoked_at, key.is_members_own))
    return ranked[-1].name if ranked else ""


def _advice(problem: Problem, team: Customer, name: str, amounts: AmountFormat) -> str:
    is_teams = problem.subject == TEAM
    budget = ", ".join(f"{x} {y}" for x, y in budgets.describe(amounts, problem.budget).items())
    command = f"tallystick gateway customer budget {team.name}"
    return _ADVICE[problem.kind].format(
        team=team.name,
        name=name,
        what="its limit" if is_teams else f"the budget of {name}",
        budget=budget,
        last_known=f" Its last known budget is {budget}." if budget else "",
        command=command if is_teams else f"{command} --member {name}",
        options=" ".join(f"--{period} AMOUNT" for period in problem.budget or ["monthly"]),
    )
