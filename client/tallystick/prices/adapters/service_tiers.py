"""Reads the service tier and region from API responses.

APIs have many names for the default tier, and many fields for the tier. A response with two tiers,
such as fast mode in a batch, is rejected, because no price list covers the combination.
"""

from typing import Final

from tallystick.prices.adapters.base import Counts, normalize_tier
from tallystick.prices.errors import UsageReason, UsageRefused
from tallystick.prices.price_lines import STANDARD

_FIELDS: Final = ("service_tier", "serviceTier", "speed", "trafficType")


def find_tier(body: Counts, usage: Counts, *more: tuple[Counts, str]) -> str:
    """Returns the service tier from any of the known fields of a response.

    Raises `UsageRefused` as `tier_from_fields` does.
    """
    return tier_from_fields(*((each, key) for each in (body, usage) for key in _FIELDS), *more)


def tier_from_fields(*stated: tuple[Counts, str]) -> str:
    """Returns the service tier that the given fields name. The fields must not name different
    tiers.

    Raises:
        UsageRefused: The fields name two non-default tiers (CONTRADICTS).
    """
    found = {normalize_tier(each.text(key)): each.where(key) for each, key in stated}
    found.pop(STANDARD, None)
    if len(found) > 1:
        detail = ", ".join(f"{where}: {tier}" for tier, where in found.items())
        raise UsageRefused(UsageReason.CONTRADICTS, detail, next(iter(found.values())))
    return next(iter(found), STANDARD)


def region_from_fields(*stated: tuple[Counts, str]) -> str:
    """Returns the region in the given fields, or "" for the default region.

    Raises:
        UsageRefused: The fields disagree (CONTRADICTS).
    """
    found = {each.text(key).lower(): each.where(key) for each, key in stated}
    for usual in ("", "global", "not_available"):
        found.pop(usual, None)
    if len(found) > 1:
        raise UsageRefused(UsageReason.CONTRADICTS, ", ".join(found.values()))
    return next(iter(found), "")
