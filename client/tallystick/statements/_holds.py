"""Finds the charge of a hold in the projection."""

from collections.abc import Iterable
from typing import Final

from tallystick.statements.sqlite_projection import Projection

# An index by hold would make the file a tenth larger, so the payer's latest charges are searched.
MAX_SEARCHED_CHARGES: Final = 200_000
_QUERY: Final = """
SELECT x.sequence FROM (
    SELECT sequence FROM charge INDEXED BY charge_by_customer
    WHERE account = :account AND customer = :payer ORDER BY sequence DESC LIMIT :limit
) AS x
CROSS JOIN charge ON charge.account = :account AND charge.sequence = x.sequence
CROSS JOIN posting ON posting.account = :account AND posting.timestamp_ns = charge.start_ns
WHERE posting.origin = :hold LIMIT 1
"""


def charge_of_hold(projection: Projection, accounts: Iterable[bytes], hold: bytes) -> int | None:
    """Returns the sequence number of a hold's last capture to one of the accounts, or None."""
    with projection.snapshot() as db:
        for account in accounts:
            query = "SELECT payer FROM origin WHERE account = ? AND origin = ?"
            for (payer,) in db.execute(query, (account, hold)).fetchall():
                given = {"account": account, "payer": payer, "hold": hold}
                found = db.execute(_QUERY, given | {"limit": MAX_SEARCHED_CHARGES}).fetchone()
                return int(found[0]) if found else None
    return None
