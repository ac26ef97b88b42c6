"""Changes the retention of idempotency keys, without lowering their cap unasked.

A new cap applies at once, but existing keys stay for the former retention. A lower cap would
therefore block a payer with many keys for that whole time.
"""

from tallystick.base.connection import Connection
from tallystick.building.draft import build
from tallystick.errors import AccessDenied, ConfigurationError
from tallystick.keys.keyfile import Signer
from tallystick.reading.quotas import read_quotas
from tallystick.resources.proposals import Orders
from tallystick.results import Receipt
from tallystick_ledger.genesis import reference_cap
from tallystick_ledger.records import ReferenceWindow


async def propose_retention(
    connection: Connection,
    window_ns: int,
    cap: int | None,
    operator: Signer,
    deadline_s: float | None,
) -> Receipt:
    """Signs the pending proposal with this retention and cap, or else makes one."""
    if cap is None:
        cap = max(reference_cap(window_ns), await _cap_in_force(connection, operator, deadline_s))
    record, proposals = build(ReferenceWindow, window_ns, cap), Orders(connection)
    try:
        pending = await proposals(signer=operator, deadline_s=deadline_s)
    except (AccessDenied, ConfigurationError):  # no operator's key, or no genesis
        pending = []
    if same := [each for each in pending if each.record == record]:
        nearest = min(same, key=lambda each: each.missing)
        return await proposals.sign(nearest, signer=operator, deadline_s=deadline_s)
    return await connection.send(record, operator, deadline_s)


async def _cap_in_force(connection: Connection, operator: Signer, deadline_s: float | None) -> int:
    reader, timeout_s = connection.reader, connection.read_timeout_s(deadline_s)
    quotas = await read_quotas(reader, operator.principal, operator.key, timeout_s)
    return quotas.idempotency_keys.limit
