"""Makes the captures or the releases of a `Hold` object fail or wait."""

from unittest.mock import AsyncMock, patch

from tallystick import Release
from tallystick.holding._settlement import Settlement


def replaced_sends(kind, effect):
    """Returns a patch under which a hold does not send its records of `kind` to the ledger.

    `kind` is "capture" or "release". `effect` is an error, or a coroutine function that takes the
    record and returns its receipt. Calls of `client.holds` are sent as usual.
    """
    send = Settlement.send

    def replacement(settlement):
        record = settlement._record
        if settlement.on_end and isinstance(record, Release) == (kind == "release"):
            settlement._follow(AsyncMock(side_effect=effect)(record))
        else:
            send(settlement)

    return patch.object(Settlement, "send", replacement)
