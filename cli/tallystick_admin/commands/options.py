"""Genesis options shared by `cluster up` and `genesis new`."""

from typing import Annotated, TypeAlias

import typer

from tallystick_admin.genesis_parameters import DAY_NS, DEFAULT_REFERENCE_DAYS
from tallystick_ledger import rules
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
RulesOption: TypeAlias = Annotated[
    int | None,
    typer.Option(
        "--rules",
        min=rules.FIRST,
        max=rules.NEWEST,
        help=f"Initial rules version of the ledger. Default: {rules.DEFAULT}.",
    ),
]
