"""Checks that all acknowledged envelopes are in a stopped node's store.

Envelopes are matched by header digest, or by id if the SDK created them. Any that are missing count
as lost. The store is read without the startup checks, so a corrupt entry counts as missing and the
others are still read.
"""

import hashlib
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from tallystick_ledger.ids import EnvelopeId
from tallystick_ledger.limits import BLOCK_HEADER_BYTES
from tallystick_loadtests.response_counts import Outcome, envelope_id, headers
from tallystick_node.errors import DamagedLogError
from tallystick_node.peers.identity import DATABASE_DIRECTORY
from tallystick_node.storage.database import Database
from tallystick_node.storage.log import STATE_KEY
from tallystick_node.storage.row_encoding import EntryMeta, StateRow, index_key
from tallystick_node.storage.segment_chain import SealedLog
from tallystick_node.storage.segments import Segment

# The subdirectory that contains a store's database.
ROCKS_DIRECTORY = "rocks"


@dataclass(frozen=True, slots=True)
class AcknowledgedEnvelopes:
    """The acknowledged envelopes, identified by header digest if pre-signed, or by id if sent
    through the SDK.
    """

    digests: list[bytes] = field(default_factory=list)
    ids: list[EnvelopeId] = field(default_factory=list)

    def add(self, outcome: Outcome, messages: list[bytes]) -> None:
        self.digests.extend(outcome.digests(messages))
        self.ids.extend(outcome.ids)

    def add_digests(self, digests: list[bytes]) -> None:
        self.digests.extend(digests)


@dataclass(frozen=True, slots=True)
class StoredEnvelopes:
    digests: set[bytes] = field(default_factory=set)
    ids: set[EnvelopeId] = field(default_factory=set)

    def lost(self, acknowledged: AcknowledgedEnvelopes) -> int:
        """Returns the number of acknowledged envelopes that are missing from the log."""
        return sum(digest not in self.digests for digest in acknowledged.digests) + sum(
            each not in self.ids for each in acknowledged.ids
        )


def read_stored(node_directory: Path) -> StoredEnvelopes:
    """Reads the envelope headers from a stopped node's log.

    Raises:
        NodeError: RocksDB could not open the database.
        ValueError: The row that stores the log's length is missing or corrupt.
    """
    stored = StoredEnvelopes()
    for payload in _payloads(node_directory / DATABASE_DIRECTORY):
        for header in headers(payload[BLOCK_HEADER_BYTES:]):
            stored.digests.add(hashlib.sha256(header).digest())
            stored.ids.add(envelope_id(header))
    return stored


def _payloads(store: Path) -> Iterator[bytes]:
    """Yields the intact payloads of the log: first from its segments, then from its rows."""
    database = Database.open(store / ROCKS_DIRECTORY)
    try:
        sealed = SealedLog(database, store, ledger_id=b"")  # only repairs need the ID
        for path in sealed.paths():
            with suppress(DamagedLogError):
                yield from Segment.open(path).salvage().values()
        row: bytes | None = database.rows.get(STATE_KEY)
        for index in range(sealed.row.last + 1, StateRow.decode(row or b"").last_index + 1):
            yield _payload(database, index)
    finally:
        database.close()


def _payload(database: Database, index: int) -> bytes:
    """Returns a log entry's payload, or empty bytes if it is missing or corrupt."""
    key = index_key(index)
    payload: bytes | None = database.log.get(key)
    row: bytes | None = database.meta.get(key)
    if payload is None or row is None:
        return b""
    try:
        meta = EntryMeta.decode(row)
    except ValueError:
        return b""
    return payload if meta.matches(payload) else b""
