"""The top level of `gateway.toml`."""

import json
import logging
import re
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Annotated, Final, Self

from pydantic import (
    AfterValidator,
    Field,
    model_validator,
)

from tallystick import NameKind
from tallystick.texts.settings_files import Address, Section, validate_settings
from tallystick.texts.text_files import read_toml
from tallystick_gateway.limits import MAX_STOP_AFTER_S
from tallystick_gateway.problems.errors import ConfigurationError
from tallystick_gateway.settings.console import Console
from tallystick_gateway.settings.price_bands import prices_above
from tallystick_gateway.settings.routes import Route
from tallystick_gateway.settings.top_up import TopUp
from tallystick_gateway.settings.validators import (
    Amount,
    Name,
    Price,
    check_percent,
)
from tallystick_gateway.settings.webhook import Webhook

FILE_NAME: Final = "gateway.toml"


class Settings(Section):
    """All settings of a gateway.

    Attributes:
        directory: Its settings, keys and journal. Each gateway needs its own.
        unit: The symbol of the unit that the gateway sells in, as in the profile's address book.
        account: The account that is paid, by id or name. A hub's commission goes there, too. Only
            this gateway and its replicas may use the account, because a gateway on SQLite releases
            each open hold for the account that is not in its journal.
        routes: The models, by the names that clients use.
        profile: The ledger's profile. If unset, it is found as for any other command.
        key: The file of the provider's METER key, or of a key with more rights.
        price_key: The file of the provider's PRICE key, for routes with `prices`.
        x402: Whether callers without an API key can pay for each call with x402.
        listen: The address for clients. Put a TLS proxy in front of anything but 127.0.0.1.
        admin_listen: The admin API's own address. If unset, the API is served at `listen`.
        metrics: The address for Prometheus, such as `127.0.0.1:9464`.
        cors_origins: The origins whose web pages may call the gateway; `*` for all.
        max_body_bytes: The largest request.
        max_x402_body_bytes: The largest request without an API key.
        max_buffered_bytes: A worker's memory for requests and responses. At least 16 times
            `max_body_bytes` is used.
        max_calls: The most concurrent calls, if the open-file limit allows. Further calls get 429.
        max_calls_each: The most concurrent calls of one API key.
        max_abandoned: How many calls one API key may abandon per minute before it gets 429. A call
            is abandoned if its client disconnects before any output, or leaves output unpaid. Raise
            the limit for editors that cancel completions as the user types.
        stop_after_s: How long shutdown lets running calls finish. It counts from when the gateway
            refuses calls, at most two seconds after the signal.
        name: The name of the gateway's own provider, which `account` and `key` belong to.
        region: Where the servers of the gateway's own provider are.
        database: The URL of a PostgreSQL database. If unset, the gateway uses SQLite.
        commission: What providers that join must pay, in percent of what customers pay them, such
            as `"2.5"`.
        max_arrears: The most commission that a provider may owe, in the gateway's unit. A provider
            that owes more gets no calls.
        max_provider_output: The most output tokens of a joined provider's response, unless a route
            of the hub sets `max_output` for the model. If unset: 32,768, or the higher limit of a
            provider that joined before this setting existed.
        max_call_cost: The most that a joined provider is paid for one call, in the gateway's unit.
            If unset: a million input and 100,000 output tokens, at the highest prices that the hub
            has accepted.
        register_key: The file of a REGISTER key, with which the admin API adds customers.
        console: Turns on the web console.
        top_up: Turns on top-ups, and names the float that credits outside payments.
        webhook: The receiver of alerts.
        publish_prices: Whether to publish the routes' `prices` as rate cards, which everybody on
            the ledger can read. A new gateway has `true`. If unset, prices are published only if
            the gateway already has cards, or if the routes need more than eight quotes. Prices
            with length bands are always published, and `false` refuses them.
    """

    directory: Path
    unit: str
    account: str
    routes: dict[str, Route] = Field(default_factory=dict)
    profile: Path | None = None
    key: Path = Path("meter.key")
    price_key: Path | None = None
    x402: bool = False
    listen: Address = "127.0.0.1:8080"
    admin_listen: Address | None = None
    metrics: Address | None = None
    cors_origins: tuple[str, ...] = ("*",)
    max_body_bytes: int = Field(default=8 << 20, gt=0, le=1 << 30)
    max_x402_body_bytes: int = Field(default=1 << 20, gt=0, le=1 << 30)
    max_buffered_bytes: int = Field(default=256 << 20, ge=1 << 20)
    max_calls: int = Field(default=1_000, gt=0)
    max_calls_each: int = Field(default=250, gt=0)
    max_abandoned: int = Field(default=10, gt=0, le=1_000_000)
    stop_after_s: float = Field(default=20, ge=0, le=MAX_STOP_AFTER_S)
    name: Name = "default"
    region: Name | None = None
    database: str | None = Field(default=None, repr=False)
    commission: Annotated[Price, AfterValidator(check_percent)] | None = None
    max_arrears: Price = "10"
    max_provider_output: int | None = Field(default=None, gt=0, le=10_000_000)
    max_call_cost: Amount | None = None
    register_key: Path | None = None
    console: Console | None = None
    top_up: TopUp | None = None
    webhook: Webhook | None = None
    publish_prices: bool | None = None

    @model_validator(mode="after")
    def _is_complete(self) -> Self:
        if not self.routes and self.commission is None and self.console is None:
            raise ValueError(
                "missing setting routes. Add a route, or set `commission` to run a hub without "
                "routes"
            )
        if self.top_up and self.top_up.stripe and self.console is None:
            raise ValueError("top_up.stripe needs [console], which shows the payment links")
        stripe = self.top_up.stripe if self.top_up else None
        for link in stripe.links if stripe else ():
            if link.credit is None and stripe and stripe.is_foreign_to(self.unit):
                raise ValueError(
                    f"{link.id} needs `credit`, because its currency is not {self.unit}. Set it to "
                    f'what the link buys, such as "20 {self.unit}"'
                )
            amount = rf"(?=[0.]*[1-9])[0-9]+(\.[0-9]+)?( {re.escape(self.unit)})?"
            if link.credit is not None and not re.fullmatch(amount, link.credit):
                raise ValueError(
                    f"invalid credit of {link.id}: {link.credit!r}. Expected an amount above 0, "
                    f'such as "20 {self.unit}"'
                )
        priced = [name for name, _ in self._quoted]
        if priced and self.price_key is None:
            raise ValueError(
                f"routes.{priced[0]} has prices, so the settings need a price_key to sign them. "
                "Run `tallystick gateway names` with your OWNER key"
            )
        return self

    @classmethod
    def load(cls, directory: Path | str) -> Self:
        """Reads the settings in a gateway's directory.

        An invalid route is paused and has an `error`, if there is a valid route or a console.

        Raises:
            ConfigurationError: The file is missing, or a setting is missing or invalid.
        """
        path = Path(directory) / FILE_NAME
        return cls.from_file_content(path, read_toml(path))

    @classmethod
    def from_file_content(cls, path: Path, content: Mapping[str, object]) -> Self:
        """Like `load`, for a file that is already parsed."""
        lines = dict(content)
        if "directory" in lines:
            raise ConfigurationError(
                f"{path}: remove `directory`. It is always the folder that contains this file."
            )
        profile = lines.get("profile")
        # Earlier releases resolved it against the working directory, which remains the fallback.
        if (
            isinstance(profile, str)
            and (beside := path.parent / Path(profile).expanduser()).exists()
        ):
            lines["profile"] = beside
        if isinstance(tables := lines.get("routes"), dict):
            routes = {name: _read_route(name, table) for name, table in tables.items()}
            if "console" in lines or not all(each.error for each in routes.values()):
                lines["routes"] = routes
            elif advice := next(filter(None, map(_quoting_advice, tables, tables.values())), ""):
                raise ConfigurationError(f"{path}: {advice}")
        return validate_settings(cls, lines | {"directory": path.parent}, str(path))

    @property
    def quoted_names(self) -> list[tuple[NameKind, str]]:
        """The model and meter names that the provider must register before the gateway can sign
        quotes.
        """
        found = {
            each
            for name, route in self._quoted
            for each in (
                (NameKind.MODEL, route.sold_as or name),
                *((NameKind.METER, meter) for meter in prices_above(route.prices or {}, 0)),
            )
        }
        return sorted(found)

    @property
    def upstreams(self) -> Iterator[tuple[str, Route]]:
        """Each model server of each route, with the route's name."""
        for name, route in self.routes.items():
            yield from ((name, each) for each in (route, *route.upstreams) if each.upstream)

    @property
    def _quoted(self) -> Iterator[tuple[str, Route]]:
        for name, route in self.upstreams:
            if route.prices is not None and route.provider in {None, self.name}:
                yield name, route

    def file(self, path: Path) -> Path:
        return self.directory / path.expanduser()


def _read_route(name: str, table: Mapping[str, object]) -> Route:
    try:
        return validate_settings(Route, table, f"routes.{name}")
    except ConfigurationError as error:
        return Route.invalid(_quoting_advice(name, table) or error.message)


def _quoting_advice(name: str, table: object) -> str:
    """Returns the error for a route whose name TOML has split at a point, or "".

    Without quotes, `[routes.gpt-4.1]` is the route `gpt-4` with a nested table `1`. So a nested
    table that is no route setting, but contains route settings, is the rest of a name. The
    recursion finds names with several points.
    """
    for key, inner in table.items() if isinstance(table, dict) else ():
        if isinstance(inner, dict) and key not in Route.model_fields:
            whole = f"{name}.{key}"
            if inner.keys() & Route.model_fields.keys():
                quoted = json.dumps(whole, ensure_ascii=False)
                return f"The route {quoted} has a point in its name; write [routes.{quoted}]."
            if advice := _quoting_advice(whole, inner):
                return advice
    return ""


def require_stripe_secret(settings: Settings) -> None:
    """Raises ConfigurationError if Stripe is configured without its signing secret, and warns if
    it is in test mode.
    """
    if settings.top_up and settings.top_up.stripe:
        _ = settings.top_up.stripe.secret
        if not settings.top_up.stripe.live_mode:
            logging.getLogger("tallystick.gateway").warning(
                "top_up.stripe.live_mode is false: Stripe's test card buys real credit."
            )
