"""Adds members with their API keys, however they pay.

A plan registers their SPEND keys with their budgets in one atomic envelope, and then one
transaction creates the API keys. Until then nobody can use the SPEND keys, and a repetition takes
them over. So a crash adds all members or none.
"""

import json
import logging
from asyncio import to_thread
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, replace
from itertools import count
from typing import Final

from tallystick import (
    AccessDenied,
    AccountId,
    AsyncClient,
    ConfigurationError,
    InvalidArgument,
    MandateId,
    MandateRow,
    PrincipalId,
    Signer,
    UnitId,
)
from tallystick.texts.address_book import AddressBook
from tallystick_gateway.billing.payer import UNLIMITED, Payer
from tallystick_gateway.customers import budgets, ledger_reads, rules
from tallystick_gateway.customers.budgets import LIFTED, Budget
from tallystick_gateway.customers.plan import Request, Restores
from tallystick_gateway.customers.plan.periods import is_wider_than
from tallystick_gateway.customers.reconcile import Outcome, Reconciler, open_reconciler
from tallystick_gateway.customers.rules import Actor, NewMember
from tallystick_gateway.problems.errors import NotFound
from tallystick_gateway.store import customers, key_changes, key_rows, members, terms
from tallystick_gateway.store.api_keys import ApiKeys
from tallystick_gateway.store.customers import Customer
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.key_rows import LoadedKey, StoredKey
from tallystick_gateway.store.key_scan import KnownMandates
from tallystick_gateway.store.members import MAIN, Member
from tallystick_gateway.store.providers import ProviderStore
from tallystick_gateway.store.terms import Restrictions

_LOG: Final = logging.getLogger("tallystick.gateway")


@dataclass(frozen=True, slots=True)
class Applicant:
    """A request to add a member, with the member that it means and the key that it replaces.

    `namesake` is another member's revoked key whose name it takes, and whose limits it inherits.
    """

    request: NewMember
    member: Member
    previous: StoredKey | None = None
    namesake: LoadedKey | None = None

    @property
    def is_returning(self) -> bool:
        """Whether the member has a budget from an earlier API key."""
        return bool(self.member.joined_at and self.member.first_key)

    def budget(self, team: Customer) -> Budget:
        """Returns the periods of the member's budget that adding it sets."""
        if self.request.budget or self.is_returning or self.member.identity in {"", MAIN}:
            return self.request.budget
        if self.previous and self.previous.acts_for:
            return {}
        default: Budget = json.loads(team.default_budget or "{}")
        return default

    def admit(
        self, team: Customer, member: Member, lead: LoadedKey | None
    ) -> tuple[Member, StoredKey]:
        """Applies `rules.admit` to the latest row of its member."""
        member = rules.with_restrictions_of(member, self.namesake)
        return rules.admit(team, member, self.previous, self.request, lead)


def new_applicant(team: Customer, request: NewMember) -> Applicant:
    member = Member(members.new_id(), team.account, team.principal, request.identity)
    return Applicant(request, member)


def identify(
    database: Database, team: Customer, requests: Sequence[NewMember], by: Actor | None = None
) -> list[Applicant]:
    """Finds the members that requests mean, and checks that all of them can be added. It blocks."""
    customers.require_open(team)
    known = {each.identity: each for each in members.of_team(database, team.account)}
    keys = [x for x in key_rows.select(database, account=team.account) if not x.key.parent]
    by_name = {each.key.name: each for each in keys}
    by_tag = {each.key.tag: each.stored for each in keys}
    main_keys = [each for each in keys if each.key.member == MAIN]
    found: dict[str, Applicant] = {}
    now_s = database.now_s()
    for request in requests:
        old = None if request.identity else by_name.get(request.name)
        if old and not by and rules.restores_main_key(old.key, [x.key for x in main_keys], request):
            old = main_keys[-1]
        if old and rules.is_created_again(old.key, request):
            renewed = request if by else rules.without_past_expiry(request, old, keys, now_s)
            applicant = Applicant(renewed, old.member, by_tag[old.key.tag])
        else:
            is_main = request.identity == MAIN and request.is_lead
            identity = MAIN if is_main else rules.normalize(request.identity or request.name)
            if old:
                identity = _identity_for_name(identity, old, known, by_tag)
            new = new_applicant(team, replace(request, identity=identity))
            member = known.setdefault(identity, new.member)
            applicant = Applicant(request, member, by_tag.get(member.id), namesake=old)
        if not rules.may_manage(by, applicant.member):
            raise NotFound(f"Customer {team.name} not found.")
        if found.setdefault(applicant.member.id, applicant) is not applicant:
            raise rules.already_member_error(applicant.member.identity)
    lead = load_actor(database, by)
    admitted = [each.admit(team, each.member, lead) for each in found.values()]
    key_changes.require_free(database, [key.name for _, key in admitted])
    return [*found.values()]


def _identity_for_name(
    name: str, namesake: LoadedKey, known: Mapping[str, Member], by_tag: Mapping[str, StoredKey]
) -> str:
    """Returns the identity of the member that a revoked key's name makes.

    It is numbered if the name belongs to the key's former member or to an active member, because
    their limits must not change.
    """
    holder = known.get(name)
    if holder is None or not (holder.is_active or holder.id == namesake.member.id):
        return name
    if (own_key := by_tag.get(holder.id)) and not own_key.revoked_at:
        raise rules.already_member_error(name)
    numbered = (f"{name} ({number})" for number in count(2))
    return next(each for each in numbered if each not in known or not known[each].joined_at)


async def with_inherited_budget(
    client: AsyncClient, team: Customer, owner: Signer, unit: UnitId, applicant: Applicant
) -> Applicant:
    """Lowers the periods that a request does not mention to the budget of its namesake."""
    request, namesake = applicant.request, applicant.namesake
    if namesake is None:
        return applicant
    if namesake.member.has_mandates and not request.budget:
        raise InvalidArgument(
            f"{request.name} paid under a mandate, whose caps a new member cannot keep.",
            advice="Give the member a budget, or create a copy with like.",
        )
    sources = [namesake.member, applicant.member] if applicant.is_returning else [namesake.member]
    chains = await ledger_reads.read_chains(client, {x.id: x.signer() for x in sources if x.seed})
    keys = {each.first_key for each in sources}.union(*chains.values()) - {team.team_key}
    rows = [row for row in await client.limits(signer=owner) if row.amount < UNLIMITED]
    in_force = [
        {period: row.amount for period, row in limits.items()}
        for key, limits in budgets.by_key(rows, unit).items()
        if key in keys
    ]
    stored = [each.wanted.amounts for each in sources]  # the ledger may have lost or ended them
    inherited = budgets.lowest([applicant.budget(team), *in_force, *stored])
    return replace(applicant, request=replace(request, budget={**inherited, **request.budget}))


def request_for(team: Customer, applicants: Sequence[Applicant], limit: Budget) -> Request:
    """Returns what adding members asks of the ledger. New members count all periods from the start,
    which also lifts what an interrupted request has left.
    """
    paying = [each for each in applicants if not each.member.has_mandates]
    wanted = {
        each.member.id: each.budget(team) if each.is_returning else {**LIFTED, **each.budget(team)}
        for each in paying
    }
    given = {member: budget for member, budget in wanted.items() if budget}
    return Request(limit, given, joining={*wanted}, needs_team_key=True)


def issue(
    database: Database, team: Customer, applicants: Sequence[Applicant], by: Actor | None = None
) -> list[tuple[str, str]]:
    """Creates the API keys of stored members. Returns the name and the secret of each key. It
    blocks.
    """
    with database.change(is_bulk=True) as change:
        team = customers.find(database, team.account) or team
        lead = load_actor(database, by)
        current = members.find_all(database, [each.member.id for each in applicants])
        admitted = []
        keys = []
        for each in applicants:
            old = current[each.member.id]
            member, key = each.admit(team, old, lead)
            admitted.append(
                replace(
                    member,
                    joined_at=old.joined_at or database.now_s(),
                    removed_at=0,
                    added_by=lead.key.tag if lead else "",
                )
            )
            keys.append(key)
            given = terms.given(each.request.restrictions)
            if member.identity == MAIN and key.is_members_own:
                key_changes.set_customer_terms(change, team, given)
            elif old.joined_at and member != old:  # its copies follow
                key_changes.end_kept_terms(change, {} if lead else given, member_id=member.id)
        members.save(change, admitted)
        secrets = key_changes.issue(change, keys)
    return [(key.name, secret) for key, secret in zip(keys, secrets, strict=True)]


@asynccontextmanager
async def undoing_budgets(
    reconciler: Reconciler, outcome: Outcome, applicants: Sequence[Applicant]
) -> AsyncIterator[None]:
    """Gives returning members their former budgets back if their API keys are refused.

    A name can be taken, or a lead's key rotated, while the ledger already confirms the budgets.
    """
    try:
        yield
    except ConfigurationError:
        former = {
            each.member.id: _former_budget(each, planned, outcome.restores)
            for each, planned in zip(applicants, outcome.plan.members, strict=True)
            if each.is_returning and each.request.budget
        }
        if former:
            await to_thread(reconciler.commit, outcome)
            await reconciler.run(outcome.plan.members, Request(budgets=former))
        raise


def _former_budget(applicant: Applicant, planned: Member, restores: Restores) -> Budget:
    """Returns what the requested periods were before. An unknown amount is not lifted."""
    old, former = applicant.member.wanted, {}
    for period in applicant.request.budget:
        stored, replaced = old.amounts.get(period), planned.wanted.periods[period][-1].replaces
        if planned.first_key == applicant.member.first_key and replaced is not None:
            changes = old.periods.get(period)
            is_lost = changes and not restores.has_kept(changes[-1].cursor)
            former[period] = stored if is_lost and is_wider_than(replaced, stored) else replaced
        elif stored is not None or old.restored_at == restores.restored_at:
            former[period] = stored
    return former


def load_actor(database: Database, by: Actor | None) -> LoadedKey | None:
    """Returns a login's key, unless it has been revoked or rotated since the request began."""
    if by is None:
        return None
    for each in key_rows.select(database, hash=by.key.hash, revoked_at=0):
        return each
    raise NotFound(f"The API key {by.key.name} is no longer valid.")


async def add_to_account(
    client: AsyncClient,
    keys: ApiKeys,
    account: AccountId | str,
    owner: Signer,
    request: NewMember,
    zone: str,
) -> str:
    """Adds a member without an identity to any account of `owner`, and returns its secret. It gets
    only the limits in the request, because programs read them back from the ledger. The name of
    such a member's revoked key creates that key again.

    Raises:
        LookupError: It has no such account.
    """
    await to_thread(keys.require_free, request.name)
    row = await client.accounts.get(account, signer=owner)
    if row is None or row.owner != owner.principal:
        shown = account if isinstance(account, str) else account.hex()
        raise LookupError(f"{owner.name or 'The signer'} does not own the account {shown}")
    if_new = Customer(row.account.hex(), owner.principal.hex(), request.name, zone=zone)
    database = keys.database
    async with open_reconciler(client, database, None, row.unit, if_new, owner) as reconciler:
        customers.require_open(reconciler.team)
        applicant = await to_thread(_unnamed_applicant, database, if_new, request)
        member, is_given = applicant.member, request.budget or not applicant.is_returning
        given = {member.id: request.budget} if is_given else {}
        asked = Request(budgets=given, zone=zone, joining={member.id})
        outcome = await reconciler.apply([member], asked)

        def store() -> str:
            with database.change(is_bulk=True) as change:
                if not reconciler.is_stored:
                    customers.save(database, change, if_new, "created")
                reconciler.commit(outcome)
                return issue(database, reconciler.team, [applicant])[0][1]

        async with undoing_budgets(reconciler, outcome, [applicant]):
            return await to_thread(store)


def _unnamed_applicant(database: Database, team: Customer, request: NewMember) -> Applicant:
    for old in key_rows.select(database, account=team.account, name=request.name)[-1:]:
        if old.key.is_members_own and old.member.seed and not old.member.identity:
            return Applicant(request, old.member, old.stored)
    return new_applicant(team, request)


async def add_mandated(
    client: AsyncClient,
    keys: ApiKeys,
    name: str,
    mandates: set[MandateId],
    customer: PrincipalId,
    provider: Signer,
    restrictions: Restrictions | None,
) -> str:
    """Adds a member that pays under mandates, and returns its secret. See `assign_mandates`."""
    await to_thread(keys.require_free, name)
    payer = await assign_mandates(
        client, keys.database, mandates, customer, provider, checks_customer=True
    )
    return await to_thread(keys.make, name, payer, restrictions)


async def assign_mandates(
    client: AsyncClient,
    database: Database,
    wanted: set[MandateId],
    customer: PrincipalId,
    provider: Signer,
    *,
    checks_customer: bool = False,
) -> Payer:
    """Returns a payer with these mandates to `provider` and to the providers that have joined.

    Raises:
        LookupError: A mandate is missing.
        InvalidArgument: They are from different accounts, or two are to one provider. With
            `checks_customer`, also if `customer` has not given them.
    """
    joined = await _joined_providers(database)
    rows = await _received(client, wanted, provider)
    for signer in joined:
        with suppress(AccessDenied):  # that provider has left
            rows += await _received(client, wanted, signer)
    payer = _mandated_payer(rows, wanted, customer, joined)
    if checks_customer:  # one mandate settles it, because all are from one account
        _require_given_by(rows[0], customer, (await _payers_of(client, database, rows[:1]))[0])
    await to_thread(KnownMandates(database).assign, rows)
    return payer


async def active_mandates(
    client: AsyncClient, database: Database, customer: PrincipalId, account: AccountId | None = None
) -> list[list[MandateRow]]:
    """Returns a customer's active mandates to the client's principal and to the providers that have
    joined, in one list for each provider that has any.

    Nodes show a payee only a mandate's paying account, and not its owner. If `account` is given,
    the mandates from that account count as the customer's. Otherwise the owner is looked up.
    """
    providers = {x.principal: x for x in (*await _joined_providers(database), client.signer)}
    by_provider, now_ns = [], client.now_ns()
    for payee in providers.values():
        rows: list[MandateRow] = []
        with suppress(AccessDenied):  # that provider has left
            rows += await client.mandates(payee.principal, signer=payee)
        active = [x for x in rows if x.payee == payee.principal and not x.is_over(now_ns)]
        if account is None:
            payers = await _payers_of(client, database, active)
            given = [x for x, payer in zip(active, payers, strict=True) if payer == customer]
        else:
            given = [x for x in active if x.payer_account == account]
        if given:
            by_provider.append(given)
    return by_provider


async def _joined_providers(database: Database) -> list[Signer]:
    files = [x.file for x in await to_thread(ProviderStore(database).all) if not x.is_removed]
    return [file.signer(file.meter_key) for file in files]


def _require_given_by(row: MandateRow, customer: PrincipalId, owner: PrincipalId | None) -> None:
    """Refuses a mandate of another principal, who would then pay for the customer's calls.

    `owner` has given the mandate. If that is unknown (None), this only logs a warning.
    """
    mandate, account = row.mandate.hex(), row.payer_account.hex()
    if owner is None:
        _LOG.warning("%s", _unknown_owner(row.payer_account))
    elif owner != customer:
        raise InvalidArgument(
            f"The mandate {mandate} was not given by this customer. It would charge somebody "
            f"else's account, {account}.",
            advice="Pass the customer's own mandate. `tallystick mandate list` shows each "
            "mandate's payer.",
        )


async def _payers_of(
    client: AsyncClient, database: Database, rows: list[MandateRow]
) -> list[PrincipalId | None]:
    """Returns who gave each mandate, or None where that is unknown.

    Nodes show a payee only the paying account. Its owner follows from the account's name in the
    address book, `OWNER.UNIT`, or else from an earlier API key.
    """
    owners = _owners_by_name(client._connection.ids.known)  # noqa: SLF001
    for account in {row.payer_account for row in rows} - owners.keys():
        if known := await to_thread(customers.find, database, account.hex()):
            owners[account] = PrincipalId(bytes.fromhex(known.principal))
    return [owners.get(row.payer_account) for row in rows]


def payer_warning(book: AddressBook | None, account: AccountId) -> str:
    """Returns a warning for a new key under mandates, unless its account's name shows the owner.

    An earlier API key is no proof, because it may have been the same mistake.
    """
    return "" if book and account in _owners_by_name(book) else _unknown_owner(account)


def _unknown_owner(account: AccountId) -> str:
    return (
        f"The nodes do not show who gave the mandate. Check that the account {account.hex()}, "
        "which will pay, is the customer's."
    )


def _owners_by_name(book: AddressBook) -> dict[AccountId, PrincipalId]:
    """Returns the owners of the accounts that are named `OWNER.UNIT`. Other names prove nothing."""
    owners: dict[AccountId, PrincipalId] = {}
    for name, entry in book.accounts.items():
        owner, _, unit = name.rpartition(".")
        if unit.upper() == entry.unit and owner in book.principals:
            owners.setdefault(entry.id, book.principals[owner])
    return owners


async def _received(client: AsyncClient, wanted: set[MandateId], payee: Signer) -> list[MandateRow]:
    rows = await client.rows.get(MandateRow, [*wanted], signer=payee)
    return [row for row in rows if row and row.payee == payee.principal]


def _mandated_payer(
    received: list[MandateRow], wanted: set[MandateId], customer: PrincipalId, joined: list[Signer]
) -> Payer:
    found = {row.mandate: row for row in received}
    for missing in wanted - found.keys():
        raise LookupError(f"mandate {missing.hex()} not found, or not given to this provider")
    by_payee = {row.payee: row.mandate for row in found.values()}
    accounts = {row.payer_account for row in found.values()}
    if len(by_payee) < len(found) or len(accounts) != 1:
        raise InvalidArgument(
            "All mandates must be for the same payer account, with at most one mandate per "
            "provider."
        )
    others = {each.principal for each in joined}
    own = next((mandate for payee, mandate in by_payee.items() if payee not in others), None)
    mandates = tuple(each for each in by_payee.items() if each[0] in others)
    return Payer(accounts.pop(), customer, mandate=own, mandates=mandates)
