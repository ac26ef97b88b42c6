"""The relayer's settings file, `bridge.toml`.

    [ledgers.south]
    profile = "south"
    key = "swift"

    [ledgers.north]
    profile = "north"
    key = "swift"

    [routes.south-north]
    from = "swift.usd@south"
    to = "swift.cny@north"
    spare = "swift.spare"
    rate = "1 USD = 7.10 CNY"
    max_amount = "10000 CNY"

Paths are relative to the file. This module does the offline checks, and `routes.py` validates
against the ledgers.
"""

from collections import Counter
from pathlib import Path
from typing import Annotated, Final, Self

from pydantic import (
    AfterValidator,
    AliasChoices,
    AwareDatetime,
    BeforeValidator,
    Field,
    model_validator,
)

from tallystick import ConfigurationError
from tallystick.texts.settings_files import Address, Section, validate_settings
from tallystick.texts.text_files import read_toml
from tallystick_bridge import limits

FILE_NAME: Final = "bridge.toml"


def _place(text: str) -> str:
    account, _, ledger = text.partition("@")
    if not account.strip() or not ledger.strip():
        raise ValueError(f"must be ACCOUNT@LEDGER, such as swift.usd@south, not {text!r}")
    return text


def _not_blank(value: object) -> object:
    if isinstance(value, str) and not value.strip():
        raise ValueError("must not be empty; enter a value or remove the setting")
    return value


def _text(value: object) -> object:
    if not isinstance(value, str):
        raise ValueError('must be quoted, as in "0.15 USD", to avoid rounding')  # noqa: TRY004
    return value


_Place = Annotated[str, AfterValidator(_place)]
_Text = Annotated[str, BeforeValidator(_not_blank)]
_Exact = Annotated[_Text, BeforeValidator(_text)]
_Name = Annotated[str, Field(pattern=r"^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$")]


class LedgerSettings(Section):
    """The profile and keys that the relayer uses for one ledger.

    Attributes:
        profile: The ledger's profile, or the directory that contains it. List all nodes in it,
            because the relayer pays and captures only after two nodes confirm the data.
        key: The name or file of a METER or OWNER key. It signs offers, captures, releases and
            refunds. Sign the relayer's introduction with this key too.
        spend_key: A SPEND key that pays payees. Optional if `key` is an OWNER key.
    """

    profile: Annotated[Path, BeforeValidator(_not_blank)]
    key: _Text
    spend_key: _Text | None = None


class RouteSettings(Section):
    """The accounts, rate, fees and limits of one route.

    A route carries payments in one direction, from one unit to another.

    Attributes:
        source: The relayer's account that payers pay, as ACCOUNT@LEDGER. No other route may have
            the same `from`. The relayer releases any hold for the account that is not a payment on
            this route.
        target: The relayer's account that pays payees. No other route may have the same `to`.
        spare: A second relayer account in the ledger and unit of `to`. Before a payment is
            returned, one minor unit is sent here to consume its idempotency key. In a deferred
            unit, the account must be a netting member.
        max_amount: The maximum payment, in the payee's unit.
        min_amount: The minimum payment. Defaults to one minor unit.
        max_in_flight: The maximum paid but not yet captured, beyond which payments wait. Defaults
            to ten times `max_amount`.
        rate: The exchange rate, such as `1 USD = 7.10 CNY`. Optional if the symbols are equal.
            Prices are rounded up.
        rate_until: When the rate expires, which closes the route, such as `2030-01-31T18:00:00Z`.
        fee: A fixed fee per payment, in the payer's unit, such as `0.05 USD`.
        fee_percent: An additional fee, as a percentage of the converted amount.
        payers: The principals that may pay, by name or id. If unset, all may pay.
        payees: The accounts that may be paid. If unset, all may be paid.
        margin_hours: The minimum remaining hold lifetime for starting a payment. This is the
            longest outage that the relayer can survive without a loss.
        open: If false, new payments are returned, and started ones are completed.
    """

    source: _Place = Field(alias="from")
    target: _Place = Field(alias="to")
    spare: _Text
    max_amount: _Exact = Field(validation_alias=AliasChoices("max_amount", "most"))
    min_amount: _Exact | None = Field(None, validation_alias=AliasChoices("min_amount", "least"))
    max_in_flight: _Exact | None = Field(
        None, validation_alias=AliasChoices("max_in_flight", "most_under_way")
    )
    rate: _Exact | None = None
    rate_until: AwareDatetime | None = None
    fee: _Exact | None = None
    fee_percent: _Exact = "0"
    payers: tuple[_Text, ...] | None = None
    payees: tuple[_Text, ...] | None = None
    margin_hours: float = Field(
        default=limits.DEFAULT_MARGIN_HOURS, ge=limits.MIN_MARGIN_S / 3_600, allow_inf_nan=False
    )
    open: bool = True

    @property
    def ledgers(self) -> tuple[str, str]:
        """The names of the payer's ledger and the payee's ledger."""
        return self.source.partition("@")[2], self.target.partition("@")[2]


class Settings(Section):
    """A relayer's settings.

    Attributes:
        file: The path of the settings file.
        ledgers: The ledgers, by the names that routes refer to.
        routes: The routes, by the names used in metrics and logs.
        listen: The address that serves offers and receipts to payers. Put it behind a proxy with
            TLS and rate limiting.
        metrics: The address that serves Prometheus metrics.
    """

    file: Path
    ledgers: dict[_Name, LedgerSettings] = Field(min_length=2)
    routes: dict[_Name, RouteSettings] = Field(min_length=1)
    listen: Address = "127.0.0.1:8090"
    metrics: Address | None = None

    @model_validator(mode="after")
    def _check_route_ledgers(self) -> Self:
        for name, route in self.routes.items():
            for ledger, count in Counter(route.ledgers).items():
                if ledger not in self.ledgers:
                    raise ValueError(
                        f"routes.{name} refers to {ledger!r}, which is not defined under ledgers"
                    )
                if count > 1:
                    raise ValueError(
                        f"routes.{name} must connect two different ledgers, but both ends are on "
                        f"{ledger}"
                    )
        return self

    @classmethod
    def load(cls, file: Path | str = FILE_NAME) -> Self:
        """Reads and validates a settings file.

        Raises:
            ConfigurationError: The file is missing, or a setting is missing or invalid.
        """
        lines = read_toml(Path(file))
        if "file" in lines:
            raise ConfigurationError(f"{file}: unknown setting `file`. Remove it.")
        return validate_settings(cls, lines | {"file": Path(file)}, str(file))

    def path(self, path: Path | str) -> Path:
        """Resolves a path relative to the settings file."""
        return self.file.parent / Path(path).expanduser()
