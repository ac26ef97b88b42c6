"""Validates single values of `gateway.toml`. Each function returns the value, or raises
ValueError.
"""

import re
from zoneinfo import ZoneInfo


def decimal(text: str) -> str:
    if not re.fullmatch(r"[0-9]{1,30}(\.[0-9]{1,30})?", text):
        raise ValueError('must be a number such as "0.15"')
    return text


def name(text: str) -> str:
    if not re.fullmatch("[A-Za-z0-9][A-Za-z0-9._-]{0,63}", text):
        raise ValueError("must be at most 64 letters, digits, dots, dashes and underscores")
    return text


def order(value: object) -> object:
    is_list = isinstance(value, list | tuple) and value and all(type(x) is str for x in value)
    if not is_list and value not in ("price", "latency", "priority"):
        raise ValueError('must be "price", "latency", "priority" or a list of providers')
    return value


def origin(text: str) -> str:
    host = r"([a-z0-9.-]+|\[[0-9a-f:]+\])"
    path = r"((?:/[\w~-][\w.~-]*)*)/?"
    found = re.fullmatch(rf"(?ai)(https?)://{host}(:[0-9]{{1,5}})?{path}", text)
    if found is None:
        raise ValueError(
            "must be an address such as https://ai.example.com or https://example.com/ai"
        )
    scheme, host, port = (each.lower() for each in found.groups("")[:3])
    is_default = (scheme, port) in {("http", ":80"), ("https", ":443")}  # browsers omit these
    return f"{scheme}://{host}{'' if is_default else port}{found[4]}"


def zone(name: str) -> str:
    try:
        ZoneInfo(name)
    except (KeyError, ValueError, OSError):
        raise ValueError("must be a time zone such as Asia/Shanghai") from None
    return name
