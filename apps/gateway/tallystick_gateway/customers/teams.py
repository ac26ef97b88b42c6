"""The operations on a team's members and API keys. The commands, the admin API and the console only
translate their arguments for this module and for `managed.py`.

An operation checks its whole request before it changes anything, and changes only what the request
mentions. `by` is the customer's login that asks, or None for the seller: see `rules.py`.
"""

import json
from asyncio import to_thread
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from dataclasses import asdict, dataclass, replace
from functools import partial

from tallystick import (
    AccessDenied,
    AccountRow,
    AsyncClient,
    InvalidArgument,
    MandateId,
    Overloaded,
    PrincipalId,
    Receipt,
    Scope,
    Signer,
    SigningKey,
    TallystickError,
    UnitId,
)
from tallystick_gateway import limits
from tallystick_gateway.apis.json_codec import Json
from tallystick_gateway.billing.amounts import AmountFormat
from tallystick_gateway.billing.payer import UNLIMITED
from tallystick_gateway.customers import acting, budgets, enrolment, ledger_reads, removal, rules
from tallystick_gateway.customers.budgets import Budget, Limits
from tallystick_gateway.customers.discounts import read_discount
from tallystick_gateway.customers.enrolment import Applicant
from tallystick_gateway.customers.full_team import make_room
from tallystick_gateway.customers.lease import lease
from tallystick_gateway.customers.plan import Request
from tallystick_gateway.customers.reconcile import Outcome, Reconciler, open_reconciler
from tallystick_gateway.customers.rules import Actor, NewMember
from tallystick_gateway.hub.providers import scope_of
from tallystick_gateway.problems.errors import NameTaken, NotFound, Rejected
from tallystick_gateway.settings import Settings
from tallystick_gateway.store import (
    audit_log,
    customers,
    key_changes,
    key_lookups,
    key_rows,
    members,
    terms,
)
from tallystick_gateway.store.api_keys import ApiKey, ApiKeys, Ends
from tallystick_gateway.store.customers import Customer
from tallystick_gateway.store.key_rows import LoadedKey
from tallystick_gateway.store.key_scan import KnownMandates
from tallystick_gateway.store.members import MAIN, Member
from tallystick_gateway.store.terms import Restrictions, Terms
from tallystick_gateway.store.wanted import Wanted


@dataclass(frozen=True, slots=True)
class MemberState:
    """An active member with its own API key, or with its oldest copy if that key is revoked.

    It `is_stopped` if its SPEND key is lost or revoked, so that it cannot pay.
    """

    member: Member
    key: ApiKey
    budget: Limits
    is_stopped: bool


@dataclass(frozen=True, slots=True)
class TeamState:
    """A team's limit and budgets, without the lifted periods. `uncovered` has the names of the API
    keys that the limit does not apply to.
    """

    limit: Limits
    members: list[MemberState]
    uncovered: list[str]


class Teams:
    """`owner` is the OWNER key of an unmanaged customer, which adding a member or changing a budget
    needs. A `member` is given by its ID, the name of one of its API keys, or its identity. Each
    method can raise `Rejected`, `NotFound` and the SDK's errors.
    """

    def __init__(
        self, client: AsyncClient, keys: ApiKeys, settings: Settings, owner: Signer | None = None
    ) -> None:
        self.client = client
        self.keys = keys
        self.database = keys.database
        self.settings = settings
        self.amounts = AmountFormat(client, settings.unit)
        self._owner = owner
        self._unit: UnitId | None = None

    async def customer(self, name_or_account: str) -> Customer:
        return await to_thread(customers.get, self.database, name_or_account)

    async def member(self, team: Customer, member: str) -> Member:
        """Returns an active member."""
        return (await to_thread(self._keys_of, team, member))[0].member

    async def key_of(self, team: Customer, identity: str) -> ApiKey | None:
        """Returns a member's own API key. It is revoked if the member was removed."""
        identity = identity if identity == MAIN else rules.normalize(identity)
        member = await to_thread(members.named, self.database, team.account, identity)
        found = await to_thread(self.keys.select, tag=member.id) if member else []
        return found[-1] if found else None

    async def all_keys(self, team: Customer) -> list[ApiKey]:
        """Returns a team's API keys, including revoked keys, in order of creation."""
        return await to_thread(self.keys.select, account=team.account)

    async def state(self, team: Customer) -> TeamState:
        """Returns the limits of the delegation chains that really pay."""
        rows = await self._limits_in_force(team)
        active = await to_thread(self._active_keys, team)
        chains = await self._chains(team, active) if rows else {}
        paying = await ledger_reads.read_active_keys(self.client, _members_of(active))
        found: dict[str, MemberState] = {}
        for each in active:
            member, chain = each.member, chains.get(each.member.id)
            key = chain[0] if chain and member.first_key not in chain else member.first_key
            is_stopped = bool(member.seed) and member.spend_key not in paying
            state = MemberState(member, each.key, rows.get(key, {}), is_stopped)
            found.setdefault(member.id, state)
        limit = rows.get(team.team_key, {})
        uncovered = _outside_limit(team, active, chains) if limit else []
        return TeamState(limit, [*found.values()], [each.key.name for each in uncovered])

    async def limit(self, team: Customer) -> Limits:
        return (await self._limits_in_force(team)).get(team.team_key, {})

    async def outside_limit(self, team: Customer) -> list[LoadedKey]:
        """Returns the API keys that a limit of the team would not apply to, without child keys."""
        active = await to_thread(self._active_keys, team)
        return _outside_limit(team, active, await self._chains(team, active))

    async def add(
        self, team: Customer, new: Sequence[NewMember], by: Actor | None = None
    ) -> list[tuple[str, str]]:
        """Adds all of these members or none. Returns the name and the secret of each API key."""
        if len(new) > limits.MAX_TEAM_MEMBERS:
            raise rules.team_full_error()
        async with self.reconciler(team) as reconciler:
            team = reconciler.team
            applicants = await to_thread(enrolment.identify, self.database, team, new, by)
            owner, unit = await self.owner(team), await self.unit()
            applicants = [
                await enrolment.with_inherited_budget(self.client, team, owner, unit, each)
                for each in applicants
            ]
            for each in applicants:
                if each.request.budget:
                    _require_spend_key(each.member, each.request.name)
            scope = [each.member for each in applicants]
            await make_room(reconciler, scope)
            outcome = await reconciler.apply(scope, enrolment.request_for(team, applicants, {}))
            async with enrolment.undoing_budgets(reconciler, outcome, applicants):
                return await to_thread(self._issue, reconciler, outcome, applicants, by)

    async def add_authorized(
        self, team: Customer, new: NewMember, spender: Signer, team_key: str
    ) -> str:
        """Adds a member whose SPEND key and budget an unmanaged team has signed by itself. The
        `team_key` above that key becomes the team's, unless the team already has a limit.
        """
        if team.is_managed or spender.principal.hex() != team.principal:
            raise Rejected("This key does not belong to %(name)s.", name=team.name)
        is_adopted = team_key and team_key != team.team_key and not await self.limit(team)
        budget = await self._budget_of(team, spender.public_key.hex())
        # The SPEND key brings its own budget, so the member inherits none from a revoked key.
        new = replace(new, budget={**budgets.LIFTED, **budget})

        def store() -> tuple[Member, str]:
            with self.database.change() as change:
                (applicant,) = enrolment.identify(self.database, team, [new])
                _require_spend_key(applicant.member, new.name)
                member = applicant.member.with_spend_key(spender.key)
                members.save(change, [member.with_wanted(Wanted(is_pending=True))])
                if is_adopted:
                    customers.save(self.database, change, team, "", team_key=team_key)
                ((_, secret),) = enrolment.issue(self.database, team, [applicant])
            return member, secret

        async with lease(self.database, team.account):
            member, secret = await to_thread(store)
        with suppress(TallystickError):  # it only reads the budget, which a gateway can do later
            await self._finish(team, member.id)
        return secret

    async def add_mandated(
        self, name: str, mandates: set[MandateId], customer: PrincipalId, restrictions: Restrictions
    ) -> str:
        client = self.client
        with _invalid_mandates():
            return await enrolment.add_mandated(
                client, self.keys, name, mandates, customer, client.signer, restrictions
            )

    async def add_child(self, parent: ApiKey, label: str) -> str:
        """Returns the secret of a new child key. Raises what `ApiKeys.make_child` does."""
        return await to_thread(self.keys.make_child, parent, label)

    async def change(
        self,
        team: Customer,
        member: str,
        budget: Budget,
        wanted: Restrictions,
        by: Actor | None = None,
    ) -> None:
        """Changes a member's budget and restrictions."""
        found = (await to_thread(self._keys_of, team, member, by))[0]
        given = terms.given(wanted)
        if by:
            rules.with_leads_terms(found.customer, found.member, given)
        elif found.member.identity != MAIN:
            rules.require_models(given, found.customer, {})
        if budget:
            await self.set_budget(team, found.member.id, budget)
        if given:
            await to_thread(self._set_terms, team, found.member.id, given, by)

    async def change_key(
        self,
        name: str,
        restrictions: Restrictions,
        discount: str | None,
        budget: Budget,
        acts_for: str | None = None,
    ) -> ApiKey:
        """Changes the terms that `ApiKeys.set_terms` does, and the budget of a key's member.
        `discount` is in percent. See `set_acts_for` for `acts_for`.
        """
        key = await to_thread(self.keys.get, name)
        key_changes.require_own_terms(key)
        given = terms.given(restrictions)
        if discount is not None:
            given["discount"] = await to_thread(
                read_discount, self.database, self.settings, replace(key, **given), discount
            )
        if budget and (key.revoked_at or (key.identity and not key.member)):
            raise InvalidArgument(f"{name} is revoked or a copy, so it has no budget.")
        if acts_for is not None:
            await self.set_acts_for(key, acts_for, budget)
        elif budget:
            await self.set_budget(await self.customer(key.account), key.member_id, budget)
        return await to_thread(self.keys.set_terms, name, given)

    async def set_acts_for(
        self, key: ApiKey, source: str, budget: Budget, by: Actor | None = None
    ) -> None:
        """Lets a key act for its team's members, or ends that, and changes its budget with it.
        `source` is where its calls name a member: `user`, `header:NAME` or `none`.
        """
        source = acting.read_source(source)
        team = await self.customer(key.account)
        member = (await to_thread(self._keys_of, team, key.member_id, by))[0].member
        if budget:
            _require_spend_key(member, key.name)
        # Only a new budget needs the OWNER key. Either way, no other budget can be set meanwhile.
        lock = self.reconciler(team) if budget else lease(self.database, team.account)
        async with lock as reconciler:
            if source:
                old = await self._budget_of(team, member.first_key)
                acting.require_eligible(key, {**old, **budget})
            if reconciler:
                await self._write_budget(reconciler, member, key.name, budget)
            await to_thread(key_changes.set_acts_for, self.database, key, source)

    async def set_budget(
        self, team: Customer, member: str, budget: Budget, zone: str = ""
    ) -> Receipt | None:
        """Changes a member's budget, and with a `zone` the time zone of the given periods."""
        found = (await to_thread(self._keys_of, team, member))[0]
        _require_spend_key(found.member, found.key.name)
        async with self.reconciler(team) as reconciler:
            keys = await to_thread(self.keys.select, tag=found.member.id)
            if keys and keys[-1].acts_for:
                acting.require_no_budget(found.member.identity, budget)
            return await self._write_budget(reconciler, found.member, found.key.name, budget, zone)

    async def set_limit(self, team: Customer, budget: Budget) -> list[str]:
        """Changes the limit for all of a team's members together. Returns the names of the API keys
        that it cannot cover: those with mandates, or whose SPEND key has another parent.
        """
        async with self.reconciler(team) as reconciler:
            scope = _members_of(await to_thread(self._active_keys, team))
            await to_thread(self._record, "customer.limit_requested", team.name, team, budget)
            outcome = await reconciler.apply(scope, Request(limit=budget, needs_team_key=True))
            await to_thread(
                self._commit, reconciler, outcome, "customer.limited", team.name, budget
            )
        return (await self.state(reconciler.team)).uncovered

    async def set_default_budget(self, team: Customer, budget: Budget) -> None:
        """Changes the budget of the members that are added without one from now on."""

        def store() -> None:
            with self.database.change(is_quiet=True) as change:
                old = customers.get(self.database, team.account).default_budget
                merged = json.loads(old or "{}") | dict(budget)
                text = json.dumps({name: x for name, x in merged.items() if x is not None})
                customers.save(self.database, change, team, "changed", default_budget=text)

        await to_thread(store)

    def rotate_key(self, key: ApiKey, by: Actor | None = None, ends: Ends = Ends.CHILDREN) -> str:
        """Replaces an API key's secret, which ends its logins. It blocks."""
        with self.database.change(is_bulk=True):
            found = key_rows.select(self.database, id=key.id, revoked_at=0)
            if not (found and rules.may_rotate(by, found[0].key)):
                raise NotFound(f"API key {key.name} not found.")
            actor = enrolment.load_actor(self.database, by)
            if actor and actor.key.family != key.family:
                rules.require_no_wider(found[0], actor)
                rules.require_not_made(actor.key, self.keys.made_with(found[0].key))
            if by is None or (by.is_single_sign_on and by.key.tag == key.tag):
                return self.keys.rotate(key.name, ends=ends)  # no leaked key leads to this secret
            return self.keys.rotate(key.name, ends=ends, by=by.key)

    async def revoke(self, name: str, by: Actor | None = None) -> ApiKey:
        """Revokes an API key with its children. If it was its member's last key, that removes the
        member. It is safe to repeat.
        """
        key = await to_thread(removal.revoke, self.keys, name, by)
        if not (by and key.identity):  # a login does not wait for the ledger
            with suppress(Overloaded):  # a gateway finishes it once the ledger accepts writes
                await self._finish(await self.customer(key.account), key.member_id)
        return key

    async def remove(self, team: Customer, member: str, by: Actor | None = None) -> None:
        """Revokes all of a member's API keys, which ends its logins."""

        def store() -> str:
            with self.database.change():
                found = self._keys_of(team, member, by)
                self._check_unambiguous(team, member, found[0])
                keys = [each.key for each in found]
                removal.end(self.keys, keys, by)
            return keys[0].member_id

        member_id = await to_thread(store)
        if by is None:
            with suppress(TallystickError):  # a gateway finishes it later
                await self._finish(team, member_id)

    async def revocation_warning(self, key: ApiKey) -> str | None:
        """Says what is left after the revocation of a key, if the seller may not expect that."""
        team = await self.customer(key.account)
        active = await to_thread(self._active_keys, team)
        copies = [each.key.name for each in active if each.member.id == key.member_id]
        if copies and key.member and not key.parent:
            return f"Its copies keep working: {', '.join(copies)}."
        if active:
            return None
        if team.is_managed:
            return (
                f"{team.name} has no API key left. Run `tallystick gateway customer replace-key`."
            )
        return (
            f"{team.name} has no API key left, and the gateway can no longer spend or read its "
            "money. A new key needs the customer's OWNER key. After a mere leak, rotate a key "
            "instead."
        )

    async def attach(self, name: str, mandates: set[MandateId], spender: SigningKey | None) -> None:
        """Gives an API key and its children a new SPEND key, or new mandates to some providers.

        Raises:
            InvalidArgument: They cannot pay from the key's account, or it pays in the other way.
        """
        key = await to_thread(self.keys.get, name)
        old = await to_thread(self.keys.payer_of, name)
        if key.revoked_at or key.parent:
            raise InvalidArgument(f"The API key {name} is revoked, or is a child key.")
        if key.member:
            advice = "Remove the member, and add it again."
            raise InvalidArgument(f"{name} pays with a member's budget.", advice=advice)
        if bool(spender) != bool(old.signer) or bool(mandates) == bool(old.signer):
            option = "--spend-key" if old.signer else "--mandate"
            raise InvalidArgument(f"The API key {name} needs {option}, and no other option.")
        if spender:
            signer = Signer(spender, old.principal, name)
            if await scope_of(self.client, signer, signer) is not Scope.SPEND:
                raise InvalidArgument(f"That is not a valid SPEND key of the customer of {name}.")
            rows = await self.client.limits(signer=signer)
            limited = {row.subject.hex() for row in rows if row.amount < UNLIMITED}
            member = await to_thread(members.find, self.database, key.member_id)
            is_limited = member and limited & {member.first_key, member.spend_key}
            first_key, *_ = await ledger_reads.delegation_chain(self.client, signer)
            if is_limited and first_key.hex() not in limited:
                raise InvalidArgument(
                    f"The SPEND key of {name} has a spending limit, but the new one has none.",
                    advice="Its owner sets one with `tallystick limit set --of-key`.",
                )
            await self._require_same_cover(key, signer)
            new = replace(old, signer=signer)
        else:
            with _invalid_mandates():
                new = await enrolment.assign_mandates(
                    self.client, self.database, mandates, old.principal, self.client.signer
                )
            if new.account != old.account:
                raise InvalidArgument(f"That mandate is not from the account {key.account}.")
            merged = tuple((dict(old.mandates) | dict(new.mandates)).items())
            new = replace(new, mandate=new.mandate or old.mandate, mandates=merged)
        for mandate in mandates:  # a restore can have lost its successor
            await to_thread(KnownMandates(self.database).forget_successor, mandate)
        await to_thread(self.keys.replace_payer, old, lambda _: new)

    async def owner(self, team: Customer) -> Signer:
        if seeds := await to_thread(members.owner_seeds, self.database, team.account):
            return members.signer_of(team, seeds[0])
        if self._owner is None or self._owner.principal.hex() != team.principal:
            raise Rejected(
                "This needs the OWNER key of %(name)s, which the gateway does not hold. Its owner "
                "signs with `tallystick gateway authorize`.",
                name=team.name,
            )
        return self._owner

    async def readers(self, team: Customer) -> list[Signer]:
        """Returns the keys that may be able to read a customer's account."""
        payers = await to_thread(key_lookups.spenders, self.keys, [team.id])
        return [each.signer for each in payers if each.signer]

    async def unit(self) -> UnitId:
        if self._unit is None:  # an account's unit never changes
            self._unit = (await self.own_account()).unit
        return self._unit

    async def own_account(self) -> AccountRow:
        row = await self.client.accounts.get(self.settings.account)
        if row is None:
            raise NotFound("The gateway's own account was not found on the ledger.")
        return row

    @asynccontextmanager
    async def reconciler(
        self, team: Customer, *, needs_owner: bool = True
    ) -> AsyncIterator[Reconciler]:
        """Holds a customer's lease. Unless it `needs_owner`, only the gateway's own keys sign."""
        unit = await self.unit()
        async with open_reconciler(self.client, self.database, self.amounts, unit, team) as opened:
            if needs_owner or opened.team.is_managed:
                opened.owner = await self.owner(opened.team)
            yield opened

    async def _finish(self, team: Customer, member_id: str) -> None:
        """Runs the plan for a member, if its row is unfinished."""
        read = partial(members.select, self.database, id=member_id, is_unfinished=1)
        if await to_thread(read):
            async with self.reconciler(team, needs_owner=False) as reconciler:
                await reconciler.run(await to_thread(read))

    async def _write_budget(
        self, reconciler: Reconciler, member: Member, name: str, budget: Budget, zone: str = ""
    ) -> Receipt | None:
        await to_thread(self._record, "key.budget_requested", name, reconciler.team, budget)
        scope = await to_thread(members.select, self.database, id=member.id)
        outcome = await reconciler.apply(scope, Request(budgets={member.id: budget}, zone=zone))
        await to_thread(self._commit, reconciler, outcome, "key.budget_set", name, budget)
        return outcome.receipt

    def _commit(
        self, reconciler: Reconciler, outcome: Outcome, action: str, name: str, budget: Budget
    ) -> None:
        with self.database.change(is_bulk=True):
            reconciler.commit(outcome)
            self._record(action, name, reconciler.team, budget)

    async def _budget_of(self, team: Customer, first_key: str) -> Budget:
        rows = (await self._limits_in_force(team)).get(first_key, {})
        return {window: row.amount for window, row in rows.items()}

    async def _limits_in_force(self, team: Customer) -> dict[str, Limits]:
        for reader in await self.readers(team):
            with suppress(AccessDenied):  # the customer has revoked this key
                rows = await self.client.limits(signer=reader)
                return budgets.by_key((x for x in rows if x.amount < UNLIMITED), await self.unit())
        return {}

    async def _chains(
        self, team: Customer, active: Sequence[LoadedKey]
    ) -> dict[str, tuple[str, ...]]:
        """Returns the delegation chains of the members that can pay. One is empty under mandates,
        or if the ledger does not reveal it.
        """
        found = _members_of(active)
        # Only the gateway delegates a managed customer's keys, and each repair checks them.
        is_trusted = team.is_managed and len(found) > limits.MAX_CHAINS_PER_PAGE
        unsure = {x.id: x.signer() for x in found if x.seed and not (is_trusted and x.identity)}
        chains = await ledger_reads.read_chains(self.client, unsure)
        return chains | {each.id: () for each in found if not each.seed}

    async def _require_same_cover(self, key: ApiKey, new: Signer) -> None:
        """Refuses a SPEND key that would take an API key out of its team's limit."""
        team = await self.customer(key.account)
        state = await self.state(team)
        if state.limit and key.name not in state.uncovered:
            chain = await ledger_reads.delegation_chain(self.client, new)
            if bytes.fromhex(team.team_key) not in chain:
                raise InvalidArgument(
                    f"The new SPEND key is not under the limit of {team.name}.",
                    advice=f"Its owner must delegate it under the key {team.team_key}.",
                )

    def _active_keys(self, team: Customer) -> list[LoadedKey]:
        """Returns the members' own keys, and then their copies."""
        found = key_rows.select(self.database, account=team.account, revoked_at=0)
        heads = [each for each in found if not each.key.parent]
        return sorted(heads, key=lambda each: not each.key.is_members_own)

    def _keys_of(self, team: Customer, member: str, by: Actor | None = None) -> list[LoadedKey]:
        """Returns an active member's own key and copies, if `by` may manage that member."""
        active = self._active_keys(team)
        identity = member if member == MAIN else rules.normalize(member)
        ids = (
            [each.member.id for each in active if each.member.id == member]
            or [each.member.id for each in active if each.key.name == member]
            or [each.member.id for each in active if each.member.identity == identity]
            or [each.member_id for each in self.keys.select(account=team.account, name=identity)]
        )
        found = [each for each in active if each.member.id in ids[-1:]]
        if not (found and rules.may_manage(by, found[0].member)):
            raise NotFound(f"{team.name} has no member {member}.")
        return found

    def _check_unambiguous(self, team: Customer, name: str, found: LoadedKey) -> None:
        """Raises `NameTaken` if a numbered member's key has the name of its active original."""
        if not found.member.identity.startswith(f"{name} ("):
            return
        for each in self._active_keys(team):
            if each.member.identity == name:
                raise NameTaken(
                    f"{name} is a member, and also a key of the member {found.member.identity}. "
                    f"Name the first by its ID, {each.member.id}, or the second by its full name."
                )

    def _issue(
        self,
        reconciler: Reconciler,
        outcome: Outcome,
        applicants: Sequence[Applicant],
        by: Actor | None = None,
    ) -> list[tuple[str, str]]:
        with self.database.change(is_bulk=True) as change:
            reconciler.commit(outcome)
            team = reconciler.team
            made = enrolment.issue(self.database, team, applicants, by)
            for applicant, (name, _) in zip(applicants, made, strict=True):
                if budget := budgets.describe(self.amounts, applicant.budget(team)):
                    audit_log.record(change, "key.budget_set", name, account=team.account, **budget)
        return made

    def _set_terms(self, team: Customer, member: str, given: Terms, by: Actor | None) -> None:
        with self.database.change() as change:
            old = self._keys_of(team, member, by)[0]
            if by:
                new = rules.with_leads_terms(old.customer, old.member, given)
                members.update(change, old.member, lead_terms=new.lead_terms)
            elif old.member.identity not in {"", MAIN}:
                key_changes.set_member_terms(change, old.member, given)
            else:
                self.keys.set_terms(old.key.name, given)
                return
            key_changes.record_terms(change, old.key, given)

    def _record(self, action: str, subject: str, team: Customer, budget: Budget) -> None:
        details = budgets.describe(self.amounts, budget)
        audit_log.notify(self.database, action, subject, "", **details, account=team.account)


def describe_key(key: ApiKey) -> Json:
    """Returns an API key as the admin API and the commands show it."""
    return asdict(key) | {"hash": None}


def _outside_limit(
    team: Customer, active: Sequence[LoadedKey], chains: Mapping[str, tuple[str, ...]]
) -> list[LoadedKey]:
    return [x for x in active if x.member.id in chains and team.team_key not in chains[x.member.id]]


def _members_of(keys: Sequence[LoadedKey]) -> list[Member]:
    return [*{each.member.id: each.member for each in keys}.values()]


def _require_spend_key(member: Member, name: str) -> None:
    if member.has_mandates:
        raise Rejected("%(name)s pays under a mandate, which has its own caps.", name=name)


@contextmanager
def _invalid_mandates() -> Iterator[None]:
    try:
        yield
    except LookupError as error:
        raise InvalidArgument(f"Invalid mandates: {error}.") from error
