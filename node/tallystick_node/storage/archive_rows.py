"""The rows that record what a node knows about the archive, in the default column family.

| key | value |
|---|---|
| `has_signed` | empty; written before the node's first signature of an epoch |
"""

from typing import Final

from tallystick_node.storage.database import Database

_HAS_SIGNED: Final = b"has_signed"


class ArchiveRows:
    """Reads and writes those rows. Thread-safe.

    Attributes:
        has_signed: Whether this node has ever signed an epoch, or started from one. Other nodes may
            then delete old log, so as leader it must refuse corrections of old records.
    """

    def __init__(self, database: Database) -> None:
        self._database = database
        self.has_signed = database.rows.get(_HAS_SIGNED) is not None
