"""Replays the logs of stopped nodes and collects the data for the checks.

The replay trusts nothing that a running node reported. It opens the store as the node would, checks
each entry against its digest, and starts a kernel from the genesis. The node's snapshots are
compared with the replayed state.
"""

import hashlib
from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field

from tallystick_core import Applied, Kernel

from tallystick.results import OUTCOME
from tallystick_cluster.layout import ClusterLayout
from tallystick_ledger import limits
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding.block import Block
from tallystick_ledger.encoding.envelope import Envelope
from tallystick_ledger.ids import AccountId, HoldId, LedgerId, object_id
from tallystick_ledger.records import Capture, Kind, Reserve
from tallystick_ledger.state_rows import AccountRow, KeyRow, Table, split_rows
from tallystick_node.archive.old_log import attach
from tallystick_node.config import NodeConfig
from tallystick_node.peers.identity import DATABASE_DIRECTORY, NodeIdentity
from tallystick_node.storage.store import Store


@dataclass(frozen=True, slots=True)
class Acknowledgement:
    """The outcome of one envelope, as reported to a client or found in a node's log.

    The timestamp is the first record's. `results` has 16 bytes per record, or none if all are OK.
    """

    first_sequence: int
    timestamp_ns: int
    results: bytes


def header_digest(envelope: bytes | memoryview) -> bytes:
    """Returns the SHA-256 hash of the envelope's header, which identifies it."""
    return hashlib.sha256(envelope[: limits.ENVELOPE_HEADER_BYTES]).digest()


@dataclass(slots=True)
class NodeReplay:
    """The result of replaying one node's log from the genesis.

    Attributes:
        raft_id: The node's Raft id.
        entries: SHA-256 of each log entry's payload, up to the last index common to all nodes.
        executed: Every execution of each envelope, by header digest. A DUPLICATE does not count.
        reserved: The RESERVE that created each hold.
        captured: The total amount captured from each hold.
        accounts: All accounts in the ledger.
        state_digest: The state digest after `entries`.
        tree_root: The Merkle root after `entries`.
        tree_size: The number of envelopes in `entries`.
        digest_at: State digests at the requested sequence numbers that were reached.
        checkpoints: (log index, snapshot digest, replayed digest) for each snapshot.
        violations: The violated invariants.
        open_holds: The number of open holds.
    """

    raft_id: int
    entries: list[bytes] = field(default_factory=list)
    executed: dict[bytes, list[Acknowledgement]] = field(default_factory=lambda: defaultdict(list))
    reserved: dict[HoldId, Reserve] = field(default_factory=dict)
    captured: dict[HoldId, int] = field(default_factory=dict)
    accounts: dict[AccountId, AccountRow] = field(default_factory=dict)
    state_digest: bytes = b""
    tree_root: bytes = b""
    tree_size: int = 0
    digest_at: dict[int, bytes] = field(default_factory=dict)
    checkpoints: list[tuple[int, bytes, bytes]] = field(default_factory=list)
    violations: list[str] = field(default_factory=list)
    open_holds: int = 0


def open_store(layout: ClusterLayout, raft_id: int) -> Store:
    """Opens the log store of a stopped node.

    Raises:
        StartRefusedError: The store fails the node's startup checks.
    """
    directory = layout.node_directory(raft_id)
    config = NodeConfig.load(directory)
    store = Store.open(directory / DATABASE_DIRECTORY, NodeIdentity.load(directory, config.raft_id))
    attach(store, config)
    return store


@contextmanager
def _all_stores(layout: ClusterLayout) -> Iterator[tuple[dict[int, Store], int]]:
    """Opens every node's store and yields the stores with their last common log index.

    Entries that all nodes have are committed, even if a node stopped before learning so.

    Raises:
        StartRefusedError: A store fails the node's startup checks.
    """
    with ExitStack() as stack:
        stores = {}
        for node in layout.nodes:
            stores[node.raft_id] = store = open_store(layout, node.raft_id)
            stack.callback(store.close)
        yield stores, min(store.last_index for store in stores.values())


def replay_nodes(layout: ClusterLayout, sequences: Iterable[int] = ()) -> list[NodeReplay]:
    """Replays each stopped node's log, recording state digests at `sequences`.

    Raises:
        NodeError: A data directory is damaged or still in use.
        ValueError: A log entry is not a valid block for its position.
    """
    wanted = frozenset(sequences)
    with _all_stores(layout) as (stores, common):
        return [
            _LogReplay(raft_id, layout.genesis, store, common, wanted).run()
            for raft_id, store in stores.items()
        ]


def account_rows(state_rows: bytes) -> Iterator[AccountRow]:
    """Yields the account rows in a state dump.

    `state_rows` is the input of the state digest (format.md section 10).
    """
    for table, row in split_rows(state_rows):
        if table == Table.ACCOUNT:
            yield AccountRow.decode(row)


def _executed_envelopes(
    payload: bytes, applied: Applied
) -> Iterator[tuple[Envelope, Acknowledgement]]:
    """Yields (envelope, outcome) for each envelope executed in a block, skipping duplicates."""
    at, results = 0, applied.results
    for envelope, (code, _, count, sequence, timestamp_ns) in zip(
        Block.parse(payload).envelopes, OUTCOME.iter_unpack(applied.outcomes), strict=True
    ):
        mine, at = results[at : at + count * limits.RESULT_BYTES], at + count * limits.RESULT_BYTES
        if code == Code.OK:
            yield envelope, Acknowledgement(sequence, timestamp_ns, mine if any(mine) else b"")


class _LogReplay:
    def __init__(
        self, raft_id: int, genesis: bytes, store: Store, common: int, wanted: frozenset[int]
    ) -> None:
        self._genesis = genesis
        self._kernel = Kernel(genesis)
        self._store = store
        self._common = common
        self._wanted = wanted
        self._found = NodeReplay(raft_id)

    def run(self) -> NodeReplay:
        found, kernel = self._found, self._kernel
        checkpoint = self._store.load_snapshot()
        end = max(self._common, 0 if checkpoint is None else checkpoint[0])
        for index, payload in self._store.payloads(1, end + 1):
            if payload:
                applied = kernel.apply(payload)
                if index <= self._common:
                    self._read(payload, applied)
                following = applied.first_sequence + applied.record_count
                if following in self._wanted:
                    found.digest_at[following] = kernel.state_digest()
            if index <= self._common:
                found.entries.append(hashlib.sha256(payload).digest())
            if index == self._common:
                self._read_state()
            if checkpoint is not None and index == checkpoint[0]:
                restored = Kernel.restore(self._genesis, checkpoint[1])
                found.checkpoints.append((index, restored.state_digest(), kernel.state_digest()))
        return found

    def _read_state(self) -> None:
        found, kernel = self._found, self._kernel
        status = kernel.status()
        found.state_digest = kernel.state_digest()
        found.tree_root, found.tree_size = status.tree_root, status.tree_size
        found.violations = kernel.verify_invariants()
        found.open_holds = status.open_holds
        found.accounts = {row.account: row for row in account_rows(kernel.state_rows())}

    def _read(self, payload: bytes, applied: Applied) -> None:
        """Records the executed envelopes of one block."""
        for envelope, told in _executed_envelopes(payload, applied):
            self._found.executed[header_digest(envelope.data)].append(told)
            self._read_records(envelope, told.results)

    def _read_records(self, envelope: Envelope, results: bytes) -> None:
        """Records an envelope's successful RESERVE and CAPTURE records."""
        header = envelope.header
        for head in envelope.heads():
            start = head.index * limits.RESULT_BYTES
            if any(results[start : start + limits.RESULT_BYTES]):
                continue
            if head.kind == Kind.RESERVE:
                signer = KeyRow.decode(self._kernel.rows(Table.KEY, header.signer)).principal
                ledger_id = LedgerId(self._kernel.ledger_id)
                hold = HoldId(object_id(ledger_id, signer, header.envelope_id, head.index))
                self._found.reserved[hold] = Reserve.decode(head.data)
            elif head.kind == Kind.CAPTURE:
                capture = Capture.decode(head.data)
                self._found.captured[capture.hold] = capture.amount
