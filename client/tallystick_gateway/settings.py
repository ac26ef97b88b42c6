"""A gateway's settings: `gateway.toml` in its directory, or the same as Python objects.

    unit = "USD"
    account = "4f0c…"                       # this gateway's own account, which is paid
    key = "meter.key"                       # signs charges: a METER key of the provider
    listen = "127.0.0.1:8080"

    [routes.m-small]                        # the model's name for clients
    upstream = "http://127.0.0.1:8000/v1"
    max_output = 4096                       # the most output tokens of a response

The whole file is validated before the gateway starts, and an unknown setting is an error. Paths are
relative to the directory.
"""

import os
from pathlib import Path
from typing import Annotated, Final, Literal, Self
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
_LEGACY_FREE: Final = "0.000000001"  # what earlier versions wrote for it


def _price(value: object) -> object:
    if isinstance(value, float):
        raise ValueError('must be quoted to stay exact, as in "0.15"')  # noqa: TRY004 - pydantic's
    return FREE if value == _LEGACY_FREE else str(value) if isinstance(value, int) else value


_Price = Annotated[str, BeforeValidator(_price)]


class Route(Section):
    """A model that the gateway sells, and the server that runs it.

    Attributes:
        upstream: The base URL of the model server's API, up to `/v1`.
        max_output: The most output tokens of one response. It is sent upstream as the cap, and
            sizes holds. 0 for an embedding or reranking model.
        model: The model's name on the server; None for the route's name.
        sold_as: Its name on the provider's rate card; None for the route's name.
        prices: Per million tokens of each meter, in the gateway's unit, or `free`. The gateway then
            signs a quote for each customer. None: the provider's published rate card applies.
        secret_variable: The environment variable with the server's API key; empty for none.
        running_usage: Whether the server can report usage in each chunk (`continuous_usage_stats`
            of vLLM and SGLang).
        stream_upstream: Whether to request a stream for non-streaming calls, and assemble it. None:
            only with `running_usage`, or for several choices.
        finish_abandoned: Whether to let a call finish after its client has disconnected, and charge
            all of it. For upstreams that bill it anyway.
        probe_usage: Whether an unreported prompt may be counted by repeating the request with a cap
            of one token.
        cap_field: The name of the cap in chat completions; None to detect it.
        context_length: The model's context, in tokens; None to ask the server.
        tokenizer: A folder with the model's `tokenizer.json`, or its name on huggingface.co. Holds
            are then sized by tokens instead of bytes.
        image_tokens: The most tokens of one image; 0 for a model that takes no images.
        fields: Further request fields to forward. They must not raise the cost.
        refused_fields: Request fields to refuse, such as one that crashes the server.
        answer_timeout_s: How long to wait for the next event, or for a non-streaming response.
    """

    upstream: str
    max_output: int = Field(ge=0, le=10_000_000)
    model: str | None = None
    sold_as: str | None = None
    prices: dict[str, _Price] | None = None
    secret_variable: str = ""
    running_usage: bool = False
    stream_upstream: bool | None = None
    finish_abandoned: bool = False
    probe_usage: bool = True
    cap_field: Literal["max_tokens", "max_completion_tokens"] | None = None
    context_length: int | None = Field(default=None, gt=0, le=1_000_000_000)
    tokenizer: str | None = Field(default=None, min_length=1)
    image_tokens: int = Field(default=0, ge=0, le=1_000_000)
    fields: tuple[str, ...] = ()
    refused_fields: tuple[str, ...] = ()
    answer_timeout_s: float = Field(default=300, gt=0, le=86_400)

    @field_validator("upstream")
    @classmethod
    def _is_address(cls, text: str) -> str:
        parts = urlsplit(text)
        if parts.scheme not in {"http", "https"} or not parts.hostname:
            raise ValueError("must be an address such as http://127.0.0.1:8000/v1")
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
            return ""
        secret = os.environ.get(self.secret_variable, "").strip()
        if not (secret and secret.isprintable() and secret.isascii()):
            problem = "contains invalid characters" if secret else "is not set"
            raise ConfigurationError(f"The environment variable {self.secret_variable} {problem}.")
        return secret


class Settings(Section):
    """All settings of a gateway.

    Attributes:
        directory: Its settings, keys and journal. Each gateway needs its own.
        unit: The symbol of the unit that it sells in, as in the profile's address book.
        account: The account that is paid, by id or name. It belongs to this gateway alone.
        routes: The models, by the names that clients use.
        profile: The ledger's profile; None for the default locations.
        key: The file of the provider's METER key, or of a key with more rights.
        price_key: The file of its PRICE key, for routes with `prices`.
        x402: Whether callers without an API key can pay for each call with x402.
        listen: The address for clients. Put a TLS proxy in front of anything but 127.0.0.1.
        metrics: The address for Prometheus; None for no metrics.
        cors_origins: The origins whose web pages may call the gateway; `*` for all.
        max_body_bytes: The largest request.
        max_x402_body_bytes: The largest request without an API key.
        max_calls: Concurrent calls; more get 429.
        max_calls_each: The same for one API key, so that no key takes all of them.
        max_abandoned: How many calls one API key may abandon per minute before it gets 429.
        stop_after_s: How long shutdown lets running calls finish.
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
    cors_origins: tuple[str, ...] = ("*",)
    max_body_bytes: int = Field(default=8 << 20, gt=0, le=1 << 30)
    max_x402_body_bytes: int = Field(default=1 << 20, gt=0, le=1 << 30)
    max_calls: int = Field(default=1_000, gt=0)
    max_calls_each: int = Field(default=250, gt=0)
    max_abandoned: int = Field(default=10, gt=0, le=1_000_000)
    stop_after_s: float = Field(default=20, ge=0, le=3_600)

    @model_validator(mode="after")
    def _has_price_key(self) -> Self:
        priced = [name for name, route in self.routes.items() if route.prices is not None]
        if priced and self.price_key is None:
            raise ValueError(
                f"routes.{priced[0]} has prices, so the settings need a price_key to sign them"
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
        return checked(cls, lines | {"directory": Path(directory)}, str(path))

    @property
    def quoted_names(self) -> list[tuple[NameKind, str]]:
        """The model and meter names that the provider must register before the gateway can sign
        quotes.
        """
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
        return self.directory / path.expanduser()
