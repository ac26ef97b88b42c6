"""Tells the seller where a request that succeeded may not have done what was meant. It blocks."""

from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

from tallystick import AccountId
from tallystick.texts.address_book import AddressBook, load_book
from tallystick.texts.escaping import for_terminal
from tallystick_gateway.customers.discounts import routes_on_sale
from tallystick_gateway.customers.enrolment import payer_warning
from tallystick_gateway.customers.rules import has_named_its_member
from tallystick_gateway.problems.errors import ConfigurationError
from tallystick_gateway.settings import Settings
from tallystick_gateway.store import terms
from tallystick_gateway.store.api_keys import MAIN, ApiKey, ApiKeys, Restrictions
from tallystick_gateway.store.key_rows import why_unusable

_MAX_NAMED: Final = 10


def gateways_address_book(directory: Path) -> AddressBook | None:
    """Returns the address book of a gateway's profile, or None if that cannot be read."""
    with suppress(ConfigurationError):
        if profile := Settings.load(directory).profile:
            return load_book(profile if profile.is_dir() else profile.parent)
    return None


def after_adding(keys: ApiKeys, name: str, *, has_mandates: bool = False) -> str | None:
    """Returns the warnings about the API key that was just created as `name`, or None.

    `has_mandates` is whether the request has named the mandates under which the key pays.
    """
    *earlier, key = keys.select(name=name)  # in order of creation, so the new key is last
    found = _unusable(keys, [key]) + unknown_names(keys, key)
    if has_mandates:
        book = gateways_address_book(keys.database.directory)
        if warning := payer_warning(book, AccountId(bytes.fromhex(key.account))):
            found.append(warning)
    # A seller who reuses a name probably expects a key like the earlier one. Warn if the new key
    # is an ordinary member's, but the name was that of the team's main key or of a copy of a key.
    earlier = [each for each in earlier if each.account == key.account]
    if earlier and has_named_its_member(key):
        if _was_revoked_main_key(keys, earlier):
            found.append(
                f"{name} is an ordinary member. For a new main key, revoke {name}, and create it "
                "again as a lead (`--lead` or `is_lead`)."
            )
        elif not (earlier[-1].is_members_own or earlier[-1].parent):  # which leaves only a copy
            found.append(f"{name} is a new member, and not a copy as before. For a copy, use like.")
    return " ".join(found) or None


def after_change(keys: ApiKeys, key: ApiKey, restrictions: Restrictions) -> str | None:
    """The restrictions of a member's own key reach its copies, and the main key's reach all."""
    if not terms.given(restrictions) or key.revoked_at:
        return None
    affected = [key]
    if key.member:
        equal = {"account": key.account} if key.member == MAIN else {"member_id": key.member_id}
        affected = keys.select(parent="", revoked_at=0, **equal)
    found = _unusable(keys, affected) + unknown_names(keys, restrictions)
    copies = [x.name for x in affected if x.member_id == key.member_id and x.id != key.id]
    if copies and any(terms.given(restrictions).values()):
        found.append(f"The restrictions also apply to its copies: {_listed(copies)}.")
    return " ".join(found) or None


def unknown_names(keys: ApiKeys, allowed: ApiKey | Restrictions) -> list[str]:
    """Returns a warning for the allowed models, and for the providers, that the gateway lacks."""
    if not (allowed.models or allowed.providers):
        return []
    try:
        sold = routes_on_sale(keys.database, Settings.load(keys.database.directory))
    except ConfigurationError:  # keys can be changed without valid settings
        return []
    unknown = {
        "model": {*(allowed.models or ())} - {model for model, _, _ in sold},
        "provider": {*(allowed.providers or ())} - {provider for _, _, provider in sold},
    }
    return [
        f"The gateway has no {kind} named {for_terminal(_listed(sorted(names)))}. Use the exact "
        "names in /v1/models."
        for kind, names in unknown.items()
        if names
    ]


def _was_revoked_main_key(keys: ApiKeys, earlier: Iterable[ApiKey]) -> bool:
    main = next((each for each in earlier if each.member == MAIN), None)
    return main is not None and not keys.select(tag=main.tag, revoked_at=0)


def _unusable(keys: ApiKeys, candidates: Iterable[ApiKey]) -> list[str]:
    names: dict[str, list[str]] = {}
    for key in candidates:
        if reason := why_unusable(key, keys.database.now_s()):
            names.setdefault(reason, []).append(key.name)
    return [f"{_listed(each)} can make no call, because {why}." for why, each in names.items()]


def _listed(names: list[str]) -> str:
    more = len(names) - _MAX_NAMED
    return ", ".join(names[:_MAX_NAMED]) + (f" and {more} more" if more > 0 else "")
