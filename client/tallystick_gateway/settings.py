"""Settings of a gateway: `gateway.toml` in its directory, or the same as Python objects.

    unit = "USD"
    account = "4f0c…"                       # this gateway's own account, which is paid
    key = "meter.key"                       # signs charges: a METER key of the provider
    listen = "127.0.0.1:8080"

    [routes.m-small]                        # the model's name for clients
    upstream = "http://127.0.0.1:8000/v1"
    max_output = 4096                       # tokens of an answer, at most

The whole file is checked before the gateway starts, and a name that is not known is an error. Paths
are relative to the directory.
"""

import os
from pathlib import Path
from typing import Annotated, Final, Self
from urllib.parse import urlsplit

from pydantic import (
    BeforeValidator,
    Field,
    ValidationInfo,
    field_validator,
    model_validator,
)

from tallystick import Meter, NameKind
from tallystick.texts.settings_files import Address, Section, checked
from tallystick.texts.text_files import read_toml
from tallystick_gateway.errors import ConfigurationError

FILE_NAME: Final = "gateway.toml"
_METERS: Final = {meter.label: meter for meter in Meter}
FREE: Final = "free"  # instead of a price, as in price lists
_ONCE_FREE: Final = "0.000000001"  # what earlier versions wrote for it


def _price(value: object) -> object:
    if isinstance(value, float):
        raise ValueError('must be text, so that it is exact: "0.15"')  # noqa: TRY004 - pydantic's
    return FREE if value == _ONCE_FREE else str(value) if isinstance(value, int) else value


_Price = Annotated[str, BeforeValidator(_price)]


class Route(Section):
    """A model that the gateway sells, and who makes its answers.

    Attributes:
        upstream: Address of the model server's API, up to `/v1`.
        max_output: Most tokens of one answer. It is sent upstream, and holds are sized by it. 0 for
            a model that makes embeddings.
        model: What the model server calls the model; None for the name of the route.
        sold_as: What the provider's card calls it; None for the name of the route.
        prices: For a million of each meter, in the gateway's unit, or `free`. The gateway then
            signs a quote for each customer. None: the provider's published card in force prices the
            route.
        secret_variable: Environment variable with the API key for the model server; none if empty.
        running_usage: Whether the server can put running totals on each chunk
            (`continuous_usage_stats`: vLLM and SGLang).
        tokenizer: Counts the tokens of prompts, so that holds are no larger than they have to be: a
            folder with `tokenizer.json`, or a name on huggingface.co. None: holds are sized by what
            earlier prompts had.
        image_tokens: Most tokens of an image; 0 for a model without images.
        fields: Further fields of a request that are passed on. Those that decide how much is made
            must not be among them.
        answer_timeout_s: How long the model server may be silent.
    """

    upstream: str
    max_output: int = Field(ge=0, le=10_000_000)
    model: str | None = None
    sold_as: str | None = None
    prices: dict[str, _Price] | None = None
    secret_variable: str = ""
    running_usage: bool = False
    tokenizer: str | None = Field(default=None, min_length=1)
    image_tokens: int = Field(default=0, ge=0, le=1_000_000)
    fields: tuple[str, ...] = ()
    answer_timeout_s: float = Field(default=300, gt=0, le=86_400)

    @field_validator("upstream")
    @classmethod
    def _is_address(cls, text: str) -> str:
        parts = urlsplit(text)
        if parts.scheme not in {"http", "https"} or not parts.hostname:
            raise ValueError("must be an address such as http://127.0.0.1:8000/v1")
        if parts.query or parts.fragment or parts.username is not None:
            raise ValueError("must have no query and no password: see secret_variable")
        return text.rstrip("/")

    @field_validator("prices")
    @classmethod
    def _are_prices(
        cls, prices: dict[str, str] | None, info: ValidationInfo
    ) -> dict[str, str] | None:
        unknown = sorted((prices or {}).keys() - _METERS.keys())
        if unknown:
            raise ValueError(f"names {unknown[0]}, which is not a meter")
        needed = ("input", "output") if info.data.get("max_output") else ("input",)
        if prices is not None and not prices.keys() >= {*needed}:
            raise ValueError(f"must name {' and '.join(needed)}")
        return prices

    @property
    def secret(self) -> str:
        """The API key for the model server; empty for none.

        Raises:
            ConfigurationError: The variable is not set.
        """
        if not self.secret_variable:
            return ""
        secret = os.environ.get(self.secret_variable, "")
        if not secret:
            raise ConfigurationError(f"The environment variable {self.secret_variable} is not set.")
        return secret


class Settings(Section):
    """Everything that a gateway is started with.

    Attributes:
        directory: Its own: settings, keys, journal. One gateway a directory.
        unit: Symbol of the unit that it sells in, as in the address book of the profile.
        account: The account that is paid, by id or name. It belongs to this gateway alone.
        routes: The models, by the names that clients use.
        profile: The ledger's profile; None for the usual places.
        key: File of the provider's METER key, or of one that can do more.
        price_key: File of its PRICE key, for routes with `prices`.
        x402: Whether agents without an API key can pay for each call by x402.
        listen: Where clients come. Put a proxy with TLS in front of all but 127.0.0.1.
        metrics: Where Prometheus reads; None for nowhere.
        max_body_bytes: Longest request.
        max_calls: Calls served at a time; more get a 429.
        max_calls_each: The same for one API key, so that nobody takes all places.
        stop_after_s: How long a stop lets answers finish.
    """

    directory: Path
    unit: str
    account: str
    routes: dict[str, Route] = Field(min_length=1)
    profile: Path | None = None
    key: Path = Path("meter.key")
    price_key: Path | None = None
    x402: bool = False
    listen: Address = "127.0.0.1:8080"
    metrics: Address | None = None
    max_body_bytes: int = Field(default=8 << 20, gt=0, le=1 << 30)
    max_calls: int = Field(default=1_000, gt=0)
    max_calls_each: int = Field(default=250, gt=0)
    stop_after_s: float = Field(default=20, ge=0, le=3_600)

    @model_validator(mode="after")
    def _has_price_key(self) -> Self:
        priced = [name for name, route in self.routes.items() if route.prices is not None]
        if priced and self.price_key is None:
            raise ValueError(f"routes.{priced[0]} has prices, which need a price_key")
        return self

    @classmethod
    def load(cls, directory: Path | str) -> Self:
        """Reads the settings in a gateway's directory.

        Raises:
            ConfigurationError: The file is missing, or a line in it is missing or wrong.
        """
        path = Path(directory) / FILE_NAME
        lines = read_toml(path)
        if "directory" in lines:
            raise ConfigurationError(f"{path}: directory is where the file is.")
        return checked(cls, lines | {"directory": Path(directory)}, str(path))

    @property
    def quoted_names(self) -> list[tuple[NameKind, str]]:
        """The names of models and meters that the provider has to register for its quotes."""
        found = {
            each
            for name, route in self.routes.items()
            if route.prices is not None
            for each in (
                (NameKind.MODEL, route.sold_as or name),
                *((NameKind.METER, meter) for meter in route.prices),
            )
        }
        return sorted(found)

    def file(self, path: Path) -> Path:
        """Returns a path of these settings as it is from here."""
        return self.directory / path.expanduser()
