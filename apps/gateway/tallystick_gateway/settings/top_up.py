"""Settings of top-ups: the float, payment links and Stripe."""

import os
from pathlib import Path
from typing import Annotated

from pydantic import (
    AfterValidator,
    Field,
)

from tallystick.texts.settings_files import Section
from tallystick_gateway.problems.errors import ConfigurationError
from tallystick_gateway.settings.validators import Price


class PaymentLink(Section):
    """A Stripe Payment Link.

    Attributes:
        id: The link's id, such as `plink_1Nx`. Payments through other links are not credited.
        url: The link's address, such as `https://buy.stripe.com/abc`.
        label: The text of the link's button in the console, such as `20 USD`.
        credit: What each payment buys, such as `20 USD`, whatever its discount, tax and quantity.
            Set it for promotion codes and for prices that include tax, but never if customers
            choose the amount or quantity. If unset: the amount paid, less tax.
    """

    id: str = Field(pattern=r"^plink_\w+$")
    url: str = Field(pattern=r"^https://[A-Za-z0-9.-]+/[!-~]*$")
    label: str = Field(min_length=1, max_length=60)
    credit: Price | None = None


class Stripe(Section):
    """Top-ups through Stripe.

    Attributes:
        currency: The links' currency, such as `usd`. Nothing is converted: a payment of 20 in this
            currency buys 20 of the gateway's unit. If that unit is another currency, each link
            needs a `credit`.
        links: The Payment Links that top up an account.
        live_mode: Whether to credit real payments. If false, the gateway credits only payments of
            Stripe's test mode, and logs a warning at startup. Use that only on a test ledger.
        secret_variable: The environment variable with the webhook's signing secret.
    """

    currency: Annotated[str, AfterValidator(str.lower)] = Field(pattern="^[A-Za-z]{3}$")
    links: tuple[PaymentLink, ...] = Field(min_length=1)
    live_mode: bool = True
    secret_variable: str = Field(default="TALLYSTICK_STRIPE_WEBHOOK_SECRET", min_length=1)

    def is_foreign_to(self, unit: str) -> bool:
        """Whether a unit is written like a currency, but is not the one that Stripe collects."""
        return len(unit) == len(self.currency) and unit.lower() != self.currency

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
        account: The account's id. Its principal should own nothing else.
        key: The file of a SPEND key of that principal, with a daily limit.
        stripe: Turns on top-ups through Stripe.
    """

    account: str = Field(pattern="^[0-9a-f]{32}$")
    key: Path = Path("float.key")
    stripe: Stripe | None = None
