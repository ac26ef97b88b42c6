"""The one list of problems, for the console and for `gateway status`. All functions block."""

import shutil
from collections.abc import Iterable
from typing import Final

from tallystick_gateway import limits
from tallystick_gateway.customers import custody
from tallystick_gateway.problems.seller_problems import Problem, ProblemKind
from tallystick_gateway.store import audit_log, status
from tallystick_gateway.store.database import Database
from tallystick_ledger.time_zones import DAY_NS
from tallystick_proto.clock import PROCESS_CLOCK

_DISMISSED: Final = "problem.dismissed"
_ALERT_EVERY_NS: Final = 60 * 10**9  # for a problem that comes and goes, or that replicas share
# An early warning or a general notice is left out while the more exact problem is there.
_SUPERSEDED_BY: Final = {
    ProblemKind.LEDGER_RESTORED: {ProblemKind.SHOP_RESTORED},
    ProblemKind.LEDGER_RESTORED_WITHOUT_CONSOLE: {ProblemKind.SHOP_RESTORED},
    ProblemKind.FLOAT_LOW: {ProblemKind.TOP_UPS_OVER_BALANCE},
    ProblemKind.FLOAT_LIMIT_LOW: {ProblemKind.TOP_UPS_OVER_LIMIT},
    ProblemKind.LEDGER_UNREACHABLE: {
        ProblemKind.LAST_NODE_DOWN,
        ProblemKind.LAST_NODE_DOWN_WITHOUT_BACKUP,
    },
}


def list_problems(database: Database, seen: Iterable[Problem] = ()) -> list[Problem]:
    """Returns the problems of all replicas, the most urgent first. `seen` has those that the
    caller has just found itself, and that the next check will report.
    """
    found = status.read_problems(database)
    if found is None:
        found = [ProblemKind.GATEWAY_STOPPED.of()]
    found += (*_unreportable(database), *clock_jump(), *seen)
    found = [*{each.id: each for each in found}.values()]
    if custody.needs_copy(database):
        found.append(ProblemKind.CUSTODY_SEED_NOT_COPIED.of())
    kinds, order = {each.kind for each in found}, [*ProblemKind]
    return [
        each
        for each in sorted(found, key=lambda each: order.index(each.kind))
        if kinds.isdisjoint(_SUPERSEDED_BY.get(each.kind, ())) and not _is_dismissed(database, each)
    ]


def clock_jump() -> list[Problem]:
    """Returns a problem while this process ignores a jump of the system clock."""
    jump_ns = PROCESS_CLOCK.jump_ns()
    return [ProblemKind.CLOCK_JUMP.of(count=f"{jump_ns / DAY_NS:,.1f}")] if jump_ns else []


def announce(database: Database, problem: Problem, now_ns: int) -> None:
    """Notes a problem in the audit log, which the webhook follows, unless it is marked as done."""
    if not _is_dismissed(database, problem):
        subject, once = problem.kind.name.lower(), f"{problem.id} {now_ns // _ALERT_EVERY_NS}"
        audit_log.notify(database, "alert.problem", subject, once, **problem.as_json())


def _unreportable(database: Database) -> list[Problem]:
    """Returns the problems that keep a gateway from storing its report."""
    if database.is_remote:
        return [ProblemKind.DATABASE_READ_ONLY.of()] if database.is_read_only() else []
    is_full = shutil.disk_usage(database.directory).free < limits.MIN_FREE_DISK_BYTES
    return [ProblemKind.JOURNAL_FULL.of(directory=database.directory.resolve())] if is_full else []


def dismiss(database: Database, problem_id: str) -> bool:
    """Marks a problem as done. Returns False unless it is listed and dismissible."""
    for each in list_problems(database):
        if each.id == problem_id and each.wording.is_dismissible:
            audit_log.notify(
                database, _DISMISSED, each.kind.name.lower(), each.id, cause=each.cause()
            )
            return True
    return False


def _is_dismissed(database: Database, problem: Problem) -> bool:
    return problem.wording.is_dismissible and audit_log.has(
        database, _DISMISSED, problem.kind.name.lower(), problem.id
    )
