"""`tallystick gateway`: a proxy for OpenAI's and Anthropic's APIs that charges each call.

    from tallystick_gateway import Gateway, Settings, run

Before a call, the gateway holds the most that it can cost on the customer's account. Afterwards it
charges the usage. It is a client of the ledger like any other. docs/guides/gateway.md is its
manual.

Imports run downwards through this list:

    commands, setup, server, litellm_hook    entry points
    http/                                    connections, endpoints, and the relay of each call
    service, paid_call, reload, x402         prices a request and holds its money
    estimates, upstream, tokenizer           model servers, and counts that they did not report
    apis/                                    one module per API: rebuilds requests, reads responses
    billing/                                 usage, prices, holds and the journal
    settings, limits, errors, json_codec
"""

from tallystick_gateway.api_keys import ApiKeys
from tallystick_gateway.billing.payer import Payer
from tallystick_gateway.server import Gateway, run
from tallystick_gateway.settings import Route, Settings
from tallystick_gateway.setup import issue_api_key, issue_mandated_key, open_gateway

__all__ = [
    "ApiKeys",
    "Gateway",
    "Payer",
    "Route",
    "Settings",
    "issue_api_key",
    "issue_mandated_key",
    "open_gateway",
    "run",
]
