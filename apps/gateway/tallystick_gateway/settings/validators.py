"""Types and validators of single values. A validator returns the value, or raises ValueError."""

import re
from typing import Annotated, Final
from zoneinfo import ZoneInfo

from pydantic import AfterValidator, BeforeValidator

from tallystick import InvalidArgument
from tallystick.texts.amounts import parse_amount

FREE: Final = "free"  # instead of a price, as in price lists
_LEGACY_FREE: Final = "0.000000001"  # what earlier versions wrote for it


def check_decimal(text: str) -> str:
    if not re.fullmatch(r"[0-9]{1,30}(\.[0-9]{1,30})?", text):
        raise ValueError('must be a number such as "0.15"')
    return text


def check_name(text: str) -> str:
    if not re.fullmatch("[A-Za-z0-9][A-Za-z0-9._-]{0,63}", text):
        raise ValueError("must be at most 64 letters, digits, dots, dashes and underscores")
    return text


def check_order(value: object) -> object:
    is_list = isinstance(value, list | tuple) and value and all(type(x) is str for x in value)
    if not is_list and value not in ("price", "latency", "priority"):
        raise ValueError('must be "price", "latency", "priority" or a list of providers')
    return value


def check_origin(text: str) -> str:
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


def check_zone(name: str) -> str:
    try:
        ZoneInfo(name)
    except (KeyError, ValueError, OSError):
        raise ValueError("must be a time zone such as Asia/Shanghai") from None
    return name


def _price(value: object) -> object:
    if isinstance(value, float):
        raise ValueError('must be quoted to stay exact, as in "0.15"')  # noqa: TRY004 - pydantic's
    return FREE if value == _LEGACY_FREE else str(value) if isinstance(value, int) else value


def commission_rate(percent: str) -> int:
    """Returns a percentage in millionths.

    Raises:
        InvalidArgument: It is not a number below 100 with at most four decimals.
    """
    rate = parse_amount(percent.replace("%", ""), {"%": 4}, unit="%").steps
    if rate >= 1_000_000:
        raise InvalidArgument(f"Invalid commission: {percent}. Expected a percentage below 100.")
    return rate


def check_percent(text: str) -> str:
    try:
        commission_rate(text)
    except InvalidArgument:
        raise ValueError('must be a percentage below 100, such as "2.5"') from None
    return text


Price = Annotated[str, BeforeValidator(_price)]
Amount = Annotated[str, BeforeValidator(_price), AfterValidator(check_decimal)]
# The name of a provider or a region. It is safe in a header.
Name = Annotated[str, AfterValidator(check_name)]
