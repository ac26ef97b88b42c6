"""`tallystick gateway`: a proxy for OpenAI's and Anthropic's APIs that charges each call.

    from tallystick_gateway import Gateway, Settings, run

Before a call, the gateway holds the most that it can cost on the customer's account. Afterwards it
charges the usage. It is a client of the ledger like any other. docs/guides/gateway.md is its
manual, and docs/architecture.md describes its design.
"""

from importlib import import_module
from typing import TYPE_CHECKING

from tallystick.texts import escaping as _escaping
from tallystick_gateway.api_keys import ApiKeys, Restrictions
from tallystick_gateway.billing.payer import Payer
from tallystick_gateway.settings import Route, Settings
from tallystick_gateway.setup import issue_api_key, issue_mandated_key, open_gateway

if TYPE_CHECKING:
    from tallystick_gateway.runtime.server import Gateway, run
else:

    def __getattr__(name: str) -> object:
        """Imports the server on first use (PEP 562), because most commands do not need it."""
        if name in {"Gateway", "run"}:
            return getattr(import_module("tallystick_gateway.runtime.server"), name)
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")


__all__ = [
    "ApiKeys",
    "Gateway",
    "Payer",
    "Restrictions",
    "Route",
    "Settings",
    "issue_api_key",
    "issue_mandated_key",
    "open_gateway",
    "run",
]

_escaping.escape_logs("tallystick", "tallystick.gateway", "tallystick.console")
