"""The plan for a team's limit and for some of its members. The rules are in `__init__.py`.

The limit is on the *team key*, a SPEND key that never signs. Members' keys are delegated under it.
"""

from collections.abc import Sequence
from dataclasses import replace

from tallystick import Cursor, Scope
from tallystick_gateway.customers import budgets
from tallystick_gateway.customers.plan import periods
from tallystick_gateway.customers.plan.builder import PlanBuilder
from tallystick_gateway.customers.plan.inputs import LedgerRows, Means, Request, Restores
from tallystick_gateway.customers.plan.member import plan_member
from tallystick_gateway.customers.plan.outputs import TEAM, Plan, ProblemKind
from tallystick_gateway.customers.plan.periods import Powers
from tallystick_gateway.store.customers import Customer
from tallystick_gateway.store.members import Member
from tallystick_gateway.store.wanted import Wanted


def plan(
    team: Customer,
    members: Sequence[Member],
    ledger: LedgerRows,
    restores: Restores,
    means: Means,
    request: Request,
) -> Plan:
    """Returns the records to sign, the rows to store, and the problems.

    The OWNER key signs one atomic envelope, so no key exists without its budget and its parent.
    """
    builder = PlanBuilder(team, ledger, restores, means, request)
    wanted = _check_account(builder)
    key, wanted = _plan_limit(builder, _known_team_key(team, members, ledger), wanted)
    builder.result.team = replace(team, team_key=key).with_wanted(wanted)
    builder.result.members = [plan_member(builder, each) for each in members]
    return builder.finish()


def _check_account(builder: PlanBuilder) -> Wanted:
    """Reports a lost takeover, and notes the position since which the ledger has the principal."""
    keys, wanted = builder.ledger.keys, builder.team.wanted
    if not keys:
        return wanted
    was_taken_over = wanted.owner_key and not builder.team.is_managed
    if was_taken_over and wanted.owner_key not in keys:
        builder.report(ProblemKind.TAKEOVER_LOST, TEAM)
    if builder.restores.is_confirmed(wanted):
        return wanted
    first = min(row.registered_at for row in keys.values())
    return replace(wanted, cursor=Cursor.at(first + 1, builder.restores.epoch))


def _known_team_key(team: Customer, members: Sequence[Member], ledger: LedgerRows) -> str:
    """Returns the stored team key, or the newer one that the ledger has.

    A row from before a lost account was opened again lacks the new team key. That key is the
    principal's first SPEND key.
    """
    if team.team_key in ledger.keys or not team.is_managed:
        return team.team_key
    rows = [row for row in ledger.keys.values() if row.scope is Scope.SPEND]
    if not rows:
        return team.team_key
    first = min(rows, key=lambda row: row.registered_at).key.hex()
    if not ledger.is_active(first) or any(each.first_key == first for each in members):
        return team.team_key
    return first


def _plan_limit(builder: PlanBuilder, key: str, wanted: Wanted) -> tuple[str, Wanted]:
    """Returns the team key and the limit to store."""
    ledger, request = builder.ledger, builder.request
    if ledger.is_active(key):
        return key, _plan_active_key(builder, key, wanted)
    is_needed = builder.team.is_managed or request.limit or request.needs_team_key
    if builder.owner is None or not is_needed:
        _report_missing_key(builder, key, wanted)
        return key, wanted
    # Nobody may know a managed team's key, because it outlives a stolen custody seed.
    new = builder.means.team_key or builder.means.new_key(TEAM)
    key = new.public_key.hex()
    if ledger.is_active(key):
        return key, _plan_active_key(builder, key, wanted)
    builder.owner_records.append(budgets.add_key(ledger.ledger_id, builder.owner, new))
    return key, _plan_new_key(builder, key, wanted)


def _plan_active_key(builder: PlanBuilder, key: str, wanted: Wanted) -> Wanted:
    builder.active_team_key = key
    settled = builder.settle(wanted, key, Powers(can_set=builder.owner is not None))
    return builder.add_budget(TEAM, wanted, key, settled, builder.request.limit)


def _plan_new_key(builder: PlanBuilder, key: str, wanted: Wanted) -> Wanted:
    """Sends the whole limit. A period without a limit starts to be counted."""
    builder.active_team_key = key
    requested = builder.request.limit
    settled = periods.for_new_key(wanted.periods, builder.restores)
    if builder.team.team_key and builder.restores.is_outdated(wanted):
        stored = {**budgets.LIFTED, **wanted.amounts}
        settled.uncertain = {period: stored[period] for period in stored if period not in requested}
    unlimited = {period: None for period in budgets.WINDOWS if period not in wanted.periods}
    return builder.add_budget(TEAM, wanted, key, settled, {**unlimited, **requested})


def _report_missing_key(builder: PlanBuilder, key: str, wanted: Wanted) -> None:
    keys = builder.ledger.keys
    is_lost = bool(keys) and key not in keys
    if is_lost and (limit := periods.limits_of(wanted)):
        builder.report(ProblemKind.TEAM_KEY_LOST, TEAM, limit)
    elif unsent := periods.unsent(wanted):
        builder.report(ProblemKind.UNSIGNED, TEAM, unsent)
