"""A stranger's sign-up, and the seller's page that allows it."""

from contextlib import suppress
from typing import Final

from starlette.responses import Response

from tallystick import TallystickError
from tallystick_console import limits
from tallystick_console.console import ConsoleContext
from tallystick_console.errors import PageError
from tallystick_console.pages.forms import marking
from tallystick_console.web.login_pages import start_session
from tallystick_console.web.site import PageRequest, Pages
from tallystick_console.web.text import translatable
from tallystick_gateway.api_keys import hash_of
from tallystick_gateway.customers.managed import CustomerDetails
from tallystick_gateway.customers.rules import clean
from tallystick_gateway.customers.sign_up import invitation_url, look_up, open_kinds, sign_up
from tallystick_gateway.limits import MAX_SIGN_UP_DAYS, SIGN_UP_DAYS
from tallystick_gateway.problems.errors import CodeExpired, CodeNotFound, CodeUsed
from tallystick_gateway.store import sign_ups
from tallystick_gateway.store.logins import Login, Role
from tallystick_gateway.store.payments import MAX_NOTE_CHARACTERS
from tallystick_gateway.store.sign_ups import CODES, INVITATIONS

PAGES: Final = Pages[ConsoleContext]()


@PAGES.get("/sign-up")
def form(console: ConsoleContext, visit: PageRequest) -> Response:
    # An error can come after the customer was created. Only the same nonce then gets its key.
    kept = {"nonce": visit.field("nonce")} if visit.field("nonce") else {}
    kinds = open_kinds(console.database, console.settings)
    return visit.render("sign_up", kinds=kinds, secret="", **kept)


@PAGES.post("/sign-up", form_page=form)
def create(console: ConsoleContext, visit: PageRequest) -> Response:
    code, _ = visit.field("code").rpartition("#")[2], visit.gettext
    details = CustomerDetails(visit.field("name"), contact=visit.field("contact"))
    try:
        found = look_up(console.database, console.settings, code)
        if visit.viewer and visit.viewer.key and visit.viewer.key.account == found.account:
            return visit.redirect("/keys", again="shown")  # a reload must not replace the key
        customer, secret, program_secret = console.run(
            sign_up(console.customers, code, details, visit.field("nonce"))
        )
    except (CodeNotFound, CodeExpired):
        raise PageError(
            _("This code is invalid or expired. Check it for errors."), 401, field="code"
        ) from None
    except CodeUsed:
        raise PageError(_("This code has already been used."), 401, field="code") from None
    credit = None
    if found.kind == CODES and console.top_ups:
        with suppress(TallystickError):  # it is recorded, and the key must be shown
            credit = console.run(console.top_ups.redeem(code, customer.id))
    login = Login(Role.CUSTOMER, hash_of(secret))
    visit.viewer = console.identify(login)
    response = visit.render(
        "sign_up",
        secret=secret,
        program_secret=program_secret,
        credit=credit,
        is_code=found.kind == CODES,
    )
    return start_session(visit, response, login)


@PAGES.get("/invitations", Role.SELLER, menu=translatable("Sign-up"))
def invitations(console: ConsoleContext, visit: PageRequest, link: str = "") -> Response:
    database, size = console.database, limits.ROWS_PER_PAGE
    found = sign_ups.invitations(database, size, visit.number(visit.query("before")))
    names = console.customer_names(visit.who, {bytes.fromhex(each.account) for each in found})
    return visit.render(
        "invitations",
        link=link,
        kinds=open_kinds(database, console.settings),
        settings=console.settings,
        invitations=[(each, each.status(database.now_s())) for each in found],
        names={account.hex(): name for account, name in names.items()},
        following=found[-1].created_at_ns if len(found) == size else 0,
        days=(SIGN_UP_DAYS, MAX_SIGN_UP_DAYS),
    )


@PAGES.post("/invitations", Role.SELLER, form_page=invitations, shows_secret=True)
def invite(console: ConsoleContext, visit: PageRequest) -> Response:
    note = clean(visit.field("note"), "note", MAX_NOTE_CHARACTERS)
    with marking("days"):
        days = visit.number(visit.field("days"), SIGN_UP_DAYS)
    _, secret = sign_ups.invite(console.database, note, days)
    return invitations(console, visit, invitation_url(visit.base_url, secret))


@PAGES.post("/invitations/revoke", Role.SELLER, form_page=invitations)
def revoke(console: ConsoleContext, visit: PageRequest) -> Response:
    sign_ups.revoke(console.database, visit.field("invitation"))
    return visit.redirect("/invitations", done="saved")


@PAGES.post("/invitations/allow", Role.SELLER, form_page=invitations)
def allow(console: ConsoleContext, visit: PageRequest) -> Response:
    allowed = open_kinds(console.database, console.settings)
    kinds = [
        each
        for each in (INVITATIONS, CODES)
        if (visit.field(each) if visit.is_edited(each) else each in allowed)
    ]
    if kinds:
        console.customers.registrar()
    sign_ups.allow(console.database, kinds)
    return visit.redirect("/invitations", done="saved")
