"""Connects to nodes: gRPC's options, and proxies of the environment.

A connection can die silently, for example when a router drops it or a laptop sleeps. Two things
detect that: gRPC pings an idle connection as often as nodes allow, and `Node` replaces one on which
calls time out (nodes.py).

gRPC sends every connection through the HTTP proxy of the environment, even to loopback addresses,
which a proxy cannot reach. So nodes on this machine are always connected directly. All others use
the proxy, and `proxy_advice` names its variable if the connection fails.
Source: http_proxy_mapper.cc of gRPC, which reads lower-case variables only.
"""

import ipaddress
import os
import re
import socket
from typing import Final

import grpc
import grpc.aio

from tallystick import limits
from tallystick.transport import forks

# Measured for 1 MiB messages on one stream: 978 MiB/s with gRPC's defaults, 1,935 with these.
_OPTIONS: Final[tuple[tuple[str, int], ...]] = (
    ("grpc.max_send_message_length", limits.MAX_SENT_GRPC_MESSAGE_BYTES),
    ("grpc.max_receive_message_length", limits.MAX_GRPC_MESSAGE_BYTES),
    ("grpc.http2.max_frame_size", 1 << 20),
    ("grpc.http2.lookahead_bytes", 16 << 20),
    ("grpc.http2.write_buffer_size", 1 << 20),
    ("grpc.http2.bdp_probe", 0),
    # Only the SDK decides about retries, with the stored bytes.
    ("grpc.enable_retries", 0),
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.initial_reconnect_backoff_ms", 50),
    ("grpc.min_reconnect_backoff_ms", 50),
    ("grpc.max_reconnect_backoff_ms", 500),
    # A restarted node may have a new address; gRPC would look its name up after 30 s.
    ("grpc.dns_min_time_between_resolutions_ms", 1_000),
    ("grpc.keepalive_time_ms", limits.KEEPALIVE_MS),
    ("grpc.keepalive_timeout_ms", limits.KEEPALIVE_TIMEOUT_MS),
    # gRPC waits for a ping by this one, a minute by default, whatever the keepalive timeout says.
    ("grpc.http2.ping_timeout_ms", limits.KEEPALIVE_TIMEOUT_MS),
    ("grpc.keepalive_permit_without_calls", 1),
    ("grpc.http2.max_pings_without_data", 0),
)

# In gRPC's order: the first that is set counts, even if it is empty, which means no proxy.
_PROXY_VARIABLES: Final = ("grpc_proxy", "https_proxy", "http_proxy")
_EXCEPTION_VARIABLES: Final = ("no_grpc_proxy", "no_proxy")
_LOOPBACK_NAMES: Final = frozenset(
    {"localhost", "localhost4", "localhost6", "ip6-localhost", "ip6-loopback"}
)
_SCHEME: Final = re.compile(r"(?:dns|ipv4|ipv6):/*")
_LOOPBACK_V4: Final = re.compile(r"127(?:\.[0-9]+){1,3}")  # also 127.1, as the resolver reads it

Trust = bytes | grpc.ChannelCredentials | None
"""PEM certificates of the authorities to trust, or gRPC's own credentials; None for no TLS."""


def dial(address: str, tls: Trust, name: str = "") -> grpc.aio.Channel:
    """Returns a channel to the node at `address`; it connects on first use.

    Args:
        address: `host:port`.
        tls: Whom to trust.
        name: What the node's certificate has to name; empty for the host.
    """
    options: tuple[tuple[str, int | str], ...]
    options = (*_OPTIONS, ("grpc.enable_http_proxy", int(not is_this_machine(address))))
    if name:
        options = (*options, ("grpc.ssl_target_name_override", name))
    with forks.may_open():
        if tls is None:
            return grpc.aio.insecure_channel(address, options=options)
        credentials = grpc.ssl_channel_credentials(tls) if isinstance(tls, bytes) else tls
        return grpc.aio.secure_channel(address, credentials, options=options)


def is_this_machine(address: str) -> bool:
    """Whether `host:port` is this machine: a loopback address, or its own name."""
    host = _host(address)
    if host.split(".")[0] in _LOOPBACK_NAMES or host.endswith(".localhost"):
        return True
    if host == socket.gethostname().lower() or _LOOPBACK_V4.fullmatch(host):
        return True
    ip = _ip(host)
    return ip is not None and (ip.is_loopback or ip.is_unspecified)


def proxy_variable(address: str) -> str:
    """Returns the variable that makes gRPC use a proxy for `host:port`; empty for none."""
    variable = next((name for name in _PROXY_VARIABLES if name in os.environ), "")
    if not variable or not os.environ[variable] or is_this_machine(address):
        return ""
    exceptions = next((os.environ[name] for name in _EXCEPTION_VARIABLES if name in os.environ), "")
    host = _host(address)
    listed = (each.strip().lower() for each in exceptions.split(","))
    return "" if any(_matches(host, each) for each in listed if each) else variable


def proxy_advice(address: str) -> str:
    """Returns advice if `host:port` cannot be reached; empty if there is no proxy."""
    variable = proxy_variable(address)
    if not variable:
        return ""
    return (
        f"The environment variable {variable} sends this connection through a proxy: check that the"
        f" proxy lets it through, or add {_host(address)} to no_proxy to connect directly."
    )


def _host(address: str) -> str:
    """The host of `host:port`, without gRPC's scheme and without brackets."""
    host = _SCHEME.sub("", address, count=1).rpartition(":")[0]
    return host.strip("[]").rstrip(".").lower()


def _ip(host: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    try:
        ip = ipaddress.ip_address(host)
    except ValueError:
        return None
    mapped = ip.ipv4_mapped if isinstance(ip, ipaddress.IPv6Address) else None
    return mapped or ip


def _matches(host: str, exception: str) -> bool:
    """Whether an entry of `no_proxy` covers the host: the end of its name, or a subnet."""
    if host.endswith(exception):
        return True
    ip = _ip(host)
    if ip is None or "/" not in exception:
        return False
    try:
        return ip in ipaddress.ip_network(exception, strict=False)
    except ValueError:
        return False
