"""The index of registered names, by id and by text.

To stay small, the state holds only the hash of each name. The texts, which clients need to display
rate cards, are written with a block's other derived rows and are rebuilt by replay. Names are never
changed or deleted, so the index only grows. Column family `names`:

| key | value |
|---|---|
| 0 ‖ id (16) | owner (16), u16 kind, u16 length of the text, text |
| 1 ‖ u16 kind, big-endian ‖ text ‖ 0 ‖ id (16) | empty |
| 2 | empty; marks the index as complete up to the last applied block |

Texts contain no zero bytes, so keys of the second form sort by text.
"""

import struct
from collections.abc import Iterator
from typing import Final

from rocksdict import WriteBatch

from tallystick_ledger.limits import ID_BYTES
from tallystick_node.fatal_errors import fatal
from tallystick_node.storage.database import Database

_BY_ID: Final = b"\x00"
_BY_TEXT: Final = b"\x01"
_COMPLETE: Final = b"\x02"
# id, owner, kind and text length, as in `Applied.names`.
_HEAD: Final = struct.Struct("<16s16sHH")
_KIND: Final = struct.Struct(">H")


class NameRows:
    """Reads and writes the name index.

    Only the apply thread may write. Any thread may read.
    """

    def __init__(self, database: Database) -> None:
        self._database = database

    def put_names(self, batch: WriteBatch, names: bytes) -> None:
        """Adds a block's new names, in the format of `Applied.names`, to its batch."""
        family = self._database.handles["names"]
        for name, kind, text, entry in _parse_entries(names):
            batch.put(_BY_ID + name, entry[ID_BYTES:], family)
            batch.put(_text_key(kind, text) + b"\x00" + name, b"", family)

    def name_count(self) -> int:
        """Counts the names in the index by scanning it."""
        cursor = self._database.names.cursor()
        cursor.seek(_BY_ID)
        count = 0
        while cursor.valid() and cursor.key()[:1] == _BY_ID:
            count += 1
            cursor.next()
        return count

    def indexed_name_count(self, wanted: int) -> int:
        """Returns the number of indexed names, or `wanted` if the index is known to be complete.

        `wanted` is the number of names in the state. A complete index is counted only once, since
        names are never deleted.
        """
        if self._database.names.get(_COMPLETE) is not None:
            return wanted
        count = self.name_count()
        if count >= wanted:
            try:
                batch = self._database.batch()
                batch.put(_COMPLETE, b"", self._database.handles["names"])
                self._database.write(batch)
            except BaseException as error:  # noqa: BLE001 - any failure here is fatal
                fatal("names: index", error)
        return count

    def names_by_id(self, ids: bytes) -> bytes:
        """Returns the encoded names with these ids, omitting unknown ones.

        `ids` are concatenated 16-byte ids. The result has the format of `Applied.names`.
        """
        parts = []
        for start in range(0, len(ids), ID_BYTES):
            name = ids[start : start + ID_BYTES]
            rest = self._database.names.get(_BY_ID + name)
            if rest is not None:
                parts += [name, rest]
        return b"".join(parts)

    def name_text(self, name: bytes) -> str | None:
        entries = _parse_entries(self.names_by_id(name))
        return next((text.decode() for _, _, text, _ in entries), None)

    def names_by_text(
        self, kind: int, prefix: bytes, after: bytes, limit: int
    ) -> tuple[bytes, bytes]:
        """Returns a page of names with a prefix, and the next page's token or b"".

        Names are sorted by text and then by id, in the format of `names_by_id`. `after` is the
        previous page's token, or empty for the first page.
        """
        first = _text_key(kind, prefix)
        place = _text_key(kind, after) if after else first
        cursor = self._database.names.cursor()
        cursor.seek(place)
        found: list[bytes] = []
        key = b""
        while cursor.valid() and cursor.key().startswith(first):
            if after and cursor.key() == place:
                cursor.next()
                continue
            if len(found) == limit:
                return self.names_by_id(b"".join(found)), key[len(_text_key(kind, b"")) :]
            key = cursor.key()
            found.append(key[-ID_BYTES:])
            cursor.next()
        return self.names_by_id(b"".join(found)), b""


def _text_key(kind: int, text: bytes) -> bytes:
    return _BY_TEXT + _KIND.pack(kind) + text


def _parse_entries(names: bytes) -> Iterator[tuple[bytes, int, bytes, bytes]]:
    """Yields the id, kind, text and encoded entry of each name."""
    at = 0
    while at < len(names):
        name, _, kind, length = _HEAD.unpack_from(names, at)
        end = at + _HEAD.size + length
        yield name, kind, names[at + _HEAD.size : end], names[at:end]
        at = end
