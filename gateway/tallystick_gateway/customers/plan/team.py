"""The plan for a team and some of its members. The rules are in `__init__.py`."""

from collections.abc import Sequence
from dataclasses import replace

from tallystick import Cursor, PublicKey, Record, Scope, Signer, SigningKey
from tallystick_gateway.customers import budgets, key_records
from tallystick_gateway.customers.plan import key_chains, periods
from tallystick_gateway.customers.plan.inputs import LedgerRows, Means, Request, Restores
from tallystick_gateway.customers.plan.outputs import TEAM, Plan, Problem, ProblemKind, Step
from tallystick_gateway.customers.plan.periods import Powers, Settlement
from tallystick_gateway.store.customers import Customer
from tallystick_gateway.store.members import MAIN, Member
from tallystick_gateway.store.wanted import LATEST, PENDING, Wanted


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
    planner = _Planner(team, ledger, restores, means, request)
    planner.plan_team(members)
    planner.result.members = [planner.plan_member(each) for each in members]
    return planner.finish()


class _Planner:
    def __init__(
        self, team: Customer, ledger: LedgerRows, restores: Restores, means: Means, request: Request
    ) -> None:
        self.result = Plan(team)
        self._team = team
        self._ledger = ledger
        self._restores = restores
        self._means = means
        self._request = request
        self._owner = None if TEAM in means.refused else means.owner
        self._parent = ""  # the team's key, if it is active after the OWNER key's envelope
        self._records: list[Record] = []
        self._counters: list[Record] = []  # lifted limits, which only count what is spent

    def finish(self) -> Plan:
        if self._owner and (self._records or self._counters):
            if_full = self._records if self._counters else None
            # A repair sets the budgets before its rotations let members pay again. But random new
            # keys come last, because the refusal of a later step would put the old rows back.
            kinds = {each.kind for each in self.result.problems}
            has_new_keys = ProblemKind.RESTARTED in kinds or not self._means.reuses_keys
            is_first = self._request == Request() and not has_new_keys
            position = 0 if is_first else len(self.result.steps)
            self.result.steps.insert(
                position, Step(TEAM, self._owner, self._records + self._counters, if_full)
            )
        return self.result

    def plan_team(self, members: Sequence[Member]) -> None:
        team, ledger, request = self._team, self._ledger, self._request
        wanted, key = self._with_account(team.wanted), self._known_team_key(members)
        is_needed = team.is_managed or request.limit or request.needs_team_key
        if self._owner and is_needed and not ledger.is_active(key):
            # Nobody may know a managed team's key, because it outlives a stolen custody seed.
            new = self._means.team_key or self._means.new_key(TEAM)
            key = new.public_key.hex()
            if not ledger.is_active(key):
                self._records.append(budgets.add_key(ledger.ledger_id, self._owner, new))
                self._parent = key
        if self._parent:
            lifted = {x: None for x in budgets.WINDOWS if x not in wanted.periods}
            settled = periods.for_new_key(wanted.periods, self._restores)
            if team.team_key and self._is_outdated(wanted):
                stored = {**budgets.LIFTED, **wanted.amounts}
                settled.uncertain = {x: y for x, y in stored.items() if x not in request.limit}
            wanted = self._with_budget(TEAM, wanted, key, settled, {**lifted, **request.limit})
        elif ledger.is_active(key):
            self._parent = key
            settled = self._settle(wanted, key, Powers(bool(self._owner)))
            wanted = self._with_budget(TEAM, wanted, key, settled, request.limit)
        elif ledger.keys and key not in ledger.keys and (limit := _limits_of(wanted)):
            self._report(ProblemKind.TEAM_KEY_LOST, TEAM, limit)
        elif unsent := _unsent(wanted):
            self._report(ProblemKind.UNSIGNED, TEAM, unsent)
        self.result.team = replace(team, team_key=key).with_wanted(wanted)

    def _with_account(self, wanted: Wanted) -> Wanted:
        """Notes the position since which the ledger has the team's principal."""
        keys, restores = self._ledger.keys, self._restores
        if keys and wanted.owner_key not in {"", *keys} and not self._team.is_managed:
            self._report(ProblemKind.TAKEOVER_LOST, TEAM)
        if keys and not self._is_confirmed(wanted):
            first = min(row.registered_at for row in keys.values())
            return replace(wanted, cursor=Cursor.at(first + 1, restores.epoch))
        return wanted

    def _known_team_key(self, members: Sequence[Member]) -> str:
        """A row from before a lost account was opened again lacks the new team key. That key is the
        principal's first SPEND key.
        """
        team, ledger = self._team, self._ledger
        if team.team_key in ledger.keys or not team.is_managed:
            return team.team_key
        rows = [row for row in ledger.keys.values() if row.scope is Scope.SPEND]
        first = min(rows, key=lambda row: row.registered_at).key.hex() if rows else ""
        is_members = any(each.first_key == first for each in members)
        return first if ledger.is_active(first) and not is_members else team.team_key

    def plan_member(self, stored: Member) -> Member:
        """Changes only the member's keys and budget. Its state is the caller's to change."""
        is_joining = stored.id in self._request.joining
        if not (stored.seed or is_joining):
            return self._plan_mandates(stored)
        member = self._follow(stored)
        if is_joining:
            member = replace(member, joined_at=1, removed_at=0)
        if live := key_chains.live_key(member, self._ledger):
            member = self._plan_live(member, live)
        else:
            member = self._plan_missing(self._without_retiring(member))
        return replace(member, joined_at=stored.joined_at, removed_at=stored.removed_at)

    def _without_retiring(self, member: Member) -> Member:
        """A retired key that the ledger has lost must not be registered again."""
        owner, is_lost = self._means.owner, member.spend_key not in self._ledger.keys
        if member.is_retiring and is_lost and owner and self._team.is_managed:
            member = self._successor(member, owner)
        return replace(member, is_retiring=False)

    def _plan_mandates(self, member: Member) -> Member:
        wanted = member.wanted
        if member.id not in self._ledger.without_mandate:
            is_seen = member.has_mandates and not self._is_confirmed(wanted)
            wanted = replace(wanted, cursor=PENDING) if is_seen else wanted
        elif member.is_active and not self._restores.has_kept(wanted.cursor):
            self._report(ProblemKind.PAYER_LOST, member.id)
        return replace(member, is_retiring=False).with_wanted(wanted)

    def _follow(self, member: Member) -> Member:
        """Lets a managed member's row catch up with a removal that only the ledger has."""
        ledger, owner = self._ledger, self._means.owner
        if not (owner and self._team.is_managed):
            return member
        followed, was_removed = key_chains.follow(member, ledger, owner)
        if followed.seed != member.seed:
            followed = replace(followed, is_retiring=False)
        key = followed.spend_key
        is_outdated = member.wanted.restored_at != self._restores.restored_at
        is_revoked = is_outdated and key in ledger.keys and not ledger.is_active(key)
        if not (member.is_active and (was_removed or is_revoked)):
            return followed
        self.result.ended.append(member.id)
        if not was_removed:
            self._report(ProblemKind.REVOKED, member.id)
        return replace(followed, is_retiring=False, removed_at=1)

    def _successor(self, member: Member, owner: Signer) -> Member:
        is_removal = not member.is_active or member.id in self._request.joining
        key = key_chains.successor(owner, member.seed, is_removal=is_removal)
        return member.with_next_key(key)

    def _plan_live(self, member: Member, live: SigningKey) -> Member:
        """Plans for a member that has an active key on the ledger."""
        ledger, is_managed = self._ledger, self._team.is_managed
        chain = ledger.chains.get(member.id, ())
        if self._owner and is_managed and member.is_active and not self._can_pay(member, chain):
            revocation = key_records.revoke_key(live.public_key, self._owner.principal)
            self._records.append(revocation)
            self._report(ProblemKind.RESTARTED, member.id)
            fresh = member.with_next_key(self._means.new_key(member.id))
            return self._register(replace(fresh, is_retiring=False), self._owner, anchor="")
        stored_key = member.first_key
        member = self._with_next_key(key_chains.on_chain(member, chain, ledger), live)
        can_sign = member.is_active and member.id not in self._means.refused
        spender = member.signer(live) if can_sign and not member.anchor_key else None
        is_moved = member.first_key != stored_key
        wanted = self._plan_budget(
            member,
            spender,
            is_moved=is_moved and is_managed,
            is_revived=is_moved or live.seed != member.seed,
        )
        self._cover(member, chain)
        if live.seed != member.seed or not self._is_confirmed(wanted):
            wanted = replace(wanted, cursor=PENDING)
        return member.with_wanted(wanted)

    def _plan_budget(
        self,
        member: Member,
        spender: Signer | None = None,
        *,
        is_moved: bool = False,
        is_revived: bool = False,
    ) -> Wanted:
        """Plans a budget whose key is on the ledger. `spender` can lower it."""
        wanted, key = member.wanted, member.first_key
        if not (self._owner or member.is_active or wanted.needs_cursor):
            return wanted  # the member's return sends any lost change
        powers = Powers(bool(self._owner), bool(spender), is_revived)
        settled = self._settle(wanted, key, powers, is_moved=is_moved)
        asked = self._request.budgets.get(member.id, {})
        return self._with_budget(member.id, wanted, key, settled, asked, spender)

    def _can_pay(self, member: Member, chain: tuple[str, ...]) -> bool:
        """Nothing can be spent under a revoked anchor."""
        is_anchored = member.first_key in chain[1:]
        return not is_anchored or bool(key_chains.anchor_of(member, self._ledger))

    def _with_next_key(self, member: Member, live: SigningKey) -> Member:
        """Plans the rotations and the retirement that a member's key is due for."""
        ledger, means, team = self._ledger, self._means, self._team
        is_due = member.is_retiring or member.wanted.is_retired
        is_retired = is_due and not (team.is_managed or member.is_active)
        member = replace(member, is_retiring=False)
        member = member.with_wanted(replace(member.wanted, is_retired=is_retired))
        if member.id in means.refused:
            if is_due and team.is_managed:
                self._report(ProblemKind.NOT_RETIRED, member.id)
            return key_chains.without_rotations(member, live)
        if is_retired:
            anchor = None
            if key_chains.needs_anchor(member, team.team_key, ledger, means):
                anchor = means.new_key(f"anchor {member.id}")
                member = replace(member, anchor_key=anchor.public_key.hex())
            self.result.steps.append(key_chains.retirement(member, live, anchor, ledger))
            return member
        if is_due and team.is_managed and means.owner:
            member = self._successor(member, means.owner)
        elif is_due and member.id in self._request.joining:
            member = member.with_next_key(means.new_key(member.id))
        self.result.steps += key_chains.rotations(member, live, ledger)
        return member

    def _cover(self, member: Member, chain: tuple[str, ...]) -> None:
        """Brings a member under the team's limit. An unmanaged team may have chosen another parent,
        whose limits would be lifted, or may have chosen none.
        """
        request, is_managed = self._request, self._team.is_managed
        if not (self._owner and self._parent and chain) or self._parent in chain:
            return
        is_asked = is_managed or request.limit or member.id in request.joining
        may_move = chain[-1] == member.first_key or (is_managed and member.identity)
        if is_asked and may_move and key_chains.is_spend_key(member.first_key, self._ledger):
            self._records.append(_delegation(member.first_key, self._parent))

    def _plan_missing(self, member: Member) -> Member:
        """Plans for a member whose key is revoked, or is not on the ledger."""
        ledger, wanted, restores = self._ledger, member.wanted, self._restores
        is_unknown = member.is_active and member.spend_key not in ledger.keys
        is_lost = is_unknown and not restores.has_kept(wanted.cursor)  # or else it was evicted
        is_asked = member.id in self._request.budgets
        is_joining = member.id in self._request.joining
        is_known = member.first_key in ledger.keys or wanted.restored_at == restores.restored_at
        if is_joining:
            may_register = is_asked or is_known or member.identity == MAIN
        else:
            is_latest = is_asked or wanted.restored_at == restores.restored_at
            may_register = is_lost and is_latest and self._means.reuses_keys
        if self._owner and may_register:
            anchor = key_chains.anchor_of(member, ledger)
            if self._team.is_managed and not anchor and key_chains.has_spent(member, ledger):
                self._report(ProblemKind.RESTARTED, member.id)
            return self._register(member, self._owner, anchor)
        if is_joining or (is_lost and self._team.is_managed):
            self._report(ProblemKind.STOPPED, member.id, _limits_of(wanted))
        elif is_lost or (member.is_active and self._is_outdated(wanted)):
            self._report(ProblemKind.PAYER_LOST, member.id, _limits_of(wanted))
        if member.first_key in ledger.keys and not (is_joining or (is_lost and not is_asked)):
            wanted = self._plan_budget(member)
        elif is_asked:
            self._report(ProblemKind.NO_KEY, member.id)
        elif member.removed_at and not ledger.keys and (unsent := _unsent(wanted)):
            self._report(ProblemKind.UNSIGNED, member.id, unsent)
        return member.with_wanted(replace(wanted, cursor=wanted.cursor or Cursor.at(LATEST)))

    def _register(self, member: Member, owner: Signer, anchor: str) -> Member:
        """Adds a member's key: under the active key that has its budget, or else with that budget.

        It is the stored key if possible, so that an older copy of the row works too.
        """
        ledger, means = self._ledger, self._means
        if not (member.seed and means.reuses_keys) or member.spend_key in ledger.keys:
            member = member.with_next_key(means.new_key(f"next {member.id}"))
        wanted = replace(member.wanted, cursor=PENDING, is_retired=False)
        settled = Settlement({**wanted.periods})
        if member.first_key in ledger.limits:  # a full team ends the limits of a revoked key
            settled = self._settle(wanted, member.first_key, Powers(can_set=True))
        elif member.first_key not in ledger.keys and self._is_outdated(wanted):
            settled.uncertain = {**_limits_of(wanted)}
        self._records.append(budgets.add_key(ledger.ledger_id, owner, SigningKey(member.seed)))
        if anchor:
            self.result.is_final = False
        else:
            new = periods.for_new_key(settled.periods, self._restores)
            settled = replace(new, uncertain=settled.uncertain)
            member = replace(member, first_key=member.spend_key)
        if parent := anchor or self._parent:
            self._records.append(_delegation(member.spend_key, parent))
        asked = self._request.budgets.get(member.id, {})
        wanted = self._with_budget(member.id, wanted, member.first_key, settled, asked)
        return replace(member, anchor_key=anchor).with_wanted(wanted)

    def _settle(
        self, wanted: Wanted, key: str, powers: Powers, *, is_moved: bool = False
    ) -> Settlement:
        rows = self._ledger.limits.get(key, {})
        return periods.settle(wanted.periods, rows, self._restores, powers, is_moved=is_moved)

    def _with_budget(
        self,
        subject: str,
        wanted: Wanted,
        key: str,
        settled: Settlement,
        asked: budgets.Budget,
        spender: Signer | None = None,
    ) -> Wanted:
        """Adds the records and the problems of a budget, and returns the budget to store."""
        rows, zone = self._ledger.limits.get(key, {}), self._request.zone
        repeated = {x: settled.periods[x][-1].amount for x in settled.sent if x not in asked}
        if repeated and (rows or any(amount is not None for amount in repeated.values())):
            self.result.repeated[subject] = repeated
        periods.request(settled, asked, rows, zone and self._zone(zone).hex(), self._restores)
        own: list[Record] = []
        for period in settled.sent:
            change = settled.periods[period][-1]
            where = bytes.fromhex(change.zone) if change.zone else self._zone()
            record = budgets.limit_record(key, period, self._ledger.unit, change.amount, where)
            is_counter = change.amount is None and period not in rows
            (self._counters if is_counter else self._records if self._owner else own).append(record)
        if own and spender:  # before a rotation lets the member pay again
            self.result.steps.insert(0, Step(subject, spender, own))
        if settled.unsigned:
            self._report(ProblemKind.UNSIGNED, subject, settled.unsigned)
        if settled.uncertain:
            self._report(ProblemKind.UNCERTAIN, subject, settled.uncertain)
        return replace(wanted, periods=settled.periods, restored_at=self._restores.restored_at)

    def _is_outdated(self, wanted: Wanted) -> bool:
        """Whether the database has been restored since a row last agreed with the ledger."""
        return self._restores.restored_at not in {0, wanted.restored_at}

    def _is_confirmed(self, wanted: Wanted) -> bool:
        cursor = wanted.cursor
        return self._restores.has_kept(cursor) and Cursor(cursor).next_sequence != LATEST

    def _zone(self, name: str = "") -> bytes:
        return key_records.zone_of(self._ledger.ledger_id, name or self._team.zone)

    def _report(
        self, kind: ProblemKind, subject: str, budget: budgets.Budget | None = None
    ) -> None:
        self.result.problems.append(Problem(kind, subject, budget or {}))


def _limits_of(wanted: Wanted) -> budgets.Budget:
    return {period: amount for period, amount in wanted.amounts.items() if amount is not None}


def _unsent(wanted: Wanted) -> budgets.Budget:
    return {period: x[-1].amount for period, x in wanted.periods.items() if x[-1].cursor == PENDING}


def _delegation(key: str, parent: str) -> Record:
    return key_records.delegate(PublicKey(bytes.fromhex(key)), bytes.fromhex(parent))
