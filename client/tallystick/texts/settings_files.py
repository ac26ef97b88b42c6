"""Shared helpers for services' settings files and listen addresses."""

import re
import socket
from collections.abc import Mapping
from typing import Annotated, Final, TypeVar

from pydantic import AfterValidator, BaseModel, ConfigDict, ValidationError

from tallystick.errors import ConfigurationError
from tallystick_ledger.config.settings import unknown_setting_hint

_ADDRESS: Final = re.compile(r"(\[[0-9a-fA-F:.]+\]|[^:/\[\]]+):([0-9]{1,5})")
_MAX_PORT: Final = 65_535


def _check_address(text: str) -> str:
    found = _ADDRESS.fullmatch(text)
    if found is None or int(found[2]) > _MAX_PORT:
        raise ValueError(f"must be HOST:PORT, such as 127.0.0.1:8080, not {text!r}")
    return text


Address = Annotated[str, AfterValidator(_check_address)]


def listen(address: str, who: str, advice: str) -> tuple[socket.socket, str]:
    """Opens a listening socket, and returns it with its HTTP URL.

    `[::]` accepts both IPv6 and IPv4. Accepted connections inherit `TCP_NODELAY`.

    Raises:
        ConfigurationError: The address is in use, or does not belong to this machine.
    """
    host, _, port = address.rpartition(":")
    family = socket.AF_INET6 if host.startswith("[") else socket.AF_INET
    bare_host = host.strip("[]")
    is_wildcard = family == socket.AF_INET6 and not bare_host.strip(":0")
    try:
        listening = socket.create_server(
            (bare_host, int(port)),
            family=family,
            dualstack_ipv6=is_wildcard and socket.has_dualstack_ipv6(),
        )
    except OSError as error:
        raise ConfigurationError(
            f"{who} cannot listen at {address}: {error.strerror}.", advice=advice
        ) from error
    # asyncio sets this only on sockets created with IPPROTO_TCP, and create_server passes 0.
    listening.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return listening, f"http://{host}:{listening.getsockname()[1]}"


class Section(BaseModel):
    model_config = ConfigDict(extra="forbid", frozen=True)


_S = TypeVar("_S", bound=Section)


def validate_settings(kind: type[_S], fields: Mapping[str, object], where: str) -> _S:
    """Validates settings against a Pydantic model. `where` tells the error message where the
    settings came from.

    Raises:
        ConfigurationError: A setting is missing, unknown or invalid.
    """
    try:
        return kind.model_validate(fields)
    except ValidationError as error:
        problem = min(error.errors(), key=lambda each: each["type"] == "missing")
        place = ".".join(map(str, problem["loc"]))
        if problem["type"] == "extra_forbidden":
            message = f"unknown setting {place}{unknown_setting_hint(kind, problem)}"
        elif problem["type"] == "missing":
            message = f"missing setting {place}"
        else:
            reason = problem["msg"].removeprefix("Value error, ")
            message = f"{place}: {reason}" if place else reason
        end = "" if message.endswith("?") else "."
        raise ConfigurationError(f"{where}: {message}{end}") from error
