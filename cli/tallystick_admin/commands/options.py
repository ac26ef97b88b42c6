"""Genesis options shared by `cluster up` and `genesis new`."""

from typing import Annotated, TypeAlias

import typer

from tallystick_admin.genesis_parameters import (
    DAY_NS,
    DEFAULT_HOLD_RETENTION_S,
    DEFAULT_REFERENCE_DAYS,
    MAX_HOLD_RETENTION_S,
    MIN_HOLD_RETENTION_S,
)
from tallystick_ledger.limits import MAX_REFERENCE_WINDOW_NS

_MAX_DAYS = MAX_REFERENCE_WINDOW_NS // DAY_NS
ReferenceDaysOption: TypeAlias = Annotated[
    int | None,
    typer.Option(
        "--reference-days",
        min=1,
        max=_MAX_DAYS,
        help="Number of days for which the ledger rejects a reused idempotency key. Default: "
        f"{DEFAULT_REFERENCE_DAYS}.",
    ),
]
HoldRetentionOption: TypeAlias = Annotated[
    int | None,
    typer.Option(
        "--hold-retention-s",
        min=MIN_HOLD_RETENTION_S,
        max=MAX_HOLD_RETENTION_S,
        help="Seconds for which nodes keep finished holds in memory. This choice is permanent. "
        "A crashed gateway can charge its open calls if it is down for at most this long. "
        f"Default: {DEFAULT_HOLD_RETENTION_S}.",
    ),
]
