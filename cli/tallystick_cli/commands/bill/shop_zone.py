"""Keeps a bill from covering another period than the shop's console shows."""

import os
from collections.abc import Callable
from pathlib import Path
from typing import Final

from tallystick.errors import InvalidArgument
from tallystick.texts.text_files import read_toml
from tallystick_cli.support.billing_period import BillingPeriod

_GATEWAY_SETTINGS: Final = Path("gateway", "gateway.toml")


def require_same_period(directory: Path, period_in: Callable[[str], BillingPeriod]) -> None:
    """Raises InvalidArgument if a profile's directory is a shop whose zone shifts the period."""
    path = directory / _GATEWAY_SETTINGS
    console = read_toml(path).get("console") if os.access(path, os.R_OK) else None
    zone = str(console.get("time_zone", "UTC")) if isinstance(console, dict) else "UTC"
    in_utc, in_shop = period_in("UTC").period, period_in(zone).period
    if (in_utc.from_ns, in_utc.to_ns) != (in_shop.from_ns, in_shop.to_ns):
        raise InvalidArgument(
            f"Missing --zone. This shop counts its days and months in {zone}, not in UTC.",
            advice=f"Add --zone {zone} for the console's figures, or --zone UTC.",
        )
