"""What this release still shares with replicas of release 0.4.0, through their table `leases`.

x402 claims and rate counters are written there as well as to their own tables, in one transaction.
The next release can therefore run beside this one without `leases`, and delete this module.
"""

import json
from typing import Final

from sqlalchemy import Connection, func, select

from tallystick_gateway.store.schema import LEASES, UNCHARGED_CALLS

PAYMENT: Final = "payment "
RATE: Final = "calls "
_UNCHARGED: Final = "status uncharged "


def new_uncharged_calls(connection: Connection) -> list[dict[str, object]]:
    """Returns the rows for `uncharged_calls` that so far only `leases` has."""
    hold = func.substr(LEASES.c.name, len(_UNCHARGED) + 1)
    is_copied = select(UNCHARGED_CALLS).where(UNCHARGED_CALLS.c.hold == hold).exists()
    query = select(LEASES.c.value).where(LEASES.c.name.startswith(_UNCHARGED), ~is_copied)
    names = "time", "hold", "account", "amount", "model", "reason"
    rows = [dict(zip(names, json.loads(x), strict=True)) for x in connection.scalars(query)]
    return [x | {"amount": None if x["amount"] is None else str(x["amount"])} for x in rows]
