"""Collects the records and problems of one plan, and puts its steps in order."""

from dataclasses import replace

from tallystick import PublicKey, Record, Signer
from tallystick_gateway.customers import budgets, key_records
from tallystick_gateway.customers.plan import periods
from tallystick_gateway.customers.plan.inputs import LedgerRows, Means, Request, Restores
from tallystick_gateway.customers.plan.outputs import TEAM, Plan, Problem, ProblemKind, Step
from tallystick_gateway.customers.plan.periods import Powers, Settlement
from tallystick_gateway.store.customers import Customer
from tallystick_gateway.store.wanted import Wanted


class PlanBuilder:
    """A plan's inputs, and its result so far.

    Attributes:
        owner: The OWNER key, if it may sign. Once the ledger has refused its records, this is None,
            and `means.owner` only serves to derive keys.
        active_team_key: The team key, if it is active after the OWNER key's envelope.
        owner_records: The records of that envelope.
    """

    def __init__(
        self, team: Customer, ledger: LedgerRows, restores: Restores, means: Means, request: Request
    ) -> None:
        self.team = team
        self.ledger = ledger
        self.restores = restores
        self.means = means
        self.request = request
        self.result = Plan(team)
        self.owner = None if TEAM in means.refused else means.owner
        self.active_team_key = ""
        self.owner_records: list[Record] = []
        # Limits without an amount only count what is spent. A full team does without them.
        self._counters: list[Record] = []

    def finish(self) -> Plan:
        """Adds the OWNER key's envelope to the steps, and returns the plan."""
        records = self.owner_records + self._counters
        if self.owner is None or not records:
            return self.result
        step = Step(TEAM, self.owner, records, self.owner_records if self._counters else None)
        if self._owner_signs_first():
            self.result.steps.insert(0, step)
        else:
            self.result.steps.append(step)
        return self.result

    def _owner_signs_first(self) -> bool:
        """A repair sets the budgets before its rotations let members pay again.

        But random new keys come last: the refusal of a later step would put the old rows back, and
        lose those keys.
        """
        if self.request != Request():
            return False
        if not self.means.reuses_keys:
            return False
        return all(each.kind is not ProblemKind.RESTARTED for each in self.result.problems)

    def report(self, kind: ProblemKind, subject: str, budget: budgets.Budget | None = None) -> None:
        self.result.problems.append(Problem(kind, subject, budget or {}))

    def delegate(self, key: str, parent: str) -> None:
        """Makes a key's spending count against the limits of `parent` too."""
        record = key_records.delegate(PublicKey(bytes.fromhex(key)), bytes.fromhex(parent))
        self.owner_records.append(record)

    def settle(
        self, wanted: Wanted, key: str, powers: Powers, *, is_moved: bool = False
    ) -> Settlement:
        """Compares a stored budget with the ledger's limits on a key."""
        rows = self.ledger.limits.get(key, {})
        return periods.settle(wanted.periods, rows, self.restores, powers, is_moved=is_moved)

    def add_budget(
        self,
        subject: str,
        wanted: Wanted,
        key: str,
        settled: Settlement,
        requested: budgets.Budget,
        spender: Signer | None = None,
    ) -> Wanted:
        """Adds the records and the problems of a budget, and returns the budget to store.

        `spender` is the member's own key, which signs if the OWNER key cannot.
        """
        rows = self.ledger.limits.get(key, {})
        self._note_repeated(subject, settled, requested, rows)
        zone = self._zone(self.request.zone).hex() if self.request.zone else ""
        periods.request(settled, requested, rows, zone, self.restores)
        self._send_limits(subject, key, settled, spender)
        if settled.unsigned:
            self.report(ProblemKind.UNSIGNED, subject, settled.unsigned)
        if settled.uncertain:
            self.report(ProblemKind.UNCERTAIN, subject, settled.uncertain)
        return replace(wanted, periods=settled.periods, restored_at=self.restores.restored_at)

    def _note_repeated(
        self, subject: str, settled: Settlement, requested: budgets.Budget, rows: budgets.Limits
    ) -> None:
        repeated = {x: settled.periods[x][-1].amount for x in settled.sent if x not in requested}
        if not repeated:
            return
        if rows or any(amount is not None for amount in repeated.values()):
            self.result.repeated[subject] = repeated

    def _send_limits(
        self, subject: str, key: str, settled: Settlement, spender: Signer | None
    ) -> None:
        records = []
        for period in settled.sent:
            change = settled.periods[period][-1]
            zone = bytes.fromhex(change.zone) if change.zone else self._zone(self.team.zone)
            record = budgets.limit_record(key, period, self.ledger.unit, change.amount, zone)
            if change.amount is None and period not in self.ledger.limits.get(key, {}):
                self._counters.append(record)
            else:
                records.append(record)
        if self.owner:
            self.owner_records += records
        elif spender and records:
            # First, so that the limit holds before a rotation lets the member pay again.
            self.result.steps.insert(0, Step(subject, spender, records))

    def _zone(self, name: str) -> bytes:
        return key_records.zone_of(self.ledger.ledger_id, name)
