"""Who may change what in a team, and what a request makes of a member. No I/O.

The seller may do everything. A lead manages the members that have an identity, except for the main
key. It sets terms only within the seller's, and never gets a key with wider terms than its own.
"""

import hashlib
import re
import unicodedata
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Final

from tallystick import InvalidArgument
from tallystick.texts.address_book import require_name
from tallystick_gateway import limits
from tallystick_gateway.customers.acting import require_no_budget
from tallystick_gateway.customers.budgets import Budget
from tallystick_gateway.problems.errors import AlreadyTaken, Rejected
from tallystick_gateway.store import terms
from tallystick_gateway.store.customers import Customer
from tallystick_gateway.store.key_rows import ApiKey, LoadedKey, StoredKey
from tallystick_gateway.store.members import MAIN, Member
from tallystick_gateway.store.terms import Restrictions, Terms

# The restrictions that a lead could escape with another member's key.
_PASSED_ON: Final = ("expires_at", "models", "providers", "regions", "max_price")
_MAX_DECOMPOSED: Final = 4  # code points that NFC can compose into one


@dataclass(frozen=True, slots=True)
class Actor:
    """A customer's login. Single sign-on can make it a lead even with an ordinary key."""

    key: ApiKey
    is_lead: bool
    is_single_sign_on: bool = False


@dataclass(frozen=True, slots=True)
class NewMember:
    """A member to add. A former member keeps the budget and the terms that are not given.

    Attributes:
        identity: An e-mail address or another lasting name. If it is empty, `name` is either a
            revoked key of the team, which is created again, or the identity.
        budget: Empty for the team's default.
        name: Its API key's name; by default derived from the identity.
        label: What pages call it; by default its identity.
        restrictions: They can only narrow those of the team.
        is_lead: Whether a login with its key may manage the team, and see all of its calls.
        is_shown: Whether whoever adds it gets to see its secret.
    """

    identity: str
    budget: Budget = field(default_factory=dict)
    name: str = ""
    label: str = ""
    restrictions: Restrictions = field(default_factory=Restrictions)
    is_lead: bool = False
    is_shown: bool = True


def may_manage(by: Actor | None, member: Member | ApiKey) -> bool:
    """Whether a login may change or remove a member, or the member of a key."""
    if by is None:
        return True
    return by.is_lead and by.key.account == member.account and member.identity not in {"", MAIN}


def may_revoke(by: Actor | None, key: ApiKey) -> bool:
    return _is_own(by, key) or may_manage(by, key)


def may_rotate(by: Actor | None, key: ApiKey) -> bool:
    """Of other members' keys, a lead rotates neither copies nor child keys."""
    return _is_own(by, key) or (may_manage(by, key) and key.is_members_own)


def _is_own(by: Actor | None, key: ApiKey) -> bool:
    return by is None or (by.key.account == key.account and by.key.tag in {key.tag, key.parent})


def require_no_wider(key: LoadedKey, lead: LoadedKey) -> None:
    """Refuses to show a lead a secret with which it would escape the seller's restrictions."""
    own, leads = _allowed_by_seller(key), _allowed_by_seller(lead)
    if terms.combine({name: leads[name] for name in _PASSED_ON}, own) != own:
        raise Rejected("This key may do more than yours. Ask the seller to rotate it.")


def _allowed_by_seller(key: LoadedKey) -> Terms:
    combined = terms.combine(key.customer.terms, key.sellers_terms)
    return terms.combine({**combined, **key.stored.kept_terms})


def require_not_made(lead: ApiKey, made: Sequence[ApiKey]) -> None:
    """Refuses to let a lead rotate a key that has `made` the lead's own key.

    The two keys would name each other as their maker, and so outlive the replacement of a leaked
    key that made both.
    """
    if any(each.tag == lead.tag for each in made):
        raise Rejected("Your key was made with this key. Ask the seller to rotate it.")


def require_other_key(team: Customer, ending: Sequence[ApiKey], active: Sequence[ApiKey]) -> None:
    """Refuses to end an unmanaged customer's last key, which the seller cannot replace."""
    families = {key.family for key in active} - {key.tag for key in ending}
    if not (families or team.is_managed):
        raise Rejected("This is the account's last key. Rotate it instead.")


def require_models(given: Terms, team: Customer, from_seller: Terms) -> None:
    """Refuses models that the team's terms, or the seller's terms for a member, do not allow."""
    for model in given.get("models", ()):
        if model not in (team.terms.get("models") or [model]):
            raise Rejected("The team may not call the model %(model)s.", "models", model=model)
        if model not in (from_seller.get("models") or [model]):
            raise Rejected("Only the seller can allow the model %(model)s.", "models", model=model)


def with_leads_terms(team: Customer, member: Member, given: Terms) -> Member:
    require_models(given, team, member.terms)
    if 0 < member.terms.get("expires_at", 0) < given.get("expires_at", 0):
        raise Rejected("Only the seller can allow a later day.", "expires")
    return replace(member, lead_terms={**member.lead_terms, **given})


def has_named_its_member(key: ApiKey) -> bool:
    """Whether a key's name is its member's identity, which may be numbered as in `alice (2)`."""
    return re.sub(r" \([0-9]+\)$", "", key.member) == key.name


def restores_main_key(latest: ApiKey, main_keys: Sequence[ApiKey], request: NewMember) -> bool:
    """Whether a request asks for the revoked main key, whose name has since made an ordinary
    member. `latest` is the last key with the request's name.
    """
    if not request.is_lead or not has_named_its_member(latest):
        return False
    had_name = any(each.name == request.name for each in main_keys)
    return had_name and all(each.revoked_at for each in main_keys)


def with_restrictions_of(member: Member, namesake: LoadedKey | None) -> Member:
    """Narrows a member's terms to those of the revoked key whose name it takes."""
    if namesake is None:
        return member
    return replace(
        member,
        terms=terms.narrowed(member.terms, namesake.sellers_terms),
        lead_terms=terms.narrowed(member.lead_terms, namesake.member.lead_terms),
    )


def is_created_again(old: ApiKey, request: NewMember) -> bool:
    """Whether a request with the name of an earlier key means that key's member. A name alone
    grants no role: neither another member's budget, nor the main key's rights.
    """
    return old.is_members_own and (old.member != MAIN or request.is_lead)


def without_past_expiry(
    request: NewMember, old: LoadedKey, team_keys: Sequence[LoadedKey], now_s: int
) -> NewMember:
    """Lets the seller create an expired key again, unless that would revive other keys too."""
    given = terms.given(request.restrictions)
    has_others = any(x.member.id == old.member.id and not x.key.revoked_at for x in team_keys)
    own = terms.combine(old.sellers_terms, old.member.lead_terms)["expires_at"]
    if "expires_at" in given or has_others or old.key.member == MAIN or not 0 < own <= now_s:
        return request
    return replace(request, restrictions=Restrictions(**given, expires_at=0))


def admit(
    team: Customer,
    member: Member,
    previous: StoredKey | None,
    new: NewMember,
    lead: LoadedKey | None,
) -> tuple[Member, StoredKey]:
    """Returns a member as a request to add it leaves it, and its API key without a secret.
    `previous` is the key that the new key replaces. The main key's terms are left to the caller.
    """
    if previous and not previous.revoked_at:
        raise already_member_error(member.identity or previous.name)
    given = terms.given(new.restrictions)
    digest = hashlib.sha256(f"{team.account} {member.identity}".encode()).hexdigest()
    key = StoredKey(
        require_name(new.name or f"{team.name[:50]}.{digest[:12]}"),
        team.account,
        member.id,
        tag=previous.tag if previous else member.id,
        is_lead=new.is_lead,
        made_by=lead.key.tag if lead and new.is_shown else "",
    )
    if previous and previous.acts_for:  # or its front end would escape all budgets
        require_no_budget(member.identity, new.budget)
        key = replace(key, acts_for=previous.acts_for)
    if previous and not lead:
        key = replace(key, kept_terms=terms.without(previous.kept_terms, given))
    member = replace(member, label=clean(new.label, "name") or member.label)
    if lead:
        member = replace(member, terms=terms.narrowed(member.terms, _passed_on(lead)))
        return with_leads_terms(team, member, given), key
    if not (member.identity and key.is_members_own):
        return member, replace(key, terms={**(previous.terms if previous else {}), **given})
    if member.identity == MAIN:
        return member, key
    require_models(given, team, {})
    return member.with_sellers_terms(given), key


def _passed_on(lead: LoadedKey) -> Terms:
    own = lead.sellers_terms
    return {name: own[name] for name in _PASSED_ON if own[name]}


def already_member_error(member: str) -> AlreadyTaken:
    return AlreadyTaken("%(member)s is already a member.", "member", member=member)


def team_full_error() -> Rejected:
    return Rejected(
        "A team can have at most %(most)s members, including those that were removed in the last "
        "32 days after spending. Split it into several customers.",
        most=limits.MAX_TEAM_MEMBERS,
    )


def normalize(identity: str) -> str:
    """Returns a member's identity as it is stored. E-mail addresses ignore case."""
    identity = clean(identity, "member", limits.MAX_IDENTITY_CHARACTERS)
    if identity in {"", MAIN}:
        raise Rejected("A member needs an e-mail address or another name.", "member")
    return identity.lower() if "@" in identity else identity


def clean(text: str, name: str, most: int = limits.MAX_LABEL_CHARACTERS) -> str:
    """Returns a name in any script without surplus spaces, or rejects the field `name`."""
    text = " ".join(text.split())
    if len(text) <= most * _MAX_DECOMPOSED:  # normalizing many combining marks takes seconds
        text = unicodedata.normalize("NFC", text)
    joiners = dict.fromkeys([0x200C, 0x200D])  # Persian and Indic scripts need them
    if len(text) > most or not text.translate(joiners).isprintable():
        raise Rejected("Expected at most %(most)s printable characters.", name, most=most)
    return text


def split_name(text: str, display_name: str = "") -> tuple[str, str]:
    """Returns a customer's name and display name, such as `acme-gmbh` and `Acme GmbH`."""
    shown = clean(display_name, "display_name", limits.MAX_NAME_CHARACTERS)
    text = clean(text, "name", limits.MAX_NAME_CHARACTERS)
    if not text:
        raise Rejected("A customer needs a name.", "name")
    with suppress(InvalidArgument):
        return require_name(text), shown
    plain = "".join(x for x in unicodedata.normalize("NFKD", text) if not unicodedata.combining(x))
    with suppress(InvalidArgument):
        if plain.isascii():
            return require_name("-".join(re.findall("[a-z0-9]+", plain.lower()))), shown or text
    return f"customer-{hashlib.sha256(text.encode()).hexdigest()[:8]}", shown or text


def clean_contact(text: str) -> str:
    return clean(text, "contact", limits.MAX_IDENTITY_CHARACTERS)
