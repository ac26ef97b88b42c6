"""The proxy and the trusted CAs of every outgoing HTTP connection.

`http_proxy`, `https_proxy` and `no_proxy` choose the proxy, in either case. TLS trusts OpenSSL's
default CAs, whose locations `SSL_CERT_FILE` and `SSL_CERT_DIR` set.
"""

import os
import ssl
from contextlib import suppress
from dataclasses import dataclass
from functools import cache
from ipaddress import ip_address, ip_network
from typing import Final
from urllib.parse import SplitResult, urlsplit

_LOOPBACK: Final = frozenset({"127.0.0.1", "localhost", "::1"})


@dataclass(frozen=True, slots=True)
class HttpSettings:
    """How to reach a server.

    Attributes:
        proxy: The proxy's URL, which may contain a password, or None to connect directly.
        tls: The context that verifies the server, or None for plain HTTP.
    """

    proxy: str | None
    tls: ssl.SSLContext | None


def http_settings(url: str, *, library: str = "") -> HttpSettings:
    """Returns the settings that the environment has for a URL.

    A `library` that adds its own CAs to a TLS context must be named, and gets a separate context.
    """
    parts = urlsplit(url)
    tls = None
    if parts.scheme == "https":
        tls = _tls_context(library, os.getenv("SSL_CERT_FILE"), os.getenv("SSL_CERT_DIR"))
    return HttpSettings(_proxy(parts), tls)


@cache
def _tls_context(*_cache_key: str | None) -> ssl.SSLContext:
    context = ssl.create_default_context()
    context.set_alpn_protocols(["http/1.1"])
    return context


def _proxy(url: SplitResult) -> str | None:
    host = url.hostname or ""
    if host in _LOOPBACK:
        return None
    from urllib.request import getproxies, proxy_bypass  # noqa: PLC0415 - slow for every command

    proxies = getproxies()
    proxy = proxies.get(url.scheme)
    address = url.netloc.rpartition("@")[2]
    if not proxy or proxy_bypass(address) or _is_in_networks(host, proxies.get("no", "")):
        return None
    return proxy if "://" in proxy else f"http://{proxy}"


def _is_in_networks(host: str, no_proxy: str) -> bool:
    for entry in no_proxy.split(","):
        with suppress(ValueError):  # the host or the entry is a name
            if ip_address(host) in ip_network(entry.strip(), strict=False):
                return True
    return False
