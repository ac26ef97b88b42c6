"""The index of envelopes signed by operators.

When a block is applied, its consumed ids are searched for the operators' principals. A store that
predates this index backfills it from the id index at the next start. Column family `operators`:

| key | value |
|---|---|
| 0 ‖ first sequence number of an envelope | the operator's 1-based genesis position, or 0 |
| 1 | empty; marks the index as complete |
"""

from collections.abc import Iterator, Sequence
from typing import Final

from rocksdict import WriteBatch

from tallystick_ledger.limits import ID_BYTES
from tallystick_node.fatal_errors import fatal
from tallystick_node.storage.database import Database
from tallystick_node.storage.row_encoding import index_key, index_of_key

_ENVELOPE: Final = b"\x00"
_COMPLETE: Final = b"\x01"
# A row of consumed ids (derived_rows.py): envelope id, principal, first sequence number.
_ID_ROW_BYTES: Final = 40
_PRINCIPAL: Final = 16
_SEQUENCE: Final = slice(32, 40)


class OperatorRows:
    """Reads and writes the index of operators' envelopes.

    Only the apply thread may write. Any thread may read.
    """

    def __init__(self, database: Database) -> None:
        self._database = database
        self._operators: dict[bytes, int] = {}  # genesis positions, by principal

    def index_operators(self, principals: Sequence[bytes]) -> None:
        """Sets the genesis operators, and backfills the index if it is incomplete.

        `principals` must be in genesis order. A write failure is fatal.
        """
        self._operators = {each: place for place, each in enumerate(principals, start=1)}
        if self._database.operators.get(_COMPLETE) is not None:
            return
        try:
            batch = self._database.batch()
            cursor = self._database.ids.cursor()
            cursor.seek(b"\x00")
            while cursor.valid():
                self.put_operators(batch, cursor.value())
                cursor.next()
            batch.put(_COMPLETE, b"", self._database.handles["operators"])
            self._database.write(batch)
        except BaseException as error:  # noqa: BLE001 - any failure here is fatal
            fatal("operators: index", error)

    def update_operators(self, principals: bytes) -> None:
        """Registers the operators that were added after the genesis.

        `principals` are the concatenated 16-byte ids of all operators.
        """
        if len(principals) != ID_BYTES * len(self._operators):
            for start in range(0, len(principals), ID_BYTES):
                self._operators.setdefault(principals[start : start + ID_BYTES], 0)

    def put_operators(self, batch: WriteBatch, ids: bytes) -> None:
        """Adds index entries to a batch for the envelopes in `ids` that operators signed.

        `ids` has the same format as in `write_applied`.
        """
        for principal, place in self._operators.items():
            for row in _principal_rows(ids, principal):
                self.put_operator(batch, row[_SEQUENCE], bytes((place,)))

    def put_operator(self, batch: WriteBatch, sequence: bytes, place: bytes) -> None:
        batch.put(_ENVELOPE + sequence, place, self._database.handles["operators"])

    def operators_envelopes(
        self, low: int, high: int, limit: int, *, newest_first: bool
    ) -> list[tuple[int, int]]:
        """Returns the first sequence number and the operator's position in the genesis for each
        operator envelope in [low, high).
        """
        cursor = self._database.operators.cursor()
        if newest_first:
            cursor.seek_for_prev(_ENVELOPE + index_key(high - 1))
        else:
            cursor.seek(_ENVELOPE + index_key(low))
        found: list[tuple[int, int]] = []
        while len(found) < limit and cursor.valid() and cursor.key()[:1] == _ENVELOPE:
            sequence = index_of_key(cursor.key()[1:])
            if not low <= sequence < high:
                break
            found.append((sequence, cursor.value()[0]))
            (cursor.prev if newest_first else cursor.next)()
        return found


def _principal_rows(ids: bytes, principal: bytes) -> Iterator[bytes]:
    at = ids.find(principal)
    while at >= 0:
        if at % _ID_ROW_BYTES == _PRINCIPAL:
            yield ids[at - _PRINCIPAL : at - _PRINCIPAL + _ID_ROW_BYTES]
        at = ids.find(principal, at + 1)
