"""Builds the message for an exceeded spending limit."""

from datetime import UTC, datetime
from typing import TYPE_CHECKING, Final

from tallystick_ledger.ids import NS_PER_S

if TYPE_CHECKING:
    from tallystick_ledger.results import LimitDetail

# Keyed by LimitWindow and LimitTarget names. KEYS means a parent of the signing key.
_WINDOWS: Final = {"DAY": "daily", "MONTH": "monthly", "TOTAL": "total", "HELD": "hold"}
_LIMITED: Final = {
    "KEY": "The {window} limit of this key",
    "KEYS": "The {window} limit of a parent key",
    "ACCOUNT": "The {window} limit of the account",
    "PRINCIPAL": "The {window} limit of the account's owner",
    "PAYEE": "The limit on this payee's holds",
}


def limit_exceeded_message(limit: "LimitDetail", resets_at_ns: int | None) -> str:
    """Returns a message that says which limit was exceeded and when it resets.

    `resets_at_ns` is None for a limit that never resets.
    """
    if limit.window is None:
        whose = "A parent key" if limit.above else "This key"
        return f"{whose} has spending limits only in other units, so it cannot spend in this one."
    window = _WINDOWS[limit.window.name]
    whose = _LIMITED["KEYS" if limit.above else limit.target.name].format(window=window)
    said = f"{whose} would be exceeded."
    if resets_at_ns is not None:
        at = datetime.fromtimestamp(resets_at_ns // NS_PER_S, UTC)
        said += f" It resets at {at:%Y-%m-%d %H:%M} UTC."
    return (f"{said} A retry may succeed after open holds close.") if limit.by_holds else said
