"""A customer's API keys. Its leads and the seller see all of them. Any other login sees its own
key, and that key's children.
"""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final

from starlette.responses import Response

from tallystick import InvalidArgument
from tallystick.statements import reports
from tallystick.statements.reports import Dimension
from tallystick_console.console import ConsoleContext, label_of
from tallystick_console.errors import PageError
from tallystick_console.limits import ROWS_PER_PAGE
from tallystick_console.pages.forms import added_with, customer_of, keys_to_end, stopped_keys
from tallystick_console.pages.summaries import BY_PAYER, summarize_amounts, visible_charges
from tallystick_console.web.site import LEDGER_UNREACHABLE, PageRequest, Pages
from tallystick_console.web.text import translatable
from tallystick_gateway import limits
from tallystick_gateway.api_keys import ApiKey
from tallystick_gateway.customers import rules
from tallystick_gateway.customers.lookup import Customer, Member
from tallystick_gateway.problems.errors import NameTaken, NotFound
from tallystick_gateway.store.logins import Role

PAGES: Final = Pages[ConsoleContext]()
_SELLERS_PATH: Final = "/customers/{account}/keys"


@PAGES.get(_SELLERS_PATH, Role.SELLER)
@PAGES.get("/keys", Role.CUSTOMER, menu=translatable("API keys"))
def keys(
    console: ConsoleContext,
    visit: PageRequest,
    secret: str = "",
    added: Sequence[Member] = (),
    *,
    is_expired: bool = False,
) -> Response:
    viewer = visit.who
    team = _team(console, visit)
    visible = _visible_keys(console, visit)
    found = _search(visit, visible)
    start = visit.number(visit.query("start"))
    end = start + ROWS_PER_PAGE
    console.follower.refresh()
    selection = replace(visible_charges(console, viewer, visit.month()), customers=[team.id])
    agreement = console.follower.agreement(selection.accounts)
    sums = console.follower.read(
        lambda x: reports.sums(x, selection, Dimension.END_USER, *BY_PAYER)
    )
    return visit.render(
        "keys",
        team=team,
        path=_path(visit),
        keys=found[start:end],
        following=end if len(found) > end else 0,
        has_search=len(visible) > ROWS_PER_PAGE,
        labels={tag: label_of(key) for tag, key in visible.items()},
        may_rotate=partial(rules.may_rotate, viewer.actor),
        may_revoke=partial(rules.may_revoke, viewer.actor),
        spent=summarize_amounts(console, sums).by(lambda group: (group.end_user or b"").hex()),
        secret=secret,
        added=added,
        stopped=stopped_keys(console, visit, team) if secret else (),
        is_expired=is_expired,
        max_label=limits.MAX_LABEL_CHARACTERS,
        now_ns=console.database.now_ns(),
        agreement=agreement,
    )


@PAGES.post("/keys", Role.CUSTOMER, form_page=keys, shows_secret=True)
def create(console: ConsoleContext, visit: PageRequest) -> Response:
    parent, _ = visit.who.key, visit.gettext
    if parent is None or parent.parent:
        raise PageError(_("Only the key that you got from the seller can create keys."), 403)
    try:
        secret = console.run(console.customers.add_child(parent, visit.field("label")))
    except NameTaken:
        raise PageError(_("You already have a key with this name."), 409, field="label") from None
    except NotFound:
        raise visit.not_found() from None
    except InvalidArgument:
        message = _(
            "A name has 1 to %(length)s printable characters, and you can have %(count)s keys.",
            length=limits.MAX_LABEL_CHARACTERS,
            count=limits.MAX_CHILD_KEYS,
        )
        raise PageError(message, field="label") from None
    return keys(console, visit, secret)


@PAGES.post(f"{_SELLERS_PATH}/revoke", Role.SELLER, form_page=keys)
@PAGES.post("/keys/revoke", Role.CUSTOMER, form_page=keys)
def revoke(console: ConsoleContext, visit: PageRequest) -> Response:
    key = _chosen(console, visit)
    if not key.revoked_at:  # otherwise, its name may now be another key's
        # The key has then stopped, and a gateway later ends its SPEND key on the ledger.
        with suppress(*LEDGER_UNREACHABLE):
            console.run(console.customers.revoke(key.name, by=visit.who.actor))
    return visit.redirect(_path(visit), done="revoked")


@PAGES.post(f"{_SELLERS_PATH}/rotate", Role.SELLER, form_page=keys, shows_secret=True)
@PAGES.post("/keys/rotate", Role.CUSTOMER, form_page=keys, shows_secret=True)
def rotate(console: ConsoleContext, visit: PageRequest) -> Response:
    key = _chosen(console, visit)
    if key.revoked_at:
        raise visit.not_found()
    added = added_with(console, visit, key)
    secret = console.rotate(visit, key, keys_to_end(visit))
    return keys(console, visit, secret, added, is_expired=not key.is_valid)


def _team(console: ConsoleContext, visit: PageRequest) -> Customer:
    own = visit.who.key
    return customer_of(console, visit, own.account if own else visit.request.path_params["account"])


def _path(visit: PageRequest) -> str:
    return "/keys" if visit.who.key else _SELLERS_PATH.format_map(visit.request.path_params)


def _visible_keys(console: ConsoleContext, visit: PageRequest) -> dict[str, ApiKey]:
    if visit.who.key and not visit.who.is_lead:
        return console.lookup.family_of(visit.who.key)
    return console.lookup.keys_of(_team(console, visit))


def _search(visit: PageRequest, visible: dict[str, ApiKey]) -> list[ApiKey]:
    """Returns the keys that match the query: the visitor's own first, and revoked keys last."""
    text = visit.query("search").casefold()
    own_tag = visit.who.key.tag if visit.who.key else ""
    found = [x for x in visible.values() if text in f"{x.name} {x.label} {x.identity}".casefold()]
    return sorted(found, key=lambda key: (key.revoked_at > 0, key.family != own_tag))


def _chosen(console: ConsoleContext, visit: PageRequest) -> ApiKey:
    key = _visible_keys(console, visit).get(visit.field("key"))
    if key is None:
        raise visit.not_found()
    return key
