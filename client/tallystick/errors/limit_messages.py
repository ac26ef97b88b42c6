"""The message of a refusal by a limit: whose limit it is, and when it has room again."""

from datetime import UTC, datetime
from typing import TYPE_CHECKING, Final

from tallystick_ledger.zones import SECOND_NS

if TYPE_CHECKING:
    from tallystick_ledger.results import LimitDetail

# By the names of LimitWindow and LimitTarget; KEYS for a key above the signing one.
_WINDOWS: Final = {"DAY": "daily", "MONTH": "monthly", "TOTAL": "total", "HELD": "hold"}
_LIMITED: Final = {
    "KEY": "The {window} limit of this key",
    "KEYS": "The {window} limit of a key above this one",
    "ACCOUNT": "The {window} limit of the account",
    "PRINCIPAL": "The {window} limit of the account's owner",
    "PAYEE": "The limit of what this payee may keep on hold",
}


def no_room(limit: "LimitDetail", resets_at_ns: int | None) -> str:
    """Returns the sentence; `resets_at_ns` is when the limit's window ends, None for never."""
    window = _WINDOWS[limit.window.name]
    whose = _LIMITED["KEYS" if limit.above else limit.target.name].format(window=window)
    said = f"{whose} has no room for this."
    if resets_at_ns is not None:
        at = datetime.fromtimestamp(resets_at_ns // SECOND_NS, UTC)
        said += f" It resets at {at:%Y-%m-%d %H:%M} UTC."
    return f"{said} There may be room when open holds end." if limit.by_holds else said
