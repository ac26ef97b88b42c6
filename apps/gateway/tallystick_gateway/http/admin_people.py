"""The admin API's endpoints for sign-up invitations and customers' logins."""

from asyncio import to_thread
from typing import Final, Literal

from pydantic import StrictInt

from tallystick.texts.settings_files import Section
from tallystick_gateway import limits
from tallystick_gateway.apis.json_codec import Json
from tallystick_gateway.customers.logins import customer_login, origin_of
from tallystick_gateway.customers.rules import clean
from tallystick_gateway.customers.sign_up import invitation_url
from tallystick_gateway.http.admin_routes import PAGED, AdminCall, AdminRoutes, PageOf, Reply
from tallystick_gateway.store import sign_ups
from tallystick_gateway.store.admin_tokens import AdminScope
from tallystick_gateway.store.logins import LINK_LIFE_S, Login, Logins
from tallystick_gateway.store.payments import MAX_NOTE_CHARACTERS

ROUTES: Final = AdminRoutes()


class NewInvitation(Section):
    note: str = ""
    days: StrictInt = limits.SIGN_UP_DAYS


class NewLogin(Section):
    customer: str
    member: str | None = None
    person: str = ""


class Invitation(Reply):
    id: str
    note: str
    status: Literal["open", "used", "revoked", "expired"]
    expires_at: int
    account: str | None
    cursor: str


class AddedInvitation(Invitation):
    url: str


class Link(Reply):
    url: str
    expires_at: int


@ROUTES.add("POST /logins", AdminScope.LOGINS_WRITE, Link)
async def add_login(call: AdminCall, given: NewLogin) -> Json:
    """Creates a one-time link that logs a customer, or one of its members, in to the console."""
    login = await to_thread(customer_login, call.keys, given.customer, given.member, given.person)
    return await link_to(call, login)


@ROUTES.add("GET /invitations", AdminScope.CUSTOMERS_READ, PageOf[Invitation], PAGED)
async def list_invitations(call: AdminCall) -> Json:
    """Lists the invitations to sign up as a customer, newest first."""
    before = call.exchange.number("cursor", 0, 2**63 - 1)
    found = await to_thread(sign_ups.invitations, call.database, call.limit, before)
    return call.page([_describe(call, each) for each in found], "cursor")


@ROUTES.add("POST /invitations", AdminScope.CUSTOMERS_WRITE, AddedInvitation)
async def add_invitation(call: AdminCall, given: NewInvitation) -> Json:
    """Creates an invitation to sign up as a customer. It works while the seller allows that."""
    origin, note = origin_of(call.settings), clean(given.note, "note", MAX_NOTE_CHARACTERS)
    new, secret = await to_thread(sign_ups.invite, call.database, note, given.days)
    return _describe(call, new) | {"url": invitation_url(origin, secret)}


@ROUTES.add("DELETE /invitations/{name}", AdminScope.CUSTOMERS_WRITE, Invitation)
async def revoke_invitation(call: AdminCall, name: str) -> Json:
    """Revokes an unused invitation by its id."""
    return _describe(call, await to_thread(sign_ups.revoke, call.database, name))


async def link_to(call: AdminCall, login: Login) -> Json:
    origin, expires_at = origin_of(call.settings), call.database.now_s() + LINK_LIFE_S
    url = await to_thread(Logins(call.database).create_link, origin, login)
    return {"url": url, "expires_at": expires_at}


def _describe(call: AdminCall, invitation: sign_ups.SignUp) -> Json:
    return {name: getattr(invitation, name) for name in ("id", "note", "expires_at")} | {
        "status": invitation.status(call.database.now_s()),
        "account": invitation.account or None,
        "cursor": str(invitation.created_at_ns),
    }
