"""The ASGI application of a console, and the checks that each request passes before its page.

In order: the host (against DNS rebinding), the origin of a POST (against cross-site requests), the
session, the rate limits, and the role. Only POST changes anything, and the return from an identity
provider.
"""

import asyncio
import ipaddress
import logging
import socket
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Hashable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from typing import Any, Final, TypeVar
from urllib.parse import parse_qsl, urlsplit

import uvicorn
from starlette.applications import Starlette
from starlette.requests import ClientDisconnect, Request
from starlette.responses import PlainTextResponse, RedirectResponse, Response
from starlette.routing import Mount, Route
from starlette.staticfiles import StaticFiles
from starlette.types import Message, Receive, Scope, Send

from tallystick import (
    FundsRefused,
    OutcomeUnknown,
    RecordRefused,
    TallystickError,
    UnknownKey,
)
from tallystick.errors import AccessDenied
from tallystick.statements.internal import OldChargesUnreadable
from tallystick_console import limits
from tallystick_console.errors import PageError
from tallystick_console.web import login_pages, text
from tallystick_console.web.rejections import rejections
from tallystick_console.web.repeated_forms import run_once
from tallystick_console.web.site import LEDGER_UNREACHABLE, Page, PageRequest, Site, Viewer
from tallystick_gateway.isolation.fairness import RateLimit
from tallystick_gateway.problems.errors import DatabaseUnavailable, log_bug
from tallystick_gateway.store.audit_log import acting_as
from tallystick_gateway.store.logins import CONSOLE_PATH

_LOG: Final = logging.getLogger("tallystick.console")
_T = TypeVar("_T")
_POLICY: Final = (
    "default-src 'none'; style-src 'self'; script-src 'self'; img-src 'self'; "
    "form-action 'self'; base-uri 'none'; frame-ancestors 'none'"
)
_HEADERS: Final = [
    (b"content-security-policy", _POLICY.encode()),
    (b"cross-origin-opener-policy", b"same-origin"),
    (b"cross-origin-resource-policy", b"same-origin"),
    (b"referrer-policy", b"same-origin"),  # with no-referrer, browsers send `Origin: null`
    (b"x-content-type-options", b"nosniff"),
]
_YEAR_S: Final = 365 * 86_400


class ConsoleApp:
    """Serves a site. Each page is called with `context`."""

    def __init__(self, site: Site, context: object) -> None:
        self._site = site
        self._context = context
        self._threads = ThreadPoolExecutor(limits.PAGE_THREADS, "page")
        self._failed_logins = RateLimit(limits.MAX_FAILED_LOGINS_PER_MINUTE)
        self._requests = RateLimit(limits.MAX_REQUESTS_PER_MINUTE)
        self._running: Counter[Hashable] = Counter()
        self._turn = asyncio.Condition()
        self._replays: dict[tuple[Hashable, ...], tuple[float, asyncio.Future[Response]]] = {}
        missing = Page("GET", "/{path:path}", frozenset(), _not_found_page)
        pages = [
            Route(CONSOLE_PATH + page.path, partial(self._serve, page), methods=[page.method])
            for page in (*login_pages.PAGES, *site.pages, missing)
        ]
        static = Mount(f"{CONSOLE_PATH}/static", StaticFiles(directory=text.PACKAGE / "static"))
        home = partial(self._serve, login_pages.PAGES[0])
        self._app = Starlette(routes=[static, Route("/", home), Route(CONSOLE_PATH, home), *pages])

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        is_static = scope["path"].startswith(f"{CONSOLE_PATH}/static/")

        async def send_with_headers(message: Message) -> None:
            if message["type"] == "http.response.start":
                may_cache = is_static and message["status"] in {200, 304}
                caching = b"cache-control", b"max-age=86400" if may_cache else b"no-store"
                message["headers"] = [*message["headers"], *_HEADERS, caching]
            await send(message)

        with suppress(ClientDisconnect):
            await self._app(scope, receive, send_with_headers)

    async def serve(self, listening: socket.socket) -> None:
        """Serves requests until SIGTERM or SIGINT."""
        config = uvicorn.Config(
            self,
            access_log=False,
            interface="asgi3",
            lifespan="off",
            log_config=None,
            log_level="error",
            proxy_headers=False,
            server_header=False,
            timeout_graceful_shutdown=int(limits.LEDGER_DEADLINE_S),
            ws="none",
        )
        await uvicorn.Server(config).serve([listening])

    async def _serve(self, page: Page[Any], request: Request) -> Response:
        if not self._is_own_host(request.headers.get("host", "")):
            advice = self._site.url or "localhost, or set `url` in the console's settings"
            return PlainTextResponse(f"Unknown host. Open the console at {advice}.\n", 421)
        visit = PageRequest(self._site, request, menu_group=page.group)
        try:
            if page.method == "POST":
                _require_same_origin(visit)
                most = limits.MAX_FILE_FORM_BYTES if page.has_file else limits.MAX_FORM_BYTES
                body = await read_body(visit, most)
                visit.form = dict(parse_qsl(body.decode(errors="replace")))
            if visit.session and (
                login := await self._run(self._site.logins.resume, visit.session)
            ):
                visit.viewer = await self._run(self._site.identify, login)
            response = await self._admit(page, visit)
        except ClientDisconnect:
            raise
        except Exception as error:  # noqa: BLE001 - uvicorn would log its message
            response = await self._run(_error_page, visit, error)
        if visit.query("lang") in text.LANGUAGES:
            path = self._site.prefix + CONSOLE_PATH
            response.set_cookie("language", visit.language, _YEAR_S, path=path)
        return response

    async def _admit(self, page: Page[Any], visit: PageRequest) -> Response:
        viewer, is_login = visit.viewer, page.is_login
        caller = self._address(visit.request)
        if viewer is not None and not is_login:
            caller = viewer.budget
        if self._requests.wait_s(caller):
            raise _rate_limit_error(visit)
        self._requests.add(caller)
        if page.roles and viewer is None:
            return login_pages.ask_to_log_in(visit)
        if page.roles and visit.who.role not in page.roles:
            raise visit.not_found()
        respond = partial(self._respond_with_slot, caller, page, visit)
        is_replayed = visit.field("nonce") and (page.roles or is_login)
        return await (self._run_idempotently(visit, respond) if is_replayed else respond())

    async def _respond_with_slot(
        self, caller: Hashable, page: Page[Any], visit: PageRequest
    ) -> Response:
        """An address's logins run one at a time, so that each sees the failures before it."""
        is_login = page.is_login
        most = 1 if is_login else limits.MAX_RUNNING_EACH
        async with self._turn:
            await self._turn.wait_for(lambda: self._running[caller] < most)
            self._running[caller] += 1
        try:
            is_blocked = is_login and self._failed_logins.wait_s(caller)
            # Valid keys and links still work, so that nobody can lock out others at its address.
            # They have at least 128 random bits, so guessing gains nothing.
            response = await self._run(self._respond, page, visit)
            if is_login and response.status_code == 401:
                if is_blocked:
                    raise _rate_limit_error(visit)
                self._failed_logins.add(caller)
            return response
        finally:
            async with self._turn:
                self._running -= Counter([caller])
                self._turn.notify_all()

    async def _run_idempotently(
        self, visit: PageRequest, respond: Callable[[], Awaitable[Response]]
    ) -> Response:
        """Answers a double click with the first response, which the browser has dropped. Any later
        repetition is left to `run_once`.
        """
        now, whose = time.monotonic(), visit.viewer.budget if visit.viewer else None
        recent = [each for each in self._replays.items() if each[1][0] > now]
        self._replays = dict(recent)
        for oldest in [key for key, _ in recent if key[0] == whose][: -limits.MAX_REPLAYS_EACH]:
            del self._replays[oldest]
        key = whose, visit.session, visit.request.url.path, *visit.form.items()
        if key not in self._replays:
            self._replays[key] = now + limits.REPLAY_S, asyncio.ensure_future(respond())
        is_kept = False
        try:
            response = await asyncio.shield(self._replays[key][1])
            is_kept = response.status_code < 400
            return response
        finally:
            if not is_kept:
                self._replays.pop(key, None)

    def _respond(self, page: Page[Any], visit: PageRequest) -> Response:
        try:
            with acting_as(_actor(visit.viewer)), rejections(visit):
                return run_once(page, visit, partial(page.handler, self._context, visit))
        except TallystickError as error:
            if page.form_page is None:
                raise
            problem = _to_page_error(visit, error)
        visit.error, visit.error_field = problem.message, problem.field
        response = page.form_page(self._context, visit)
        response.status_code = problem.status
        return response

    async def _run(self, work: Callable[..., _T], *arguments: object) -> _T:
        return await asyncio.get_running_loop().run_in_executor(self._threads, work, *arguments)

    def _is_own_host(self, host: str) -> bool:
        if self._site.url is not None:
            return host.lower() == urlsplit(self._site.url).netloc
        with suppress(ValueError):
            parts = urlsplit(f"//{host}")
            if parts.netloc == host and parts.username is None and parts.port != 0:
                return parts.hostname == "localhost" or bool(
                    ipaddress.ip_address(parts.hostname or "")
                )
        return False

    def _address(self, request: Request) -> Hashable:
        """Returns the client's address, or for IPv6 its /64 network, which one client can fill."""
        address = request.client.host if request.client else ""
        if self._site.is_forwarded:
            address = request.headers.get("x-tallystick-client", "")
        with suppress(ValueError):
            parsed = ipaddress.IPv6Address(address)
            return parsed.ipv4_mapped or int(parsed) >> 64
        return address


async def read_body(visit: PageRequest, limit: int) -> bytes:
    body = b""
    async for chunk in visit.request.stream():
        body += chunk
        if len(body) > limit:
            raise PageError(visit.gettext("The request is too large."), 413)
    return body


def _actor(viewer: Viewer | None) -> str:
    if viewer is None:
        return "visitor"
    name = viewer.key.name if viewer.key else viewer.name
    return ":".join(filter(None, (viewer.role, name, viewer.login.person)))


def _require_same_origin(visit: PageRequest) -> None:
    headers = visit.request.headers
    source = headers.get("sec-fetch-site")
    if source != "same-origin" and (source or headers.get("origin") != visit.origin):
        raise PageError(visit.gettext("This form was sent from another site."), 403)


def _rate_limit_error(visit: PageRequest) -> PageError:
    return PageError(visit.gettext("Too many attempts. Wait for a minute."), 429)


def _not_found_page(_: object, visit: PageRequest) -> Response:
    """The address of a form's result leads back to the form."""
    is_form = any(page.matches("POST", visit.path) for page in visit.site.pages)
    if is_form and (url := visit.url_above()):
        return RedirectResponse(url, 303)
    raise visit.not_found()


def _error_page(visit: PageRequest, error: Exception) -> Response:
    problem = _to_page_error(visit, error)
    visit.error = ""
    response = visit.render("error", problem=problem)
    response.status_code = problem.status
    return response


def _to_page_error(visit: PageRequest, error: Exception) -> PageError:
    """Returns an error in the visitor's language, without details that are not the visitor's.

    Logs the reason for a server error.
    """
    problem = _translate_error(visit, error)
    if problem.status > 500:  # `log_bug` has logged a 500
        reason = problem.reason or f"{type(error).__name__}: {error}"
        _LOG.warning("%d for the console's page %a: %s", problem.status, visit.path[:100], reason)
    return problem


def _translate_error(visit: PageRequest, error: Exception) -> PageError:
    _ = visit.gettext
    if isinstance(error, PageError):
        return error
    for kinds, status, message in (
        (OutcomeUnknown, 503, _("The ledger did not confirm this in time. It is safe to retry.")),
        (LEDGER_UNREACHABLE, 503, _("The ledger is unreachable. Try again shortly.")),
        (
            OldChargesUnreadable,
            503,
            _(
                "Older calls cannot be read in full: there are too many, or a provider has revoked "
                "its key. Filter the list of calls by day, provider or customer."
            ),
        ),
        (DatabaseUnavailable, 503, _("The database is unreachable. Try again shortly.")),
        ((AccessDenied, UnknownKey), 403, _("The ledger key that this needs has been revoked.")),
        (FundsRefused, 409, _("The ledger refused this, because the funds are not available.")),
    ):
        if isinstance(error, kinds):
            return PageError(message, status)
    if isinstance(error, RecordRefused):
        _LOG.warning("409 for the console's page %a: %s", visit.path[:100], error.code)
        return PageError(_("The ledger refused this. The gateway's log has the reason."), 409)
    if isinstance(error, TallystickError):
        _LOG.error("500 for the console's page %a: %s", visit.path[:100], error.code)
    log_bug(error)
    return PageError(_("Something went wrong on our side."), 500)
