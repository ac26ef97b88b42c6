"""Settings of an agent: one TOML file, or the same as Python objects.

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

This module checks what needs no ledger; `routes.py` checks the rest. Paths are relative to the
file.
"""

from collections import Counter
from operator import attrgetter
from pathlib import Path
from typing import Annotated, ClassVar, Final, Self

from pydantic import (
    AfterValidator,
    AliasChoices,
    AwareDatetime,
    BeforeValidator,
    Field,
    model_validator,
)

from tallystick import ConfigurationError
from tallystick.texts.settings_files import Address, Section, checked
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
        raise ValueError('must be text, to be exact: "0.15 USD"')  # noqa: TRY004 - pydantic's
    return value


_Place = Annotated[str, AfterValidator(_place)]
_Text = Annotated[str, BeforeValidator(_not_blank)]
_Exact = Annotated[_Text, BeforeValidator(_text)]
_Name = Annotated[str, Field(pattern=r"^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$")]


class LedgerSettings(Section):
    """How the agent reaches a ledger.

    Attributes:
        profile: The ledger's profile, or the directory that holds it.
        key: A METER or OWNER key, by its name or file. It signs offers, and ends and refunds holds.
        spend_key: A SPEND key that pays payees; None if `key` is an OWNER key and does that, too.
    """

    profile: Annotated[Path, BeforeValidator(_not_blank)]
    key: _Text
    spend_key: _Text | None = None


class RouteSettings(Section):
    """Payments in one direction, from one unit to one unit.

    Attributes:
        source: `from` in the file: the agent's account for which payers reserve, ACCOUNT@LEDGER.
        target: `to` in the file: its account that pays payees.
        spare: Another account of the agent beside `target`, in the same unit. Before a payment goes
            back, one step moves there under the payment's reference.
        max_amount: The largest payment, as the payee gets it.
        min_amount: The smallest one; None for one step.
        max_in_flight: The most that the agent has paid and not yet captured. Further payments wait
            for their turn. None for ten times `max_amount`.
        rate: Such as `1 USD = 7.10 CNY`; None where both units have the same symbol.
        rate_until: When the rate ends, and the route with it; None for never.
        fee: For each payment, in the payer's unit; None for nothing.
        fee_percent: A further fee, in per cent of the converted amount.
        payers: The principals that may pay; None for all.
        payees: The accounts that may be paid; None for all.
        margin_hours: The agent begins a payment only while its hold lives so much longer. This is
            the longest outage in which the agent loses nothing.
        open: False gives back what comes, and finishes what was begun.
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

    # The names until 0.3.
    most: ClassVar = property(attrgetter("max_amount"))
    least: ClassVar = property(attrgetter("min_amount"))
    most_under_way: ClassVar = property(attrgetter("max_in_flight"))

    @property
    def ledgers(self) -> tuple[str, str]:
        """The names of the payer's and the payee's ledger."""
        return self.source.partition("@")[2], self.target.partition("@")[2]


class Settings(Section):
    """Everything that an agent is started with.

    Attributes:
        file: Where these settings stand.
        ledgers: By the names that routes use.
        routes: By names for metrics and logs.
        listen: Where payers ask for offers and receipts.
        metrics: Where Prometheus reads; None for nowhere.
    """

    file: Path
    ledgers: dict[_Name, LedgerSettings] = Field(min_length=2)
    routes: dict[_Name, RouteSettings] = Field(min_length=1)
    listen: Address = "127.0.0.1:8090"
    metrics: Address | None = None

    @model_validator(mode="after")
    def _routes_join_ledgers(self) -> Self:
        for name, route in self.routes.items():
            for ledger, count in Counter(route.ledgers).items():
                if ledger not in self.ledgers:
                    raise ValueError(f"routes.{name} names {ledger!r}, which is not under ledgers")
                if count > 1:
                    raise ValueError(f"routes.{name} begins and ends on {ledger}")
        return self

    @classmethod
    def load(cls, file: Path | str = FILE_NAME) -> Self:
        """Reads the file.

        Raises:
            ConfigurationError: It is missing, or a line in it is missing or wrong.
        """
        lines = read_toml(Path(file))
        if "file" in lines:
            raise ConfigurationError(f"{file}: file is not a setting.")
        return checked(cls, lines | {"file": Path(file)}, str(file))

    def path(self, path: Path | str) -> Path:
        """Returns a path of these settings as it is from here."""
        return self.file.parent / Path(path).expanduser()
