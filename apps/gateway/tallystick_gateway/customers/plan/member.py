"""The plan for one member, with a function for each state of its key (`key_states.py`).

Each function returns the row to store. It changes only the member's keys and budget: whether the
member is active is the caller's to change.

A row's `spend_key` is its newest key, and `seeds` has the secrets of that key and of earlier ones.
The budget's limits are on `first_key`, also after rotations have revoked that key.
"""

from dataclasses import replace
from typing import cast

from tallystick import Cursor, Signer, SigningKey
from tallystick_gateway.customers import budgets, key_records
from tallystick_gateway.customers.plan import key_chains, periods
from tallystick_gateway.customers.plan.builder import PlanBuilder
from tallystick_gateway.customers.plan.key_states import KeyState, Standing, classify
from tallystick_gateway.customers.plan.outputs import ProblemKind
from tallystick_gateway.customers.plan.periods import Powers, Settlement
from tallystick_gateway.store.members import MAIN, Member
from tallystick_gateway.store.wanted import LATEST, PENDING


def plan_member(builder: PlanBuilder, stored: Member) -> Member:
    """Adds a member's records and problems to the plan, and returns its new row."""
    is_joining = stored.id in builder.request.joining
    if not stored.seed and not is_joining:
        return _plan_mandates(builder, stored)
    member, standing = _catch_up(builder, stored)
    if is_joining:
        standing = Standing.JOINING
    live = key_chains.live_key(member, builder.ledger)
    state = classify(builder, member, standing, live)
    if live is None:
        return _WithoutActiveKey(builder, member, standing).plan(member, state)
    return _WithActiveKey(builder, member, standing, live).plan(member, state)


def _plan_mandates(builder: PlanBuilder, member: Member) -> Member:
    """Checks a member that pays under mandates, which only the team's owner can sign."""
    member, wanted = replace(member, is_retiring=False), member.wanted
    if member.id in builder.ledger.without_mandate:
        if member.is_active and not builder.restores.has_kept(wanted.cursor):
            builder.report(ProblemKind.PAYER_LOST, member.id)
    elif member.has_mandates and not builder.restores.is_confirmed(wanted):
        wanted = replace(wanted, cursor=PENDING)
    return member.with_wanted(wanted)


def _catch_up(builder: PlanBuilder, stored: Member) -> tuple[Member, Standing]:
    """Gives a managed member's row the rotations and the removal that only the ledger has."""
    ledger, owner = builder.ledger, builder.means.owner
    standing = Standing.ACTIVE if stored.is_active else Standing.INACTIVE
    if owner is None or not builder.team.is_managed:
        return stored, standing
    member, was_removed = key_chains.follow(stored, ledger, owner)
    if member.seed != stored.seed:
        member = replace(member, is_retiring=False)
    if standing is Standing.INACTIVE:
        return member, standing
    if not was_removed:
        # A restored database may have forgotten why a key is revoked. Assume a removal.
        if builder.restores.is_current(stored.wanted) or not ledger.is_revoked(member.spend_key):
            return member, standing
        builder.report(ProblemKind.REVOKED, member.id)
    builder.result.ended.append(member.id)
    return replace(member, is_retiring=False), Standing.INACTIVE


class _MemberPlan:
    """What all states share: deriving the next key, registering a key, and setting the budget."""

    def __init__(self, builder: PlanBuilder, member: Member, standing: Standing) -> None:
        self.builder = builder
        self.ledger = builder.ledger
        self.restores = builder.restores
        self.means = builder.means
        self.is_managed = builder.team.is_managed
        self.standing = standing
        self.has_request = member.id in builder.request.budgets
        self.requested = builder.request.budgets.get(member.id, {})

    def with_successor(self, member: Member, owner: Signer) -> Member:
        """Derives a managed member's next key. A joining member's old key is from a removal."""
        is_removal = self.standing is not Standing.ACTIVE
        return member.with_next_key(key_chains.successor(owner, member.seed, is_removal=is_removal))

    def with_budget(
        self,
        member: Member,
        spender: Signer | None = None,
        *,
        is_moved: bool = False,
        is_revived: bool = False,
    ) -> Member:
        """Plans a budget whose key is on the ledger. `spender` can lower it."""
        builder, wanted, key = self.builder, member.wanted, member.first_key
        can_set = builder.owner is not None
        awaits_return = self.standing is Standing.INACTIVE and not can_set
        if awaits_return and not wanted.needs_cursor:
            return member  # the member's return sends any lost change
        powers = Powers(
            can_set, can_lower=spender is not None, is_revived=is_revived, can_wait=awaits_return
        )
        settled = builder.settle(wanted, key, powers, is_moved=is_moved)
        wanted = builder.add_budget(member.id, wanted, key, settled, self.requested, spender)
        return member.with_wanted(wanted)

    def register(self, member: Member, owner: Signer, anchor: str) -> Member:
        """Registers a key: under the anchor, where its limits still apply, or with new limits."""
        builder = self.builder
        if not self._can_register_stored_key(member):
            member = member.with_next_key(self.means.new_key(f"next {member.id}"))
        settled = self._budget_to_register(member)
        key = SigningKey(member.seed)
        builder.owner_records.append(budgets.add_key(self.ledger.ledger_id, owner, key))
        if anchor:
            builder.delegate(member.spend_key, anchor)
            builder.result.is_final = False
        else:
            whole = periods.for_new_key(settled.periods, self.restores)
            settled = replace(whole, uncertain=settled.uncertain)
            member = replace(member, first_key=member.spend_key)
            if builder.active_team_key:
                builder.delegate(member.spend_key, builder.active_team_key)
        wanted = replace(member.wanted, cursor=PENDING, is_retired=False)
        wanted = builder.add_budget(member.id, wanted, member.first_key, settled, self.requested)
        return replace(member, anchor_key=anchor).with_wanted(wanted)

    def _can_register_stored_key(self, member: Member) -> bool:
        """The stored key is preferred, so that an older copy of the row works too."""
        if not member.seed or member.spend_key in self.ledger.keys:
            return False
        return self.means.reuses_keys

    def _budget_to_register(self, member: Member) -> Settlement:
        wanted = member.wanted
        if member.first_key in self.ledger.limits:  # a full team ends the limits of a revoked key
            return self.builder.settle(wanted, member.first_key, Powers(can_set=True))
        if member.first_key not in self.ledger.keys and self.restores.is_outdated(wanted):
            return Settlement({**wanted.periods}, uncertain={**periods.limits_of(wanted)})
        return Settlement({**wanted.periods})


class _WithActiveKey(_MemberPlan):
    """Plans for a member whose key `live` is active. Its row may already have later keys."""

    def __init__(
        self, builder: PlanBuilder, member: Member, standing: Standing, live: SigningKey
    ) -> None:
        super().__init__(builder, member, standing)
        self.live = live
        self.chain = self.ledger.chains.get(member.id, ())
        self.is_refused = member.id in self.means.refused

    def plan(self, stored: Member, state: KeyState) -> Member:
        member = replace(stored, is_retiring=False)
        if state is KeyState.UNANCHORED:
            return self._plan_unanchored(member)
        if state is KeyState.BLOCKED:
            return self._plan_blocked(member)
        if state is KeyState.SUPERSEDED:
            return self._plan_superseded(member)
        plan_key = {
            KeyState.LIVE: self._plan_live,
            KeyState.RETIRING: self._plan_retiring,
            KeyState.ENDING: self._plan_ending,
        }[state]
        member = plan_key(key_chains.on_chain(member, self.chain, self.ledger))
        member = self._plan_budget(member, is_moved=member.first_key != stored.first_key)
        if self._must_move_under_team_key(member):
            self.builder.delegate(member.first_key, self.builder.active_team_key)
        return member

    def _plan_unanchored(self, member: Member) -> Member:
        """Replaces a key that cannot pay. What the member has spent no longer counts."""
        owner = cast("Signer", self.builder.owner)  # this state requires one
        self._revoke_live_key(owner)
        self.builder.report(ProblemKind.RESTARTED, member.id)
        return self.register(member.with_next_key(self.means.new_key(member.id)), owner, anchor="")

    def _plan_blocked(self, member: Member) -> Member:
        """Refuses the request. This key cannot pay, and a new one would escape its parents."""
        self.builder.report(ProblemKind.BLOCKED, member.id)
        return key_chains.without_rotations(member, self.live)

    def _plan_superseded(self, member: Member) -> Member:
        """Ends the old key, whose rotation would be refused, or would revive too wide a budget.

        The anchor keeps what the member has spent, and the row's newest key counts as lost.
        """
        if owner := self.builder.owner:
            self._revoke_live_key(owner)
        elif not self.is_refused:
            step = key_chains.retirement(member, self.live, None, self.ledger)
            self.builder.result.steps.append(step)
        return _WithoutActiveKey(self.builder, member, self.standing).plan(member, KeyState.LOST)

    def _plan_live(self, member: Member) -> Member:
        """Sends the rotations that the row has and the ledger lacks."""
        if self.is_refused:
            return key_chains.without_rotations(member, self.live)
        self.builder.result.steps += key_chains.rotations(member, self.live, self.ledger)
        return member

    def _plan_retiring(self, member: Member) -> Member:
        """Rotates the key, so that its old secret is worthless and its spending still counts."""
        member = member.with_wanted(replace(member.wanted, is_retired=False))
        if self.is_refused:
            if self.is_managed:
                self.builder.report(ProblemKind.NOT_RETIRED, member.id)
            return self._plan_live(member)
        if self.is_managed and self.means.owner:
            return self._plan_live(self.with_successor(member, self.means.owner))
        if self.standing is Standing.JOINING:
            return self._plan_live(member.with_next_key(self.means.new_key(member.id)))
        return self._plan_live(member)

    def _plan_ending(self, member: Member) -> Member:
        """Lets the key end itself, so that the gateway can no longer spend for this member."""
        member = member.with_wanted(replace(member.wanted, is_retired=True))
        if self.is_refused:
            return key_chains.without_rotations(member, self.live)
        anchor = None
        if key_chains.needs_anchor(member, self.builder.team.team_key, self.ledger, self.means):
            anchor = self.means.new_key(f"anchor {member.id}")
            member = replace(member, anchor_key=anchor.public_key.hex())
        step = key_chains.retirement(member, self.live, anchor, self.ledger)
        self.builder.result.steps.append(step)
        return member

    def _plan_budget(self, member: Member, *, is_moved: bool) -> Member:
        """Plans the budget. `is_moved` if the ledger counts on another key than the row said."""
        is_rotated = member.seed != self.live.seed
        member = self.with_budget(
            member,
            self._spender(member),
            is_moved=is_moved and self.is_managed,
            is_revived=is_moved or is_rotated,
        )
        wanted = member.wanted
        if is_rotated or not self.restores.is_confirmed(wanted):
            wanted = replace(wanted, cursor=PENDING)
        return member.with_wanted(wanted)

    def _revoke_live_key(self, owner: Signer) -> None:
        revocation = key_records.revoke_key(self.live.public_key, owner.principal)
        self.builder.owner_records.append(revocation)

    def _spender(self, member: Member) -> Signer | None:
        """Returns the member's key if it may lower the budget, which it cannot on an anchor."""
        if self.standing is Standing.INACTIVE or self.is_refused or member.anchor_key:
            return None
        return member.signer(self.live)

    def _must_move_under_team_key(self, member: Member) -> bool:
        team_key = self.builder.active_team_key
        if self.builder.owner is None or not team_key:
            return False
        if not self.chain or team_key in self.chain:
            return False
        if not key_chains.is_spend_key(member.first_key, self.ledger):
            return False
        has_other_parent = self.chain[-1] != member.first_key
        if has_other_parent:  # a move would lift that parent's limits
            return self.is_managed and bool(member.identity)
        if self.is_managed:
            return True
        # An unmanaged team may have chosen no parent, so only a request moves its member.
        return bool(self.builder.request.limit) or self.standing is Standing.JOINING


class _WithoutActiveKey(_MemberPlan):
    """Plans for a member that cannot pay."""

    def plan(self, stored: Member, state: KeyState) -> Member:
        plan_state = {
            KeyState.NEEDED: self._plan_needed,
            KeyState.UNUSED: self._plan_unused,
            KeyState.REVOKED: self._plan_revoked,
            KeyState.EVICTED: self._plan_revoked,  # the ledger evicts only keys that have ended
            KeyState.LOST: self._plan_lost,
        }[state]
        return plan_state(self._skip_retiring_key(stored))

    def _skip_retiring_key(self, member: Member) -> Member:
        """Moves on to the next key, so that a lost key that was to be retired stays worthless."""
        if not member.is_retiring:
            return member
        member = replace(member, is_retiring=False)
        if member.spend_key in self.ledger.keys:
            return member
        if self.means.owner is None or not self.is_managed:
            return member
        return self.with_successor(member, self.means.owner)

    def _plan_needed(self, member: Member) -> Member:
        """Registers a joining member's key, unless nobody knows its present budget."""
        ledger_has_budget = member.first_key in self.ledger.keys
        may_register = self._knows_budget(member) or ledger_has_budget or member.identity == MAIN
        if self.builder.owner and may_register:
            return self._register_again(member, self.builder.owner)
        self._report(ProblemKind.STOPPED, member)
        if self.has_request:
            self.builder.report(ProblemKind.NO_KEY, member.id)
        return _unregistered(member)

    def _plan_unused(self, member: Member) -> Member:
        """Keeps an inactive member's budget ready for its return."""
        if self.ledger.keys or self.has_request:
            return self._plan_only_budget(member)
        # No key of the gateway can read the team's limits, let alone sign a pending change.
        if member.removed_at and (unsent := periods.unsent(member.wanted)):
            self.builder.report(ProblemKind.UNSIGNED, member.id, unsent)
            member = member.with_wanted(periods.reductions_postponed(member.wanted, self.restores))
        return _unregistered(member)

    def _plan_revoked(self, member: Member) -> Member:
        """Respects the end of a key. A restored database may have lost the key that replaced it."""
        if self.restores.is_outdated(member.wanted):
            self._report(ProblemKind.PAYER_LOST, member)
        return self._plan_only_budget(member)

    def _plan_lost(self, member: Member) -> Member:
        """Registers the row's key, unless that could widen access (rule 3).

        `_skip_retiring_key` has already replaced a managed member's key that was to be retired.
        """
        may_register = self._knows_budget(member) and not self._is_stopped_by_owner(member)
        if self.builder.owner and self.means.reuses_keys and may_register:
            return self._register_again(member, self.builder.owner)
        self._report(ProblemKind.STOPPED if self.is_managed else ProblemKind.PAYER_LOST, member)
        if self.has_request:
            return self._plan_only_budget(member)
        return _unregistered(member.with_wanted(periods.postponed(member.wanted)))

    def _knows_budget(self, member: Member) -> bool:
        return self.has_request or self.restores.is_current(member.wanted)

    def _is_stopped_by_owner(self, member: Member) -> bool:
        """Whether an unmanaged member's anchor has ended. A new key would reset its spending."""
        if self.is_managed or key_chains.anchor_of(member, self.ledger):
            return False
        if key_chains.is_anchored(member, self.ledger):
            return True
        return self.ledger.is_revoked(member.anchor_key)  # without an active key, there is no chain

    def _register_again(self, member: Member, owner: Signer) -> Member:
        anchor = key_chains.anchor_of(member, self.ledger)
        if self.is_managed and not anchor and key_chains.has_spent(member, self.ledger):
            self.builder.report(ProblemKind.RESTARTED, member.id)
        return self.register(member, owner, anchor)

    def _plan_only_budget(self, member: Member) -> Member:
        if member.first_key in self.ledger.keys:
            return _unregistered(self.with_budget(member))
        if self.has_request:
            self.builder.report(ProblemKind.NO_KEY, member.id)
        return _unregistered(member)

    def _report(self, kind: ProblemKind, member: Member) -> None:
        self.builder.report(kind, member.id, periods.limits_of(member.wanted))


def _unregistered(member: Member) -> Member:
    """Keeps the confirmation of this plan from counting as the registration of a member's key."""
    wanted = member.wanted
    if wanted.cursor == PENDING:
        wanted = replace(wanted, cursor=Cursor.at(LATEST))  # any later restore discards it
    return member.with_wanted(wanted)
