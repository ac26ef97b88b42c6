"""Creates gRPC channels, and determines whether they use an HTTP proxy.

A connection can die silently, for example when a router drops it or a laptop sleeps. gRPC detects
this by pinging idle connections as often as nodes allow, and `Node` replaces a connection whose
calls time out (nodes.py).

gRPC sends every connection through the environment's HTTP proxy, even to loopback addresses. Local
nodes therefore bypass the proxy. For other nodes, `proxy_advice` names the proxy variable if a
connection fails. Source: gRPC's http_proxy_mapper.cc, which reads only lowercase variables.
"""

import ipaddress
import os
import re
import socket
from typing import Final

import grpc
import grpc.aio

from tallystick import limits
from tallystick.transport import fork_safety
from tallystick_proto.transport.grpc_options import (
    TUNING_OPTIONS,
    connect_options,
    keepalive_options,
)

_OPTIONS: Final[tuple[tuple[str, int], ...]] = (
    ("grpc.max_send_message_length", limits.MAX_SENT_GRPC_MESSAGE_BYTES),
    ("grpc.max_receive_message_length", limits.MAX_GRPC_MESSAGE_BYTES),
    # Only the SDK decides about retries, with the stored bytes.
    ("grpc.enable_retries", 0),
    *TUNING_OPTIONS,
    *connect_options(round(limits.CONNECT_TIMEOUT_S * 1000)),
    *keepalive_options(limits.KEEPALIVE_MS, limits.KEEPALIVE_TIMEOUT_MS),
)

# In gRPC's order of precedence. The first that is set wins, and an empty value means no proxy.
_PROXY_VARIABLES: Final = ("grpc_proxy", "https_proxy", "http_proxy")
_EXCEPTION_VARIABLES: Final = ("no_grpc_proxy", "no_proxy")
_LOOPBACK_NAMES: Final = frozenset(
    {"localhost", "localhost4", "localhost6", "ip6-localhost", "ip6-loopback"}
)
_SCHEME: Final = re.compile(r"(?:dns|ipv4|ipv6):/*")
_LOOPBACK_V4: Final = re.compile(r"127(?:\.[0-9]+){1,3}")  # includes short forms such as 127.1

Trust = bytes | grpc.ChannelCredentials | None
"""Trusted CAs as PEM, ready-made gRPC credentials, or None for no TLS."""


def dial(address: str, tls: Trust, name: str = "") -> grpc.aio.Channel:
    """Creates a gRPC channel that expects the TLS name `name`, by default the host."""
    options: tuple[tuple[str, int | str], ...]
    options = (*_OPTIONS, ("grpc.enable_http_proxy", int(not is_this_machine(address))))
    if name:
        options = (*options, ("grpc.ssl_target_name_override", name))
    with fork_safety.channel_open_lock():
        if tls is None:
            return grpc.aio.insecure_channel(address, options=options)
        credentials = grpc.ssl_channel_credentials(tls) if isinstance(tls, bytes) else tls
        return grpc.aio.secure_channel(address, credentials, options=options)


def is_this_machine(address: str) -> bool:
    """Whether an address refers to the local machine."""
    host = _parse_host(address)
    if host.split(".")[0] in _LOOPBACK_NAMES or host.endswith(".localhost"):
        return True
    if host == socket.gethostname().lower() or _LOOPBACK_V4.fullmatch(host):
        return True
    ip = _parse_ip(host)
    return ip is not None and (ip.is_loopback or ip.is_unspecified)


def proxy_variable(address: str) -> str:
    """Returns the environment variable that sets a proxy for `address`, or "" if none does."""
    variable = next((name for name in _PROXY_VARIABLES if name in os.environ), "")
    if not variable or not os.environ[variable] or is_this_machine(address):
        return ""
    exceptions = next((os.environ[name] for name in _EXCEPTION_VARIABLES if name in os.environ), "")
    host = _parse_host(address)
    listed = (each.strip().lower() for each in exceptions.split(","))
    return "" if any(_matches_no_proxy(host, each) for each in listed if each) else variable


def proxy_advice(address: str) -> str:
    """Returns advice about the HTTP proxy to add to a connection error, or "" if no proxy is
    used.
    """
    variable = proxy_variable(address)
    if not variable:
        return ""
    return (
        f"The environment variable {variable} sends this connection through a proxy. Check that "
        f"the proxy allows it, or add {_parse_host(address)} to no_proxy to connect directly."
    )


def _parse_host(address: str) -> str:
    host = _SCHEME.sub("", address, count=1).rpartition(":")[0]
    return host.strip("[]").rstrip(".").lower()


def _parse_ip(host: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    try:
        ip = ipaddress.ip_address(host)
    except ValueError:
        return None
    mapped = ip.ipv4_mapped if isinstance(ip, ipaddress.IPv6Address) else None
    return mapped or ip


def _matches_no_proxy(host: str, exception: str) -> bool:
    """Whether a `no_proxy` entry matches a host, by name suffix or by subnet."""
    if host.endswith(exception):
        return True
    ip = _parse_ip(host)
    if ip is None or "/" not in exception:
        return False
    try:
        return ip in ipaddress.ip_network(exception, strict=False)
    except ValueError:
        return False
