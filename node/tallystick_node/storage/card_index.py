"""The superseded rate cards, which explain old charges after the state has pruned them.

They are derived rows, which replay rebuilds. They share the column family `names`, because an
earlier release could not open a store with a new one:

| key | value |
|---|---|
| 3 ‖ card id (16) | its row of state table 11 |
| 4 ‖ card id (16) | its rows of state table 12, in order |
"""

from typing import Final

from tallystick_ledger.limits import ID_BYTES
from tallystick_node.fatal_errors import fatal
from tallystick_node.storage.database import Database

_CARD: Final = b"\x03"
_LINES: Final = b"\x04"


class CardRows:
    """Only the apply thread may write. Any thread may read."""

    def __init__(self, database: Database) -> None:
        self._database = database

    def write_superseded_card(self, row: bytes, lines: bytes) -> None:
        """Writes a card in one unsynced batch. A failure is fatal."""
        try:
            batch, family = self._database.batch(), self._database.handles["names"]
            batch.put(_CARD + row[:ID_BYTES], row, family)
            batch.put(_LINES + row[:ID_BYTES], lines, family)
            self._database.write(batch)
        except BaseException as error:  # noqa: BLE001 - any failure here is fatal
            fatal("apply: write", error)

    def superseded_card(self, card: bytes) -> bytes | None:
        return self._database.names.get(_CARD + card)

    def superseded_lines(self, card: bytes) -> bytes:
        return self._database.names.get(_LINES + card) or b""
