"""The rules for an API key that acts for its team's members, such as a chat front end's. No I/O.

Each call of such a key names a member, whose SPEND key pays. So the ledger enforces that member's
budget and the team's limit, but could not enforce a budget of the key itself.
"""

import re
from dataclasses import replace
from typing import Final

from tallystick_gateway.customers.budgets import Budget
from tallystick_gateway.problems.errors import Rejected
from tallystick_gateway.store import terms
from tallystick_gateway.store.key_rows import ApiKey
from tallystick_gateway.store.members import MAIN

USER_FIELD: Final = "user"
HEADER_PREFIX: Final = "header:"
_HEADER: Final = re.compile(HEADER_PREFIX + " *([a-z0-9_-]{1,64})")
_SECRET_HEADERS: Final = {"authorization", "cookie", "proxy-authorization", "x-api-key"}


def read_source(text: str) -> str:
    """Returns `user` or `header:NAME` as it is stored, or "" for a key that pays for itself."""
    source = text.strip().lower()
    if source in {"", "none"}:
        return ""
    if source == USER_FIELD:
        return source
    header = _HEADER.fullmatch(source)
    if header is None or header[1] in _SECRET_HEADERS:
        raise Rejected(
            "Invalid source of the member's name: %(value)s. Expected user, none, or a header "
            "without secrets, such as header:X-OpenWebUI-User-Email.",
            value=ascii(text[:80]),
        )
    return HEADER_PREFIX + header[1]


def require_eligible(key: ApiKey, budget: Budget) -> None:
    """Checks that a key may act for members, given the budget that its own member will have."""
    if key.revoked_at or key.parent or key.member in {"", MAIN}:
        raise Rejected(
            "%(name)s is not an active member's own key. Add a member for the front end.",
            name=key.name,
        )
    require_no_budget(key.identity, budget)


def require_no_budget(member: str, budget: Budget) -> None:
    if any(amount is not None for amount in budget.values()):
        raise Rejected(
            "%(member)s cannot both act for members and have a budget of its own. Remove either.",
            member=member,
        )


def narrow(members_key: ApiKey, front_end: ApiKey) -> ApiKey:
    """Returns a member's key within a front end's terms. Each key counts its own rate limit."""
    both = terms.combine(terms.terms_of(front_end), terms.terms_of(members_key))
    return replace(members_key, **terms.without(both, ["rate_limit"]))
