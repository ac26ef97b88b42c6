"""Which roles and teams an identity provider's groups give a person.

A person becomes a member by its verified e-mail address, or else by its subject. The first login
binds the subject to that member, so a new address neither resets a budget nor undoes a removal.
"""

import logging
from asyncio import to_thread
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final, Self
from urllib.parse import quote

from tallystick import InvalidArgument
from tallystick_gateway.customers.rules import NewMember, normalize
from tallystick_gateway.customers.teams import Teams
from tallystick_gateway.errors import AlreadyTaken, NotFound, Rejected
from tallystick_gateway.settings.oidc import Oidc, OidcTeam
from tallystick_gateway.store import customers, members
from tallystick_gateway.store.api_keys import hash_of
from tallystick_gateway.store.customers import Customer
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.logins import Login, Role

_LOG: Final = logging.getLogger("tallystick.console")


@dataclass(frozen=True, slots=True)
class Person:
    """`id` is unique across providers. `identity` is `email` only if that is verified."""

    id: str
    identity: str
    email: str
    groups: frozenset[str]

    @classmethod
    def of(cls, claims: Mapping[str, Any], settings: Oidc) -> Self:
        email, groups = str(claims.get("email")), claims.get(settings.groups_claim)
        # Beyond ASCII, different addresses can be equal in lower case.
        is_address = "@" in email and email.isascii() and email.isprintable() and " " not in email
        email = email.lower() if is_address else ""
        is_verified = email and str(claims.get("email_verified")).lower() == "true"
        subject = quote(claims["sub"], safe="|:", errors="backslashreplace")
        return cls(
            hash_of(f"{settings.issuer} {subject}"),
            normalize(email if is_verified else f"oidc:{subject}"),
            email,
            frozenset(x for x in (groups if type(groups) is list else [groups]) if type(x) is str),
        )


def roles_of(person: Person, settings: Oidc) -> list[Role]:
    staff = {Role.SELLER: settings.sellers, Role.OPERATOR: settings.operators}
    return [role for role, groups in staff.items() if person.groups & {*groups}]


def teams_of(person: Person, settings: Oidc, database: Database) -> dict[Customer, OidcTeam]:
    found = {}
    for name, rule in settings.teams.items():
        if person.groups & {*rule.members, *rule.leads} and (team := _open_team(database, name)):
            found[team] = rule
    return found


def has_single_sign_on(teams: Teams, team: Customer) -> bool:
    console = teams.settings.console
    names = console.oidc.teams if console and console.oidc else ()
    found = (_open_team(teams.database, name) for name in names)
    return any(each and each.account == team.account for each in found)


def is_person(identity: str) -> bool:
    """Whether a login can match the member with this identity."""
    return "@" in identity or identity.startswith("oidc:")


def _open_team(database: Database, name: str) -> Customer | None:
    try:
        team = customers.get(database, name)
    except (NotFound, InvalidArgument) as error:
        _LOG.warning("Ignoring %a in console.oidc.teams: %a", name, error.message)
        return None
    return team if team.is_open else None


async def member_login(teams: Teams, person: Person, team: Customer, rule: OidcTeam) -> Login:
    """Returns a person's login with its own API key, which a first login may create.

    Raises:
        Rejected: It is not a member, and cannot become one.
    """
    database, binding = teams.database, f"member {team.account} {person.id}"
    bound = await to_thread(database.read_document, binding)
    identity, is_lead = bound or person.identity, bool(person.groups & {*rule.leads})
    key = await teams.key_of(team, identity)
    if (
        key is None
        and person.email not in {"", identity}
        and await teams.key_of(team, person.email)
    ):
        raise Rejected("Your identity provider has not verified your e-mail address.")
    if key is None and team.is_managed and (rule.creates_keys or is_lead):
        if not (bound or await to_thread(_had_key, database, team, identity)):
            with suppress(AlreadyTaken):  # by a concurrent login
                await teams.add(team, [NewMember(identity)])
        key = await teams.key_of(team, identity)
    if key and not bound:
        await to_thread(database.write_document, binding, identity)
    if key is None or not key.is_valid_at(database.now_ns()):
        raise Rejected(
            "%(member)s is not a member of %(team)s, or its key has expired. Ask the team's lead.",
            member=identity,
            team=team.title,
        )
    return Login(Role.CUSTOMER, key.hash, person.identity, is_lead)


def _had_key(database: Database, team: Customer, identity: str) -> bool:
    member = members.named(database, team.account, identity)
    return bool(member and member.joined_at)
