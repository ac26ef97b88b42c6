"""A console's pages, who may open each, and what a page knows about its request.

    PAGES = Pages[ConsoleContext]()

    @PAGES.get("/keys", Role.CUSTOMER, menu=translatable("API keys"))
    def keys(console: ConsoleContext, visit: PageRequest) -> Response: ...

Pages block, and run in threads. A page without roles is public.
"""

from collections.abc import Callable, Hashable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import date, timedelta, tzinfo
from functools import cached_property
from typing import Any, Final, Generic, TypeVar
from urllib.parse import urlencode, urlsplit

from starlette.requests import Request
from starlette.responses import HTMLResponse, RedirectResponse, Response
from starlette.routing import compile_path

from tallystick import AccountId, ConnectionFailed, NoLeader, Overloaded
from tallystick.environment import MACHINE
from tallystick.texts.timestamps import format_instant, in_zone, start_of
from tallystick_console.errors import PageError
from tallystick_console.web import text
from tallystick_gateway.api_keys import ApiKey
from tallystick_gateway.billing.payer import Payer
from tallystick_gateway.customers.rules import Actor
from tallystick_gateway.store.logins import CONSOLE_PATH, Login, Logins, Role

LEDGER_UNREACHABLE: Final = (ConnectionFailed, NoLeader, Overloaded)
_YEARS: Final = range(1971, 2200)
_C = TypeVar("_C")
_T = TypeVar("_T")


@dataclass(frozen=True, slots=True)
class Viewer:
    """Who is logged in: a customer with its API key, a provider with its account, or staff."""

    login: Login
    name: str = ""
    key: ApiKey | None = None
    payer: Payer | None = None
    account: AccountId | None = None

    @property
    def role(self) -> Role:
        return self.login.role

    @property
    def actor(self) -> Actor | None:
        """Who asks for a change to a team: a customer's login, or None for the seller."""
        return Actor(self.key, self.is_lead, bool(self.login.person_id)) if self.key else None

    @property
    def is_lead(self) -> bool:
        """Whether it may manage its team, and see all of the team's calls."""
        return bool(self.key and (self.key.is_lead or self.login.is_lead))

    @property
    def budget(self) -> Hashable:
        """What limits count by. A key's children share one, so that more keys do not get more
        requests. It is not their parent's, which must always be able to revoke them.
        """
        return (self.key.family, bool(self.key.parent)) if self.key else self.login


@dataclass(frozen=True, slots=True)
class Page(Generic[_C]):
    """A route. `menu` names it in the menu. `form_page` shows a POST's errors beside its form."""

    method: str
    path: str
    roles: frozenset[Role]
    handler: Callable[[_C, "PageRequest"], Response]
    menu: str = ""
    form_page: Callable[[_C, "PageRequest"], Response] | None = None
    has_file: bool = False  # so its form may be larger
    shows_secret: bool = False  # so it cannot redirect after its change
    is_for_leads: bool = False  # only they have it in their menu
    menu_role: Role | None = None  # likewise
    group: str = ""  # its part of the seller's menu

    def matches(self, method: str, path: str) -> bool:
        return method == self.method and bool(compile_path(self.path)[0].match(path))

    @property
    def is_login(self) -> bool:
        """Whether it is a public form that takes a secret. It answers 401 to a wrong one."""
        return self.form_page is not None and not self.roles


class Pages(list[Page[_C]]):
    def get(
        self,
        path: str,
        *roles: Role,
        menu: str = "",
        is_for_leads: bool = False,
        menu_role: Role | None = None,
    ) -> Callable[[_T], _T]:
        return self._page_decorator(
            "GET", path, roles, menu=menu, is_for_leads=is_for_leads, menu_role=menu_role
        )

    def post(
        self,
        path: str,
        *roles: Role,
        form_page: Callable[[_C, "PageRequest"], Response] | None = None,
        has_file: bool = False,
        shows_secret: bool = False,
    ) -> Callable[[_T], _T]:
        return self._page_decorator(
            "POST", path, roles, form_page=form_page, has_file=has_file, shows_secret=shows_secret
        )

    def _page_decorator(
        self,
        method: str,
        path: str,
        roles: Sequence[Role],
        **more: Any,  # noqa: ANN401 - fields of `Page`
    ) -> Callable[[Any], Any]:
        def add(handler: Callable[[_C, PageRequest], Response]) -> object:
            self.append(Page(method, path, frozenset(roles), handler, **more))
            return handler

        return add


@dataclass(frozen=True, slots=True)
class Site:
    """What differs between the gateway's console and the auditor's.

    Attributes:
        title: The name at the top of each page.
        zone: Defines days and months.
        url: The public address; None to accept only localhost and IP addresses as the host.
        logins: The links and sessions.
        identify: Returns the viewer of a session, or None if its key or provider is gone.
        pages: All pages but those for logging in. The first that a role may open is its home.
        notice: A line at the top of each page.
        is_forwarded: Whether a gateway forwards the requests. Then customers can log in.
        values: Variables of all templates.
        now_ns: The clock.
        redeem_signed: Returns the login of a provider's own link, given the address and the secret.
        explain_end: Returns what a login that no longer has a viewer may learn about the reason.
    """

    title: str
    zone: tzinfo
    url: str | None
    logins: Logins
    identify: Callable[[Login], Viewer | None]
    pages: Sequence[Page[Any]]
    notice: str = ""
    is_forwarded: bool = False
    values: Mapping[str, object] = field(default_factory=dict)
    now_ns: Callable[[], int] = MACHINE.now_ns
    redeem_signed: Callable[[str, str], Login | None] = lambda _url, _secret: None
    explain_end: Callable[["PageRequest", Login], str] = lambda _visit, _login: ""

    @property
    def prefix(self) -> str:
        """The path of `url`, which a proxy removes from each request."""
        return urlsplit(self.url or "").path

    def menu(self, viewer: Viewer | None) -> list[Page[Any]]:
        is_lead = bool(viewer and viewer.is_lead)
        listed = (x for x in self.pages if x.menu and (is_lead or not x.is_for_leads))
        role = viewer.role if viewer else None
        return [
            x for x in listed if not x.roles or (role in x.roles and x.menu_role in {None, role})
        ]

    def menu_groups(self, viewer: Viewer | None) -> dict[str, list[Page[Any]]]:
        """Returns the seller's menu by group. The other roles' menus are short, and have none."""
        groups: dict[str, list[Page[Any]]] = {}
        if viewer and viewer.role is Role.SELLER:
            for page in self.menu(viewer):
                groups.setdefault(page.group, []).append(page)
        return groups


@dataclass(frozen=True, slots=True)
class Period:
    """Whole days of one time zone, from `first` to `last` inclusive.

    `is_rolling` marks the last 30 days, which can coincide with a month.
    """

    first: date
    last: date
    zone: tzinfo
    is_rolling: bool = False

    @property
    def span_ns(self) -> tuple[int, int]:
        return start_of(self.first, self.zone), start_of(self.after, self.zone)

    @property
    def before(self) -> date:
        return self.first - timedelta(days=1)

    @property
    def after(self) -> date:
        return self.last + timedelta(days=1)

    @property
    def days(self) -> list[date]:
        return [self.first + timedelta(days=x) for x in range((self.after - self.first).days)]


@dataclass
class PageRequest:
    """One request for a page. `error` is shown at the top of it, and `error_field` is marked."""

    site: Site
    request: Request
    form: Mapping[str, str] = field(default_factory=dict)
    viewer: Viewer | None = None
    error: str = ""
    menu_group: str = ""
    error_field: str = ""

    @cached_property
    def language(self) -> str:
        chosen = self.query("lang") or self.request.cookies.get("language", "")
        return text.choose_language(chosen, self.request.headers.get("accept-language", ""))

    @property
    def base_url(self) -> str:
        return self.site.url or f"http://{self.request.headers.get('host', '')}"

    @property
    def origin(self) -> str:
        return self.base_url.removesuffix(self.site.prefix)

    @property
    def path(self) -> str:
        """The page's path within the console."""
        return str(self.request.scope["path"]).removeprefix(CONSOLE_PATH)

    @property
    def cookie_name(self) -> str:
        """Browsers share cookies between the ports of a host, so the name has the port."""
        scheme, _, host = self.origin.partition("://")
        port = host.rpartition("]")[2].partition(":")[2]
        # `__Host-` needs the path "/", which would send the cookie to the host's other services.
        secure = "__Secure-" if self.site.prefix else "__Host-"
        own = f"{port}{self.site.prefix.replace('/', '-')}"
        return f"{secure if scheme == 'https' else ''}tallystick{own}"

    @property
    def session(self) -> str:
        return self.request.cookies.get(self.cookie_name, "")

    @cached_property
    def is_exact(self) -> bool:
        """Whether totals are shown without rounding."""
        return bool(self.query("exact") or self.query("download"))

    @property
    def today(self) -> date:
        return in_zone(self.site.now_ns(), self.site.zone).date()

    @property
    def who(self) -> Viewer:
        """The viewer of a page that needs a login."""
        if self.viewer is None:
            raise self.not_found()
        return self.viewer

    @property
    def payer(self) -> Payer:
        """Who pays for the calls of a customer's login."""
        if self.who.payer is None:
            raise self.not_found()
        return self.who.payer

    def gettext(self, message: str, **values: object) -> str:
        translated = text.translations(self.language).gettext(message)
        return translated % values if values else translated

    def not_found(self) -> PageError:
        return PageError(self.gettext("This page does not exist, or is not yours."), 404)

    def query(self, name: str) -> str:
        return self.request.query_params.get(name, "").strip()

    def field(self, name: str) -> str:
        return self.form.get(name, "").strip()

    def is_edited(self, name: str) -> bool:
        """Whether a field differs from what the form was filled in with: see the macro `was`.

        Saving only such fields keeps a form from undoing what others have changed meanwhile.
        """
        return self.form.get(f"was.{name}", "").strip() != f"={self.field(name)}"

    def number(self, value: str, default: int = 0, most: int = 2**63 - 1) -> int:
        """Parses a whole number from a query or a form."""
        if value and not (len(value) < 40 and value.isascii() and value.isdigit()):
            raise PageError(self.gettext("Invalid number: %(value)s.", value=value[:40]))
        if int(value or default) > most:
            raise PageError(self.gettext("The number must be at most %(most)s.", most=most))
        return int(value or default)

    def day(self, value: str, default: date) -> date:
        try:
            day = date.fromisoformat(value) if value else default
        except ValueError:
            day = date.min
        if day.year not in _YEARS:
            raise PageError(self.gettext("Invalid date: %(value)s.", value=value[:40]))
        return day

    def month(self) -> Period:
        """Returns the month in the query, or the current one."""
        given = self.query("month")
        first = self.day(given and f"{given}-01", self.today).replace(day=1)
        following = (first + timedelta(days=32)).replace(day=1)
        return Period(first, following - timedelta(days=1), self.site.zone)

    def last_30_days(self) -> Period:
        today = self.today
        return Period(today - timedelta(days=29), today, self.site.zone, is_rolling=True)

    def attempt(self, read: Callable[[], _T]) -> _T | None:
        """Reads the ledger. If it is unreachable, the page says so and shows the rest."""
        message = self.gettext("The ledger is unreachable, so some figures are missing.")
        try:
            return None if self.error == message else read()
        except LEDGER_UNREACHABLE:
            self.error = self.error or message
            return None

    def url(self, path: str = "", **query: object) -> str:
        """Returns the address of a page. Without a path, changes the current page's query."""
        if not path:
            path = self.path
            query = {**self.request.query_params, "again": "", "done": "", "lang": "", **query}
        encoded = urlencode({name: value for name, value in query.items() if value})
        return f"{self.site.prefix}{CONSOLE_PATH}{path}{'?' if encoded else ''}{encoded}"

    def url_above(self) -> str | None:
        """Returns the address of the page that has the form of this path, if there is one."""
        path = self.path
        while path and not any(page.matches("GET", path) for page in self.site.pages):
            path = path.rpartition("/")[0]
        query = self.request.url.query
        return self.url(path) + (query and f"?{query}") if path else None

    def redirect(self, path: str, **query: object) -> Response:
        return RedirectResponse(self.url(path, **query), 303)

    def render(self, template: str, /, **values: object) -> Response:
        site = self.site

        def when(at_ns: int, form: str = "%Y-%m-%d %H:%M:%S") -> str:
            return format_instant(at_ns, site.zone, form)

        page = text.templates(self.language).get_template(f"{template}.html")
        shared = {"visit": self, "site": site, "viewer": self.viewer, "url": self.url, "when": when}
        nonce = f"{MACHINE.random_bytes(16).hex()}-{site.now_ns() // 10**9}"
        shared |= {"languages": text.LANGUAGES, "nonce": nonce}
        return HTMLResponse(page.render({**site.values, **shared, **values}))
