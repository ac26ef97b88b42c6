"""`tallystick gateway`: a proxy for OpenAI's and Anthropic's APIs that charges each call.

    from tallystick_gateway import Gateway, Settings, run

Before a call, the gateway holds the most that it can cost on the customer's account. Afterwards it
charges the usage. It is a client of the ledger like any other. docs/guides/gateway.md is its
manual.

Imports run downwards through this list:

    commands, cli/, server, litellm_hook       entry points
    workers, console_process                   processes
    recovery, replicas                         how they start
    housekeeping, reload, live_status          periodic work
    watchdog, expiry_scan                      what needs a person
    http/                                      connections, endpoints, and the relay of each call
    setup, joining, administration             adds gateways, providers and customers
    service, routing/, paid_call, x402         chooses an upstream, and holds the money for it
    mandates                                   moves API keys to renewed mandates
    shared_state, api_keys, providers, store/  the database
    estimates, upstream, tokenizer             model servers, and counts that they did not report
    apis/                                      one module per API: its requests and responses
    billing/                                   usage, prices, holds, the journal, the commission
    settings, limits, errors, json_codec
"""

from tallystick.texts import escaping as _escaping
from tallystick_gateway.api_keys import ApiKeys, Restrictions
from tallystick_gateway.billing.payer import Payer
from tallystick_gateway.runtime.server import Gateway, run
from tallystick_gateway.settings import Route, Settings
from tallystick_gateway.setup import issue_api_key, issue_mandated_key, open_gateway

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
