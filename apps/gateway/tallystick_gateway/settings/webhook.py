"""The section `[webhook]` of a gateway's settings."""

import base64
import os
from contextlib import suppress
from fnmatch import fnmatchcase
from typing import Annotated, Final

from pydantic import AnyHttpUrl, Field

from tallystick.texts.settings_files import Section
from tallystick_gateway.problems.errors import ConfigurationError

SECRET_VARIABLE: Final = "TALLYSTICK_GATEWAY_WEBHOOK_SECRET"  # noqa: S105 - its name
_MIN_SECRET_BYTES: Final = 24  # as Standard Webhooks requires


class Webhook(Section):
    """Where entries of the audit log are sent.

    Attributes:
        url: The receiver.
        events: The actions to send. `*` matches any text, so `["*"]` sends the whole audit log.
        low_balance: The customer's balance, in the gateway's unit, below which `alert.low_balance`
            is sent.
    """

    url: AnyHttpUrl = Field(repr=False)
    events: tuple[Annotated[str, Field(pattern=r"^[a-z_.*]+$")], ...] = ("alert.*",)
    low_balance: str = "1"

    def sends(self, action: str) -> bool:
        return any(fnmatchcase(action, each) for each in self.events)


def read_secret() -> bytes:
    """Returns the signing key. Raises ConfigurationError if it is missing or invalid."""
    text = os.environ.get(SECRET_VARIABLE, "").strip().removeprefix("whsec_").rstrip("=")
    with suppress(ValueError):
        key = base64.b64decode(text + "=" * (-len(text) % 4), validate=True)
        if len(key) >= _MIN_SECRET_BYTES:
            return key
    raise ConfigurationError(
        f"The settings have [webhook], but {SECRET_VARIABLE} is missing or invalid.",
        advice="Create it with `echo whsec_$(openssl rand -base64 32)`.",
    )
