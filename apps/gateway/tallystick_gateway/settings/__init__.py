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

from tallystick_gateway.settings.console import Console
from tallystick_gateway.settings.gateway import FILE_NAME, Settings, require_stripe_secret
from tallystick_gateway.settings.oidc import Oidc
from tallystick_gateway.settings.routes import JoinedLimits, Route, inherited
from tallystick_gateway.settings.serialization import as_toml, toml_section
from tallystick_gateway.settings.top_up import PaymentLink, Stripe, TopUp
from tallystick_gateway.settings.validators import FREE, Name, commission_rate
from tallystick_gateway.settings.webhook import Webhook

__all__ = [
    "FILE_NAME",
    "FREE",
    "Console",
    "JoinedLimits",
    "Name",
    "Oidc",
    "PaymentLink",
    "Route",
    "Settings",
    "Stripe",
    "TopUp",
    "Webhook",
    "as_toml",
    "commission_rate",
    "inherited",
    "require_stripe_secret",
    "toml_section",
]
