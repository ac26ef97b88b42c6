"""Reads a stopped node's directory, and replays its log in a kernel of this process.

This code uses nothing that the running node said. It opens the store as the node itself would open
it, checks each entry against its digest, and starts the kernel from the genesis. The node's
checkpoints are compared with the replay.
"""

import hashlib
from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field

from tallystick_core import Applied, Kernel

from tallystick_cluster.layout import ClusterLayout
from tallystick_demo.acknowledgements import Acknowledgement
from tallystick_demo.stores import all_stores, executed_by
from tallystick_ledger import limits
from tallystick_ledger.encoding.envelope import Envelope
from tallystick_ledger.ids import AccountId, HoldId, LedgerId, object_id
from tallystick_ledger.records import Capture, Kind, Reserve
from tallystick_ledger.state_rows import AccountRow, KeyRow, Table, split_rows
from tallystick_node.storage.store import Store


@dataclass(slots=True)
class NodeReplay:
    """The content of one node's directory.

    Attributes:
        raft_id: The node.
        entries: SHA-256 of the payload of each log entry up to the index that all nodes have.
        executed: SHA-256 of an envelope's bytes to each time that the log executes it.
        reserved: Holds by the RESERVE that made each.
        captured: Holds by the amount captured in all.
        accounts: Every account of the ledger.
        state_digest: At the end of `entries`.
        tree_root: At the end of `entries`.
        tree_size: Envelopes up to there.
        digest_at: State digests at the sequence numbers that were asked for, where reached.
        checkpoints: (log index, digest of the node's checkpoint, digest of the replay there).
        violations: Invariants that do not hold.
        open_holds: How many.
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


def replay_nodes(layout: ClusterLayout, sequences: Iterable[int]) -> list[NodeReplay]:
    """Replays every node of a stopped cluster.

    Args:
        layout: Its directory.
        sequences: The next sequence numbers at which the nodes reported their state digests.

    Raises:
        NodeError: A directory is not whole, or a node still has it open.
        ValueError: An entry is no block that fits where it stands.
    """
    wanted = frozenset(sequences)
    with all_stores(layout) as (stores, common):
        return [
            _Replay(raft_id, layout.genesis, store, common, wanted).run()
            for raft_id, store in stores.items()
        ]


def account_rows(state_rows: bytes) -> Iterator[AccountRow]:
    """Yields the accounts among the rows of a state.

    Args:
        state_rows: All rows as the state digest is over them (format.md section 10).
    """
    for table, row in split_rows(state_rows):
        if table == Table.ACCOUNT:
            yield AccountRow.decode(row)


class _Replay:
    """The replay of one node."""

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
        checkpoint = self._store.load_checkpoint()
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
        """Notes what a block's envelopes did."""
        for envelope, told in executed_by(payload, applied):
            self._found.executed[hashlib.sha256(envelope.data).digest()].append(told)
            self._read_records(envelope, told.results)

    def _read_records(self, envelope: Envelope, results: bytes) -> None:
        """Notes the holds that successful records made or billed."""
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
