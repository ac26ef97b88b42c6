"""A customer's API keys: the one that it logged in with, and that key's children."""

from typing import Final

from starlette.responses import Response

from tallystick import InvalidArgument
from tallystick.statements import reports
from tallystick.statements.reports import Dimension
from tallystick_console.console import ConsoleContext
from tallystick_console.errors import PageError
from tallystick_console.pages.forms import rejections
from tallystick_console.pages.summaries import summarize, visible_charges
from tallystick_console.web.site import PageRequest, Pages
from tallystick_console.web.text import translatable
from tallystick_gateway import limits
from tallystick_gateway.api_keys import ApiKey
from tallystick_gateway.errors import NameTaken, NotFound
from tallystick_gateway.store.logins import Role

PAGES: Final = Pages[ConsoleContext]()


@PAGES.get("/keys", Role.CUSTOMER, menu=translatable("API keys"))
def keys(console: ConsoleContext, visit: PageRequest, secret: str = "") -> Response:
    console.follower.refresh()
    selection = visible_charges(console, visit.who, visit.month())
    sums = console.follower.read(lambda x: reports.sums(x, selection, Dimension.END_USER))
    return visit.render(
        "keys",
        keys=sorted(console.own_keys(visit.who).items(), key=lambda each: each[1].revoked_at > 0),
        spent=summarize(console, sums).by(lambda group: group.end_user),
        secret=secret,
        max_label=limits.MAX_LABEL_CHARACTERS,
        agreement=console.follower.agreement(selection.accounts),
    )


@PAGES.post("/keys", Role.CUSTOMER, form_page=keys)
def create(console: ConsoleContext, visit: PageRequest) -> Response:
    parent, _ = visit.who.key, visit.gettext
    if parent is None or parent.parent:
        raise PageError(_("Only the key that you got from the seller can create keys."), 403)
    try:
        secret = console.keys.make_child(parent, visit.field("label"))
    except NameTaken:
        raise PageError(_("You already have a key with this name."), 409) from None
    except NotFound:
        raise visit.not_found() from None
    except InvalidArgument:
        message = _(
            "A name has 1 to %(length)s printable characters, and you can have %(count)s keys.",
            length=limits.MAX_LABEL_CHARACTERS,
            count=limits.MAX_CHILD_KEYS,
        )
        raise PageError(message) from None
    return keys(console, visit, secret)


@PAGES.post("/keys/revoke", Role.CUSTOMER, form_page=keys)
def revoke(console: ConsoleContext, visit: PageRequest) -> Response:
    key = _chosen(console, visit)
    with rejections(visit):
        console.run(console.customers.revoke(key.name, visit.who.actor))
    return visit.redirect("/keys", done="revoked")


@PAGES.post("/keys/rotate", Role.CUSTOMER, form_page=keys)
def rotate(console: ConsoleContext, visit: PageRequest) -> Response:
    if (key := _chosen(console, visit)).revoked_at:
        raise visit.not_found()
    return keys(console, visit, console.rotate(visit, key))


def _chosen(console: ConsoleContext, visit: PageRequest) -> ApiKey:
    for key in console.own_keys(visit.who).values():
        if key.tag == visit.field("key"):
            return key
    raise visit.not_found()
