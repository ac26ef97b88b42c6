"""A gateway's settings: `gateway.toml` in its directory, or the same as Python objects.

    unit = "USD"
    account = "4f0c…"                       # this gateway's own account, which is paid
    key = "meter.key"                       # signs charges: a METER key of the provider
    listen = "127.0.0.1:8080"

    [routes.m-small]                        # the model's name for clients
    upstream = "http://127.0.0.1:8000/v1"
    max_output = 4096                       # the most output tokens of a response

    [[routes.m-small.upstreams]]            # another server; it inherits the route's settings
    upstream = "http://10.0.0.2:8000/v1"

The whole file is validated before the gateway starts, and an unknown setting is an error. Paths are
relative to the directory.
"""

import logging
import os
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Final, Literal, Self
from urllib.parse import urlsplit

import tomlkit
from pydantic import (
    AfterValidator,
    BeforeValidator,
    Field,
    IPvAnyNetwork,
    PrivateAttr,
    ValidationInfo,
    field_validator,
    model_validator,
)

from tallystick import InvalidArgument, Meter, NameKind
from tallystick.texts.amounts import parse_amount
from tallystick.texts.settings_files import Address, Section, validate_settings
from tallystick.texts.text_files import read_toml
from tallystick_gateway import validators
from tallystick_gateway.errors import ConfigurationError
from tallystick_gateway.oidc_settings import Oidc
from tallystick_gateway.webhook_settings import Webhook

FILE_NAME: Final = "gateway.toml"
_METERS: Final = {meter.label: meter for meter in Meter}
FREE: Final = "free"  # instead of a price, as in price lists
_LEGACY_FREE: Final = "0.000000001"  # what earlier versions wrote for it


def _price(value: object) -> object:
    if isinstance(value, float):
        raise ValueError('must be quoted to stay exact, as in "0.15"')  # noqa: TRY004 - pydantic's
    return FREE if value == _LEGACY_FREE else str(value) if isinstance(value, int) else value


def commission_rate(percent: str) -> int:
    """Returns a percentage in millionths.

    Raises:
        InvalidArgument: It is not a number below 100 with at most four decimals.
    """
    rate = parse_amount(percent.replace("%", ""), {"%": 4}, unit="%").steps
    if rate >= 1_000_000:
        raise InvalidArgument(f"Invalid commission: {percent}. Expected a percentage below 100.")
    return rate


def _percent(text: str) -> str:
    try:
        commission_rate(text)
    except InvalidArgument:
        raise ValueError('must be a percentage below 100, such as "2.5"') from None
    return text


_Price = Annotated[str, BeforeValidator(_price)]
_Amount = Annotated[str, BeforeValidator(_price), AfterValidator(validators.decimal)]
# The name of a provider or a region. It is safe in a header.
Name = Annotated[str, AfterValidator(validators.name)]
# Settings that belong to one server or to the whole model, and those that belong to one provider.
_NOT_INHERITED: Final = frozenset({"upstream", "secret_variable", "region", "order", "upstreams"})
# A route without an upstream needs one of these.
_FOR_JOINED: Final = frozenset(
    {"order", "tokenizer", "hidden_reasoning", "max_price", "template_tokens"}
    | {"recount", "recount_tolerance"}
)
_OF_PROVIDER: Final = frozenset({"provider", "prices", "sold_as", "wait_for_usage"})


@dataclass(frozen=True, slots=True)
class JoinedLimits:
    """What a hub allows a joined provider's server. `networks` is None for any."""

    max_output: int
    networks: frozenset[str] | None = None


class Route(Section):
    """A model that the gateway sells, and the servers that run it.

    Attributes:
        upstream: The base URL of the model server's API, up to `/v1`. It may be empty if the route
            has `upstreams`, or sets rules for the providers that have joined.
        max_output: The most output tokens of one response. It is sent upstream as the cap, and
            sizes holds. 0 for an embedding or reranking model.
        model: The model's name on the server; None for the route's name.
        sold_as: Its name on the provider's rate card; None for the route's name.
        prices: Per million tokens of each meter, in the gateway's unit, or `free`. None: the
            provider's published rate card applies.
        secret_variable: The environment variable with the server's API key; empty for none.
        running_usage: Whether the server can report usage in each chunk (`continuous_usage_stats`
            of vLLM and SGLang).
        stream_upstream: Whether to request a stream for non-streaming calls, and assemble it. None:
            only with `running_usage`, or for several choices.
        finish_abandoned: Whether to let a call finish after its client has disconnected, and charge
            all of it. For upstreams that bill it anyway.
        wait_for_usage: Whether to keep reading after a disconnect, so that the call keeps its cache
            discount. None: only on the gateway's own provider's servers.
        probe_usage: Whether an unreported prompt may be counted by repeating the request with a cap
            of one token.
        cap_field: The name of the cap in chat completions; None to detect it.
        context_length: The model's context, in tokens; None to ask the server.
        tokenizer: A folder with the model's `tokenizer.json`, or its name on huggingface.co. Holds
            are then sized by tokens instead of bytes, and joined providers' calls are recounted.
        recount: Whether to only `report` a lower count of the hub, or to `charge` it.
        recount_tolerance: By how many percent a provider's count may exceed the hub's.
        hidden_reasoning: Whether joined providers are paid for reasoning that they do not send.
            None: as the hub has accepted each provider.
        template_tokens: The tokens that a joined provider's chat template may add to a prompt.
        forward_trace: Whether to send the client's `traceparent` and `tracestate` to the server.
        max_price: The highest `input` and `output` prices at which the model is sold.
        image_tokens: The most tokens of one image; 0 for a model that takes no images.
        file_tokens: The tokens to hold for a request's PDFs; 0 to refuse PDFs. They also need
            `image_tokens`.
        fields: Further request fields to forward. They must not raise the cost.
        refused_fields: Request fields to refuse, such as one that crashes the server.
        answer_timeout_s: How long to wait for the next event, or for a non-streaming response.
        first_token_timeout_s: How long to wait for a stream's first token if another upstream can
            take over.
        provider: Who is paid for this server's calls; None for the gateway's own provider.
        region: Where the server is; None for its provider's region.
        order: How to choose among upstreams: by `price`, by `latency`, by `priority` as they are
            listed, or by a list of providers.
        upstreams: Further servers. Each inherits the route's settings, except its address, secret
            and region, and another provider's prices.
    """

    upstream: str = ""
    max_output: int = Field(ge=0, le=10_000_000)
    model: str | None = None
    sold_as: str | None = None
    prices: dict[str, _Price] | None = None
    secret_variable: str = ""
    running_usage: bool = False
    stream_upstream: bool | None = None
    finish_abandoned: bool = False
    wait_for_usage: bool | None = None
    probe_usage: bool = True
    cap_field: Literal["max_tokens", "max_completion_tokens"] | None = None
    context_length: int | None = Field(default=None, gt=0, le=1_000_000_000)
    tokenizer: str | None = Field(default=None, min_length=1)
    recount: Literal["report", "charge"] = "report"
    recount_tolerance: float = Field(default=5, ge=0, le=100)
    hidden_reasoning: bool | None = None
    template_tokens: int = Field(default=1_024, ge=0, le=1_000_000)
    forward_trace: bool = False
    max_price: dict[Literal["input", "output"], _Amount] = Field(default_factory=dict)
    image_tokens: int = Field(default=0, ge=0, le=1_000_000)
    file_tokens: int = Field(default=100_000, ge=0, le=1_000_000)
    fields: tuple[str, ...] = ()
    refused_fields: tuple[str, ...] = ()
    answer_timeout_s: float = Field(default=300, gt=0, le=86_400)
    first_token_timeout_s: float = Field(default=30, gt=0, le=86_400)
    provider: Name | None = None
    region: Name | None = None
    order: Annotated[str | tuple[str, ...], BeforeValidator(validators.order)] = "price"
    upstreams: tuple["Route", ...] = ()
    _secret: str = PrivateAttr(default="")
    _joined: JoinedLimits | None = PrivateAttr(default=None)

    @field_validator("upstreams", mode="before")
    @classmethod
    def _inherit(cls, upstreams: object, info: ValidationInfo) -> object:
        if not isinstance(upstreams, list | tuple):
            return upstreams
        return [inherited(info.data, x) | x if isinstance(x, dict) else x for x in upstreams]

    @model_validator(mode="after")
    def _has_upstream(self) -> Self:
        if not (self.upstream or self.upstreams or self.model_fields_set & _FOR_JOINED):
            raise ValueError("missing setting upstream")
        if any(not each.upstream or each.upstreams for each in self.upstreams):
            raise ValueError(
                "each entry in `upstreams` must set `upstream`, and must not have nested "
                "`upstreams`"
            )
        return self

    def with_secret(self, secret: str, changes: Mapping[str, object]) -> Self:
        """Returns a copy with these changes, for a server whose API key is `secret`."""
        copy = self.model_copy(update=changes)
        copy._secret = secret  # noqa: SLF001 - of the same class
        return copy

    def with_limits(self, joined: JoinedLimits, changes: Mapping[str, object]) -> Self:
        """Returns a copy with these changes, for a provider that has joined a hub."""
        copy = self.model_copy(update=changes)
        copy._joined = joined  # noqa: SLF001 - of the same class
        return copy

    @property
    def joined(self) -> JoinedLimits | None:
        """None for the gateway's own provider, whose counts are trusted."""
        return self._joined

    @field_validator("upstream")
    @classmethod
    def _is_address(cls, text: str) -> str:
        if not text:
            return text
        parts = urlsplit(text)
        if parts.scheme not in {"http", "https"} or not parts.hostname or not text.isprintable():
            raise ValueError("must be an address such as http://127.0.0.1:8000/v1")
        try:
            _ = parts.hostname.encode("idna"), parts.port
        except ValueError:
            raise ValueError("has an invalid host name or port") from None
        if parts.query or parts.fragment or parts.username is not None:
            raise ValueError("must not contain a query or credentials; use secret_variable instead")
        return text.rstrip("/")

    @field_validator("prices")
    @classmethod
    def _are_prices(
        cls, prices: dict[str, str] | None, info: ValidationInfo
    ) -> dict[str, str] | None:
        unknown = sorted((prices or {}).keys() - _METERS.keys())
        if unknown:
            raise ValueError(f"has an unknown meter: {unknown[0]}")
        needed = ("input", "output") if info.data.get("max_output") else ("input",)
        if prices is not None and not prices.keys() >= {*needed}:
            raise ValueError(f"must include a price for {' and '.join(needed)}")
        return prices

    @property
    def secret(self) -> str:
        """The model server's API key, or "" if it has none.

        Raises:
            ConfigurationError: The variable is not set, or its value cannot be sent in a header.
        """
        if not self.secret_variable:
            return self._secret
        secret = os.environ.get(self.secret_variable, "").strip()
        if not (secret and secret.isprintable() and secret.isascii()):
            problem = "contains invalid characters" if secret else "is not set"
            raise ConfigurationError(f"The environment variable {self.secret_variable} {problem}.")
        return secret


def inherited(route: Mapping[str, object], upstream: Mapping[str, object]) -> dict[str, object]:
    """Returns the settings that one of a route's `upstreams` takes from the route."""
    is_same = upstream.get("provider", route.get("provider")) == route.get("provider")
    skipped = _NOT_INHERITED if is_same else _NOT_INHERITED | _OF_PROVIDER
    return {name: value for name, value in route.items() if name not in skipped}


class Console(Section):
    """The web console, which the gateway serves at `/console`.

    Attributes:
        url: The gateway's public address, such as `https://ai.example.com`. Login links and
            snippets use it, and the console answers for no other host. None for `listen`.
        title: The name at the top of each page.
        time_zone: The IANA zone that defines days and months on all pages.
        keep_days: The days of single calls in the console's cache. Older ones are read from the
            ledger on request. A refund needs its call, for up to 90 days.
        notice: A line of text at the top of each page.
        node_metrics: The nodes' Prometheus addresses, for the operator's disks and certificates.
        trusted_proxies: The networks of the proxies whose `X-Forwarded-For` is believed. None for
            all addresses that are not public.
        oidc: Single sign-on; None for none.
    """

    url: Annotated[str, AfterValidator(validators.origin)] | None = None
    title: str = Field(default="Tallystick", min_length=1, max_length=60)
    time_zone: Annotated[str, AfterValidator(validators.zone)] = "UTC"
    keep_days: int = Field(default=100, ge=92, le=36_500)
    notice: str = Field(default="", max_length=300)
    node_metrics: tuple[Address, ...] = ()
    trusted_proxies: tuple[IPvAnyNetwork, ...] | None = None
    oidc: Oidc | None = None


class PaymentLink(Section):
    """A Stripe Payment Link.

    Attributes:
        id: Its id, such as `plink_1Nx`. Payments through other links are not credited.
        url: Its address, such as `https://buy.stripe.com/abc`.
        label: The text of its button, such as `20 USD`.
        credit: What each payment buys, such as `20 USD`, whatever its discount, tax and quantity.
            None for the amount paid, less tax.
    """

    id: str = Field(pattern=r"^plink_\w+$")
    url: str = Field(pattern=r"^https://[A-Za-z0-9.-]+/[!-~]*$")
    label: str = Field(min_length=1, max_length=60)
    credit: _Price | None = None


class Stripe(Section):
    """Top-ups through Stripe.

    Attributes:
        currency: The links' currency, such as `usd`. One of it buys one of the gateway's unit.
        links: The Payment Links that top up an account.
        live_mode: Whether to credit real payments. False: only those of Stripe's test mode.
        secret_variable: The environment variable with the webhook's signing secret.
    """

    currency: Annotated[str, AfterValidator(str.lower)] = Field(pattern="^[A-Za-z]{3}$")
    links: tuple[PaymentLink, ...] = Field(min_length=1)
    live_mode: bool = True
    secret_variable: str = Field(default="TALLYSTICK_STRIPE_WEBHOOK_SECRET", min_length=1)

    @property
    def secret(self) -> str:
        """The webhook's signing secret.

        Raises:
            ConfigurationError: It is empty, so that anybody could sign an event.
        """
        if not (secret := os.environ.get(self.secret_variable, "").strip()):
            raise ConfigurationError(
                f"The settings have [top_up.stripe], but {self.secret_variable} is empty.",
                advice="Set it to the webhook's signing secret, which starts with whsec_.",
            )
        return secret


class TopUp(Section):
    """The float: the account from which outside payments are credited.

    Attributes:
        account: Its id. Its principal should own nothing else.
        key: The file of a SPEND key of that principal, with a daily limit.
        stripe: None for no top-ups through Stripe.
    """

    account: str = Field(pattern="^[0-9a-f]{32}$")
    key: Path = Path("float.key")
    stripe: Stripe | None = None


class Settings(Section):
    """All settings of a gateway.

    Attributes:
        directory: Its settings, keys and journal. Each gateway needs its own.
        unit: The symbol of the unit that it sells in, as in the profile's address book.
        account: The account that is paid, by id or name. It belongs to this gateway and its
            replicas alone. A hub's commission goes there, too.
        routes: The models, by the names that clients use.
        profile: The ledger's profile; None for the default locations.
        key: The file of the provider's METER key, or of a key with more rights.
        price_key: The file of its PRICE key, for routes with `prices`.
        x402: Whether callers without an API key can pay for each call with x402.
        listen: The address for clients. Put a TLS proxy in front of anything but 127.0.0.1.
        admin_listen: The admin API's own address; None to serve it at `listen`.
        metrics: The address for Prometheus; None for no metrics.
        cors_origins: The origins whose web pages may call the gateway; `*` for all.
        max_body_bytes: The largest request.
        max_x402_body_bytes: The largest request without an API key.
        max_buffered_bytes: A worker's memory for requests and responses. At least 16 times
            `max_body_bytes` is used.
        max_calls: Concurrent calls; more get 429.
        max_calls_each: The same for one API key, so that no key takes all of them.
        max_abandoned: How many calls one API key may abandon per minute before it gets 429.
        stop_after_s: How long shutdown lets running calls finish.
        name: The name of the gateway's own provider, which `account` and `key` belong to.
        region: Where that provider's servers are.
        database: The URL of a PostgreSQL database; None for SQLite.
        commission: What providers that join must pay, in percent of what customers pay them.
        max_arrears: Routing to a provider stops while it owes more commission, in the unit.
        max_provider_output: The most output tokens of a joined provider's response, unless a route
            of the hub sets `max_output` for the model.
        max_call_cost: The most that a joined provider is paid for one call, in the unit. None: a
            million input and 100,000 output tokens, at the prices that the hub has accepted.
        register_key: The file of a REGISTER key, with which the admin API adds customers.
        console: The web console; None for no console.
        top_up: The float that credits outside payments; None for no top-ups.
        webhook: The receiver of alerts; None for no webhook.
        publish_prices: Whether to publish the routes' `prices` as rate cards, which everybody on
            the ledger can read. None: only if the list is long, or is already published.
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
    stop_after_s: float = Field(default=20, ge=0, le=3_600)
    name: Name = "default"
    region: Name | None = None
    database: str | None = Field(default=None, repr=False)
    commission: Annotated[_Price, AfterValidator(_percent)] | None = None
    max_arrears: _Price = "10"
    max_provider_output: int = Field(default=32_768, gt=0, le=10_000_000)
    max_call_cost: _Amount | None = None
    register_key: Path | None = None
    console: Console | None = None
    top_up: TopUp | None = None
    webhook: Webhook | None = None
    publish_prices: bool | None = None

    @model_validator(mode="after")
    def _is_complete(self) -> Self:
        if not self.routes and self.commission is None:
            raise ValueError(
                "missing setting routes. Add a route, or set `commission` to run a hub without "
                "routes"
            )
        if self.top_up and self.top_up.stripe and self.console is None:
            raise ValueError("top_up.stripe needs [console], which shows the payment links")
        for link in self.top_up.stripe.links if self.top_up and self.top_up.stripe else ():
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

        Raises:
            ConfigurationError: The file is missing, or a setting is missing or invalid.
        """
        path = Path(directory) / FILE_NAME
        lines = read_toml(path)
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
        return validate_settings(cls, lines | {"directory": Path(directory)}, str(path))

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
                *((NameKind.METER, meter) for meter in route.prices or ()),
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


def as_toml(settings: Settings) -> str:
    """Serializes settings without their defaults, so that a replica of an earlier release can read
    them unless a newer setting is used.
    """
    said = settings.model_dump(mode="json", exclude_defaults=True, exclude={"directory", "routes"})
    if settings.profile == settings.directory.resolve():
        said["profile"] = "."  # a container may mount the directory at another path
    elif (profile := settings.profile) and profile.is_relative_to(settings.directory):
        said["profile"] = str(profile.relative_to(settings.directory))  # as `load` reads it
    if settings.routes:
        said["routes"] = routes = tomlkit.table(is_super_table=True)
        for name, route in settings.routes.items():
            routes.append(name, _route_table(route))
    # tomlkit writes ESC as in TOML 1.1, which tomllib cannot read.
    return re.sub(r"\\.", lambda x: r"\u001b" if x[0] == r"\e" else x[0], tomlkit.dumps(said))


def _route_table(route: Route) -> dict[str, object]:
    own = route.model_dump(mode="json", exclude_defaults=True, exclude={"upstreams"})
    if not (route.upstream or route.upstreams):
        own["order"] = route.order
    others = []
    for upstream in route.upstreams:
        given = upstream.model_dump(mode="json", exclude_defaults=True)
        taken = inherited(own, given)
        given = upstream.model_dump(mode="json", include={*given, *taken}, exclude_none=True)
        others.append({key: value for key, value in given.items() if taken.get(key) != value})
    for table in (own, *others):
        for name in ("prices", "max_price"):
            if prices := table.get(name):  # inline, so that a line added below is the route's
                table[name] = tomlkit.inline_table()
                table[name].update(prices)
    return own | ({"upstreams": others} if others else {})


def toml_section(name: str, values: Mapping[str, object]) -> list[str]:
    """Returns the lines that add a table to a TOML file."""
    return ["", *tomlkit.dumps({name: values}).splitlines()]
