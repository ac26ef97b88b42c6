"""Single sign-on: the roles that a person's groups give, and the member that the person is.

The first login binds a person to a member, by the rules in `matching.py`. So a new address neither
resets a budget nor undoes a removal. Functions that are not async block.
"""

import logging
from asyncio import to_thread
from collections import defaultdict
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from tallystick import InvalidArgument
from tallystick_gateway.customers import rules
from tallystick_gateway.customers.matching import SUBJECT_PREFIX, Candidate, Person, first_match
from tallystick_gateway.customers.rules import Actor, NewMember
from tallystick_gateway.customers.teams import Teams
from tallystick_gateway.problems.errors import AlreadyTaken, NotFound, Rejected
from tallystick_gateway.settings.oidc import Oidc
from tallystick_gateway.store import customers, key_changes, members, people
from tallystick_gateway.store.api_keys import ApiKey, ApiKeys
from tallystick_gateway.store.customers import Customer
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.logins import Login, Logins, Role
from tallystick_gateway.store.people import Binding

_LOG: Final = logging.getLogger("tallystick.console")


@dataclass(frozen=True, slots=True)
class Membership:
    """A person's place in a team. `may_join` if a first login may add a member."""

    team: Customer
    is_lead: bool
    may_join: bool


@dataclass(frozen=True, slots=True)
class Access:
    """What a person's groups give: staff roles, and teams by account."""

    roles: list[Role]
    teams: dict[str, Membership]


def access_of(person: Person, settings: Oidc, database: Database) -> Access:
    staff = {Role.SELLER: settings.sellers, Role.OPERATOR: settings.operators}
    teams = {}
    for name, rule in settings.teams.items():
        if person.groups & {*rule.members, *rule.leads} and (team := _open_team(database, name)):
            is_lead = bool(person.groups & {*rule.leads})
            may_join = team.is_managed and (rule.creates_keys or is_lead)
            teams[team.account] = Membership(team, is_lead, may_join)
    return Access([role for role, groups in staff.items() if person.groups & {*groups}], teams)


def end_lost_sessions(teams: Teams, person: Person, access: Access) -> None:
    """Ends a person's sessions in the roles and teams that are not part of `access`."""

    def is_allowed(login: Login) -> bool:
        if login.role is not Role.CUSTOMER:
            return login.role in access.roles
        found = teams.keys.find_by_hash(login.subject)
        if found is None:
            return True  # the session has ended with its key
        membership = access.teams.get(found[0].account)
        return membership is not None and (membership.is_lead or not login.is_lead)

    Logins(teams.database).end_unless(person.id, is_allowed)


def has_single_sign_on(teams: Teams, team: Customer) -> bool:
    console = teams.settings.console
    names = console.oidc.teams if console and console.oidc else ()
    found = (_open_team(teams.database, name) for name in names)
    return any(each and each.account == team.account for each in found)


async def member_login(teams: Teams, person: Person, membership: Membership) -> Login:
    """Returns a person's login with the member's own API key, which a first login may create.

    Raises:
        Rejected: The person cannot be matched safely, or is not a member and cannot become one.
    """
    team = membership.team
    try:
        key = await to_thread(_bind, teams.keys, person, team)
        if key is None and membership.may_join:
            with suppress(AlreadyTaken):  # by a concurrent login
                await teams.add(team, [NewMember(person.identity, label=person.name)])
            key = await to_thread(_bind, teams.keys, person, team)
        if key is None or not key.is_valid_at(teams.database.now_ns()):
            raise _no_member_error(key.identity if key else person.identity, team)
    except Rejected as error:
        addresses = sorted(person.claimed_addresses)
        _LOG.warning("%a with %a cannot log in: %a", person.title, addresses, error.message)
        raise
    return Login(Role.CUSTOMER, key.hash, person.title, membership.is_lead, person.id)


def last_login(teams: Teams, key: ApiKey) -> int:
    """Returns the time of the last single sign-on of a key's member; 0 if nobody is bound to it."""
    return people.last_login(teams.database, key.member_id)


def unlink(teams: Teams, key: ApiKey, by: Actor | None) -> None:
    """Lets the next matching login claim a key's member. The key gets a secret that nobody knows,
    which ends the previous person's sessions and child keys. Copies of the key are revoked.
    """
    if not (rules.may_manage(by, key) and key.is_members_own):
        raise NotFound(f"API key {key.name} not found.")
    with teams.database.change() as change:
        teams.rotate_key(key, by)
        active = teams.keys.select(member_id=key.member_id, revoked_at=0)
        key_changes.revoke_all(change, [each for each in active if each.family != key.family])
        people.unbind(change, key.member_id)
        key_changes.record(change, "key.unlinked", key)


def _bind(keys: ApiKeys, person: Person, team: Customer) -> ApiKey | None:
    """Records a login, and returns the member's key. Returns None for a new person."""
    database = keys.database
    with database.change(is_quiet=True) as change:  # so that two people cannot claim one member
        bound = people.bindings(database, account=team.account, person_id=person.id)
        active = keys.select(tag=bound[0].member_id, revoked_at=0) if bound else []
        key = active[0] if active else _match(keys, person, team, was_removed=bool(bound))
        if key is None:
            return None
        now = database.now_s()
        people.save(change, Binding(team.account, person.id, key.member_id, person.issuer, now))
        if not active:
            key_changes.record(change, "key.linked", key, person=person.subject)
        if person.name and not key.label:
            _set_label(database, key.member_id, person.name)
        return key


def _match(keys: ApiKeys, person: Person, team: Customer, *, was_removed: bool) -> ApiKey | None:
    """A person whose member was removed can only become a member that somebody else has added."""
    match = first_match(person, _candidates(keys, team, person.issuer))
    if match is None and not was_removed:
        return None
    found = match and keys.find_of_member(team.account, match.identity)
    if not found:
        raise _no_member_error(person.identity, team)
    return found[0]


def _candidates(keys: ApiKeys, team: Customer, issuer: str) -> list[Candidate]:
    """Ignores the bindings of other issuers, so that a seller can change its identity provider.

    A member that is known only by its subject stays bound: another issuer may reuse that subject.
    """
    known = members.of_team(keys.database, team.account)
    by_subject = {each.id for each in known if each.identity.startswith(SUBJECT_PREFIX)}
    bound = defaultdict[str, set[str]](set)
    for binding in people.bindings(keys.database, account=team.account):
        if binding.issuer in {issuer, ""} or binding.member_id in by_subject:
            bound[binding.member_id].add(binding.person_id)
    active = {key.tag for key in keys.select(account=team.account, revoked_at=0)}
    return [
        Candidate(member.identity, member.label, member.id in active, frozenset(bound[member.id]))
        for member in known
        if member.joined_at
    ]


def _set_label(database: Database, member_id: str, label: str) -> None:
    with database.change() as change:
        if member := members.find(database, member_id):
            members.update(change, member, label=label)


def _open_team(database: Database, name: str) -> Customer | None:
    try:
        team = customers.get(database, name)
    except (NotFound, InvalidArgument) as error:
        _LOG.warning("Ignoring %a in console.oidc.teams: %a", name, error.message)
        return None
    if name not in {team.name, team.account}:  # anybody may choose a display name at sign-up
        _LOG.warning("Ignoring %a in console.oidc.teams: use the name %a.", name, team.name)
        return None
    return team if team.is_open else None


def _no_member_error(identity: str, team: Customer) -> Rejected:
    return Rejected(
        "%(member)s is not a member of %(team)s, or its key has expired. Ask the team's lead.",
        member=identity,
        team=team.title,
    )
