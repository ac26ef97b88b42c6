"""Decides how to make the ledger and a team's rows agree. No I/O: see `reconcile.py` for that.

Requests, the completion of interrupted requests, and the repair after a restore all call `plan`.
It compares states, so running it again after any interruption is safe. ADR 0033 has the reasons.

1. A change that the ledger has not confirmed, or that a restore has discarded, is sent.
2. Otherwise the ledger wins, so that an owner's own change and a newer value survive.
3. A change that widens access is sent only if the ledger still has the value that it replaced, and
   the database has not been restored since. Registering a key widens access.
4. If a lost change may not be the latest, the narrower value stays, and that is a problem.
5. What no available key can sign is a problem.
6. A lost rotation is repeated as a rotation, so that what a member has spent keeps counting.

`team.py` plans the team's limit. `key_states.py` classifies each member's key, and `member.py`
plans each state. `periods.py` applies rules 1 to 5 to the amounts.
"""

from tallystick_gateway.customers.plan.inputs import LedgerRows, Means, Request, Restores
from tallystick_gateway.customers.plan.outputs import TEAM, Plan, Problem, ProblemKind, Step
from tallystick_gateway.customers.plan.team import plan

__all__ = [
    "TEAM",
    "LedgerRows",
    "Means",
    "Plan",
    "Problem",
    "ProblemKind",
    "Request",
    "Restores",
    "Step",
    "plan",
]
