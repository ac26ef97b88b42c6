"""Settings of the web console."""

from typing import Annotated

from pydantic import (
    AfterValidator,
    Field,
    IPvAnyNetwork,
)

from tallystick.texts.settings_files import Address, Section
from tallystick_gateway.settings.oidc import Oidc
from tallystick_gateway.settings.validators import check_origin, check_zone


class Console(Section):
    """The web console, which the gateway serves at `/console`.

    Attributes:
        url: The gateway's public address, such as `https://ai.example.com`, which may have a path.
            Login links and snippets use it, and the console serves no other host name. If unset,
            the address is `listen`.
        title: The name at the top of each page.
        time_zone: The IANA zone that defines days and months on all pages, such as `Asia/Shanghai`.
        keep_days: The days of single calls in the console's cache. Older calls are read from the
            ledger on request. A refund needs its call, for up to 90 days.
        notice: A line of text at the top of each page.
        node_metrics: The nodes' Prometheus addresses, such as `["10.0.0.1:7601"]`. The gateway
            reads disks, certificates and backups there, because it has no operator's key.
        trusted_proxies: The networks of the proxies whose `X-Forwarded-For` is believed, such as
            `["100.64.0.0/10"]`. If unset: all addresses that are not public.
        oidc: Turns on single sign-on.
    """

    url: Annotated[str, AfterValidator(check_origin)] | None = None
    title: str = Field(default="Tallystick", min_length=1, max_length=60)
    time_zone: Annotated[str, AfterValidator(check_zone)] = "UTC"
    keep_days: int = Field(default=100, ge=92, le=36_500)
    notice: str = Field(default="", max_length=300)
    node_metrics: tuple[Address, ...] = ()
    trusted_proxies: tuple[IPvAnyNetwork, ...] | None = None
    oidc: Oidc | None = None
