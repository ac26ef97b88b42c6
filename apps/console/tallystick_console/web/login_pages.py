"""Logging in with an API key or a one-time link, and logging out."""

import re
from typing import Final

from starlette.responses import Response

from tallystick_console.errors import PageError
from tallystick_console.web import signed_links
from tallystick_console.web.site import PageRequest, Pages
from tallystick_gateway.api_keys import PREFIX, hash_of
from tallystick_gateway.store.logins import CONSOLE_PATH, LINK_LIFE_S, Login, Role

PAGES: Final = Pages[object]()
_LINKED: Final = re.compile("/(calls|customers)/[0-9a-f]{1,32}")
_WANTED: Final = "-wanted"  # the suffix of the cookie that remembers such a link


@PAGES.get("/")
def home(_: object, visit: PageRequest) -> Response:
    menu = visit.site.menu(visit.viewer)
    return visit.redirect(menu[0].path if menu else "/login")


@PAGES.get("/login")
def login_form(_: object, visit: PageRequest) -> Response:
    if visit.session and not (visit.viewer or visit.error):
        ended = visit.site.logins.resume(visit.session)
        visit.error = visit.site.explain_end(visit, ended) if ended else ""
    return visit.render("login", is_link=False)


@PAGES.get("/link")
def link_form(_: object, visit: PageRequest) -> Response:
    """Shows a button, so that a link preview does not use up the link."""
    return visit.render("login", is_link=True)


@PAGES.post("/login", form_page=login_form)
def log_in(_: object, visit: PageRequest) -> Response:
    site, secret = visit.site, visit.field("secret").removeprefix("Bearer ")
    if secret.startswith(PREFIX):
        login: Login | None = Login(Role.CUSTOMER, hash_of(secret))
    elif (link := secret.rpartition("#")[2]).startswith(signed_links.PREFIX):
        login = site.redeem_signed(visit.base_url, link)
    else:
        login = site.logins.redeem_link(link)
    return enter(visit, login)


@PAGES.post("/logout")
def log_out(_: object, visit: PageRequest) -> Response:
    visit.site.logins.end(visit.session)
    response = visit.redirect("/login")
    set_cookie(visit, response, "")
    return response


def enter(visit: PageRequest, login: Login | None) -> Response:
    """Starts a session, and redirects to its first page."""
    viewer = visit.site.identify(login) if login else None
    if viewer is None:
        if login and (reason := visit.site.explain_end(visit, login)):
            raise PageError(reason, 403)
        message = visit.gettext("This API key or link is invalid, used or expired.")
        raise PageError(message, 401)
    wanted = _LINKED.fullmatch(visit.request.cookies.get(visit.cookie_name + _WANTED, ""))
    response = visit.redirect(wanted[0] if wanted else visit.site.menu(viewer)[0].path)
    if wanted:
        set_cookie(visit, response, "", _WANTED)
    return start_session(visit, response, viewer.login)


def ask_to_log_in(visit: PageRequest) -> Response:
    """Redirects to the login, after which a link to a call or a customer is followed."""
    response = visit.redirect("/login")
    if _LINKED.fullmatch(visit.path):
        set_cookie(visit, response, visit.path, _WANTED, LINK_LIFE_S)
    return response


def start_session(visit: PageRequest, response: Response, login: Login) -> Response:
    visit.site.logins.end(visit.session)
    set_cookie(visit, response, visit.site.logins.start(login))
    return response


def set_cookie(
    visit: PageRequest, response: Response, secret: str, suffix: str = "", life_s: int | None = None
) -> None:
    """Sets the session's cookie, or the one with this `suffix`. An empty secret deletes it."""
    is_secure = visit.origin.startswith("https:")
    response.set_cookie(
        visit.cookie_name + suffix,
        secret,
        max_age=life_s if secret else 0,
        path="/" if visit.cookie_name.startswith("__Host-") else visit.site.prefix + CONSOLE_PATH,
        secure=is_secure,
        httponly=True,
        samesite="lax",  # for the return from a payment page or an identity provider
    )
