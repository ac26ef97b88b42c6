"""Logging in through an OpenID Connect provider.

It starts with a link, because the content security policy lets no form redirect to another site.
"""

import logging
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from typing import Final

from starlette.responses import RedirectResponse, Response

from tallystick.environment import MACHINE
from tallystick_console import limits
from tallystick_console.console import ConsoleContext
from tallystick_console.errors import IdentityProviderError, PageError
from tallystick_console.web.login_pages import enter, set_cookie
from tallystick_console.web.site import PageRequest, Pages
from tallystick_gateway.customers import people
from tallystick_gateway.customers.matching import Person
from tallystick_gateway.settings.oidc import Oidc
from tallystick_gateway.store.admission import count_call
from tallystick_gateway.store.audit_log import acting_as
from tallystick_gateway.store.logins import CONSOLE_PATH, Login

PAGES: Final = Pages[ConsoleContext]()
_LOG: Final = logging.getLogger("tallystick.console")
_CALLBACK: Final = "/oidc/callback"
_COOKIE: Final = "-oidc"


@PAGES.get("/oidc")
def start(console: ConsoleContext, visit: PageRequest) -> Response:
    """The parameter `as` chooses one of a person's roles, or a team by its account."""
    if console.identity_provider is None:
        return visit.redirect("/login")
    choice = visit.query("as")[:32]
    flow = f"{MACHINE.random_bytes(32).hex()}.{choice.encode().hex()}"
    with _provider_errors(visit):
        url = console.identity_provider.authorization_url(_callback_url(visit), flow)
    response = RedirectResponse(url, 303)
    set_cookie(visit, response, flow, _COOKIE, limits.OIDC_FLOW_S)
    return response


@PAGES.get(_CALLBACK)
def finish(console: ConsoleContext, visit: PageRequest) -> Response:
    provider, _ = console.identity_provider, visit.gettext
    if provider is None:
        return visit.redirect("/login")
    flow, state = visit.request.cookies.get(visit.cookie_name + _COOKIE, ""), visit.query("state")
    stale = PageError(_("This login has expired, or was started in another browser."), 401)
    if not (flow and provider.is_state(flow, state)):
        raise stale
    with _provider_errors(visit):
        if not visit.query("code"):
            raise IdentityProviderError(
                f"{visit.query('error')} {visit.query('error_description')}"
            )
        claims = provider.claims(_callback_url(visit), flow, visit.query("code"))
    if count_call(console.database, f"oidc {state}", limits.OIDC_REPLAY_S)[0] > 1:
        raise stale
    person = Person.of(claims, provider.settings)
    with acting_as(f"oidc:{person.title.removeprefix('oidc:')}"):
        access = people.access_of(person, provider.settings, console.database)
        people.end_lost_sessions(console.customers, person, access)
        if provider.settings.groups_claim not in claims:
            raise _no_groups_error(visit, provider.settings, claims)
        response = _log_in(console, visit, person, access, flow.partition(".")[2])
    set_cookie(visit, response, "", _COOKIE)
    return response


def _log_in(
    console: ConsoleContext, visit: PageRequest, person: Person, access: people.Access, choice: str
) -> Response:
    roles, teams = access.roles, [*access.teams.values()]
    if choice:
        roles = [x for x in roles if x.encode().hex() == choice]
        teams = [x for x in teams if x.team.account.encode().hex() == choice]
    if len(roles) + len(teams) > 1:
        return visit.render("choose_login", roles=roles, teams=[each.team for each in teams])
    if roles:
        return enter(visit, Login(roles[0], person=person.title, person_id=person.id))
    if teams:
        return enter(visit, console.run(people.member_login(console.customers, person, teams[0])))
    _LOG.warning("%a has no access with the groups %.500a.", person.title, sorted(person.groups))
    raise PageError(visit.gettext("None of your groups has access. Ask the seller."), 403)


def _no_groups_error(visit: PageRequest, settings: Oidc, claims: Collection[str]) -> PageError:
    _LOG.warning(
        "A login has no claim %a, only %.500a. Check groups_claim and scopes. Google sends no "
        "groups (use hd), and Entra ID none for a person with more than 200 (use roles).",
        settings.groups_claim,
        sorted(claims),
    )
    message = visit.gettext(
        "Your identity provider has sent no groups in the claim %(claim)s. Ask the seller.",
        claim=settings.groups_claim,
    )
    return PageError(message, 403)


def _callback_url(visit: PageRequest) -> str:
    return f"{visit.base_url}{CONSOLE_PATH}{_CALLBACK}"


@contextmanager
def _provider_errors(visit: PageRequest) -> Iterator[None]:
    _ = visit.gettext
    try:
        yield
    except IdentityProviderError as error:
        reason = f"{error.message!a:.300}"
        if error.is_down:
            message = _("The identity provider is unreachable. Try again shortly.")
            raise PageError(message, 503, reason) from None
        _LOG.warning("A login with OpenID Connect failed: %s", reason)
        raise PageError(_("The identity provider did not confirm this login."), 401) from None
