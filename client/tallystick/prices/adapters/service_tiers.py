"""Which service tier an answer was given at, by the name that price lists have for it.

APIs name the usual tier in many ways, and put the tier into many places. Two tiers at once, such as
a fast answer of a batch, are refused: no price list has a price for both.
"""

from typing import Final

from tallystick.prices.adapters.base import Counts, tier_of
from tallystick.prices.errors import UsageReason, UsageRefused
from tallystick.prices.lines import STANDARD

_FIELDS: Final = ("service_tier", "serviceTier", "speed", "trafficType")


def tier_in(body: Counts, usage: Counts, *more: tuple[Counts, str]) -> str:
    """The tier that an answer names, whichever of the usual fields it uses, or one of `more`.

    Raises:
        UsageRefused: As `tier_among`.
    """
    return tier_among(*((each, key) for each in (body, usage) for key in _FIELDS), *more)


def tier_among(*stated: tuple[Counts, str]) -> str:
    """The one tier that an answer names in any of these fields.

    Raises:
        UsageRefused: It names two besides the usual one (CONTRADICTS).
    """
    found = {tier_of(each.text(key)): each.where(key) for each, key in stated}
    found.pop(STANDARD, None)
    if len(found) > 1:
        detail = ", ".join(f"{where}: {tier}" for tier, where in found.items())
        raise UsageRefused(UsageReason.CONTRADICTS, detail, next(iter(found.values())))
    return next(iter(found), STANDARD)


def region_among(*stated: tuple[Counts, str]) -> str:
    """Where Anthropic served, if that has a price of its own; empty for the usual `global`.

    Raises:
        UsageRefused: Two fields do not agree (CONTRADICTS).
    """
    found = {each.text(key).lower(): each.where(key) for each, key in stated}
    for usual in ("", "global", "not_available"):
        found.pop(usual, None)
    if len(found) > 1:
        raise UsageRefused(UsageReason.CONTRADICTS, ", ".join(found.values()))
    return next(iter(found), "")
