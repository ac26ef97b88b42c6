"""The restores after which all customers have been compared with the ledger. All of it blocks."""

from typing import Final, NamedTuple

from sqlalchemy import select

from tallystick_gateway.store.database import Database
from tallystick_gateway.store.schema import RESTORE_CHECKS, STATE

_SUBJECTS: Final = ("customers", "database")


class Checked(NamedTuple):
    """The ledger's restore epoch, and the database's `restored_at`."""

    epoch: int = 0
    restored_at: int = 0


def restored_at(database: Database) -> int:
    """Returns when `gateway restore` has last written the database, in nanoseconds; 0 for never."""
    with database.connect() as connection:
        found: int = connection.execute(select(STATE.c.restored_at_ns)).scalar_one()
    return max(0, found)  # the column has no MAC, and rows give negative values a meaning


def read(database: Database) -> Checked:
    epochs = {row["subject"]: row["epoch"] for row in database.rows(RESTORE_CHECKS)}
    return Checked(*(epochs.get(subject, 0) for subject in _SUBJECTS))


def save(database: Database, checked: Checked) -> None:
    pairs = zip(_SUBJECTS, checked, strict=True)
    database.save(RESTORE_CHECKS, *({"subject": name, "epoch": epoch} for name, epoch in pairs))
