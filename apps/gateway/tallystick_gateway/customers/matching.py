"""Decides who a person is from an identity provider's claims. It does no I/O.

A person is identified by issuer and subject (OpenID Connect Core, section 5.7). An address serves
only to find the person's member at the first login. If that is doubtful, the login is refused,
because a second member would escape the budget and the removal of the first.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, Self
from urllib.parse import quote

from tallystick_gateway import limits
from tallystick_gateway.customers.rules import normalize
from tallystick_gateway.problems.errors import Rejected
from tallystick_gateway.settings.oidc import Oidc
from tallystick_gateway.store.api_keys import hash_of

SUBJECT_PREFIX: Final = "oidc:"
_ADDRESS_CLAIMS: Final = ("email", "preferred_username", "upn")
_VERIFICATION_CLAIMS: Final = ("email_verified", "xms_edov")  # the second is Entra ID's


@dataclass(frozen=True, slots=True)
class Person:
    """Somebody whom the identity provider has authenticated.

    Attributes:
        id: A hash of the issuer and the subject.
        issuer: The identity provider.
        subject: The subject as a member's identity: `oidc:SUBJECT`.
        address: The address that the seller trusts, if there is one.
        claimed_addresses: All of the person's addresses, trusted or not.
        user_names: The person's untrusted names without a domain, in lower case.
        name: For display only, because people can often choose their own.
        groups: The values of the groups claim.
    """

    id: str
    issuer: str
    subject: str
    address: str
    claimed_addresses: frozenset[str]
    user_names: frozenset[str]
    name: str
    groups: frozenset[str]

    @classmethod
    def of(cls, claims: Mapping[str, Any], settings: Oidc) -> Self:
        subject = quote(claims["sub"], safe="|:", errors="backslashreplace")
        claimed = [claims.get(x) for x in (settings.address_claim, *_ADDRESS_CLAIMS)]
        user_names = (x.partition("@")[0].casefold() for x in claimed if isinstance(x, str))
        groups = claims.get(settings.groups_claim)
        groups = groups if isinstance(groups, list) else [groups]
        return cls(
            id=hash_of(f"{settings.issuer} {subject}"),
            issuer=settings.issuer,
            subject=normalize(SUBJECT_PREFIX + subject),
            address=trusted_address(claims, settings),
            claimed_addresses=frozenset(filter(None, map(_address, claimed))),
            user_names=frozenset(filter(None, user_names)),
            name=_name(claims, has_address=bool(trusted_address(claims, settings))),
            groups=frozenset(group for group in groups if isinstance(group, str)),
        )

    @property
    def identity(self) -> str:
        """The identity that the person would have as a new member."""
        return self.address or self.subject

    @property
    def title(self) -> str:
        """What the audit log calls the person."""
        return self.identity if self.address or not self.name else f"{self.subject} ({self.name})"


@dataclass(frozen=True, slots=True)
class Candidate:
    """A current or removed member. `people` has the IDs of those who are bound to it."""

    identity: str
    label: str = ""
    is_active: bool = True
    people: frozenset[str] = frozenset()


def trusted_address(claims: Mapping[str, Any], settings: Oidc) -> str:
    """Returns the address by which a person may be matched, or "" if there is none."""
    address = _address(claims.get(settings.address_claim))
    if settings.trusted_domains:
        is_trusted = address.partition("@")[2] in settings.trusted_domains
    else:
        is_trusted = any(str(claims.get(x)).lower() == "true" for x in _VERIFICATION_CLAIMS)
    return address if is_trusted else ""


def merge_claims(id_token: Mapping[str, Any], user_info: Mapping[str, Any]) -> dict[str, Any]:
    """Adds UserInfo to an ID token. A response verifies only the address that it has itself."""
    address = _address(id_token.get("email", user_info.get("email")))
    return {
        name: value
        for claims in (user_info, id_token)
        for name, value in claims.items()
        if name not in _VERIFICATION_CLAIMS or _address(claims.get("email")) == address
    }


def is_person(identity: str) -> bool:
    """Whether a login can match the member with this identity."""
    return "@" in identity or identity.startswith(SUBJECT_PREFIX)


def first_match(person: Person, candidates: Sequence[Candidate]) -> Candidate | None:
    """Returns a person's member, which may have been removed, or None for a new person.

    Raises:
        Rejected: The person may be one of the members, but that is not certain.
    """
    named = [x for x in candidates if x.identity in {person.identity, person.subject}]
    if free := [x for x in named if x.people <= {person.id}]:
        return max(free, key=lambda x: (x.is_active, x.identity == person.address))
    if named:
        raise Rejected(
            "Another account at your identity provider already logs in as %(member)s. Ask the "
            "team's lead to unlink that account on the member's page, or to add %(subject)s.",
            member=named[0].identity,
            subject=person.subject,
        )
    unmatched = [x for x in candidates if "@" in x.identity and not x.people]
    similar = [x for x in candidates if x.identity in person.claimed_addresses]
    if not person.address and (similar or unmatched):
        raise Rejected(
            "Your identity provider has sent no trusted e-mail address, so it is unclear which "
            "member you are. Ask the seller to set trusted_domains and address_claim. If you are "
            "not a member yet, the team's lead can add %(subject)s.",
            subject=person.subject,
        )
    similar += [x for x in candidates if not x.people and _has_name_of(person, x)]
    if similar:
        raise Rejected(
            "You log in as %(address)s, but may already be the member %(member)s. Ask the team's "
            "lead to add %(address)s, and to remove the other member if it is you.",
            address=person.identity,
            member=similar[0].identity,
        )
    return None


def _has_name_of(person: Person, member: Candidate) -> bool:
    """Whether a member has the person's full name, or was imported by the person's user name."""
    if member.label and member.label.casefold() == person.name.casefold():
        return True
    return member.identity.casefold() in person.user_names


def _address(value: object) -> str:
    # Beyond ASCII, different addresses can be equal in lower case.
    if not (isinstance(value, str) and value.isascii() and value.isprintable()):
        return ""
    is_address = value.count("@") == 1 and " " not in value
    return value.lower() if is_address and len(value) <= limits.MAX_PERSON_CHARACTERS else ""


def _name(claims: Mapping[str, Any], *, has_address: bool) -> str:
    """Without a name or a trusted address, any address is more readable than the subject."""
    texts = {name: value for name, value in claims.items() if isinstance(value, str)}
    names = [texts.get("name", ""), f"{texts.get('given_name', '')} {texts.get('family_name', '')}"]
    if not has_address:
        names += [texts.get(claim, "") for claim in _ADDRESS_CLAIMS]
    name = " ".join(next(filter(str.strip, names), "").split())
    return "".join(filter(str.isprintable, name))[: limits.MAX_LABEL_CHARACTERS].strip()
