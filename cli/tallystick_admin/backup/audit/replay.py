"""Offline audit that replays the log from the genesis and verifies every block.

The audit trusts no node. Its only inputs are the genesis and the blocks; it ignores everything that
a node derived from them. Each block is validated as a follower would validate it (layout, sequence
numbers, timestamps, signatures and Merkle roots) and applied by the kernel, which recomputes the
results, effects, state and log tree. Along the way, the tree is compared with checkpoints and
receipts that nodes have signed. The holder of either can therefore verify at any time that the log
is consistent with it.

Optionally, the executable specification applies the same blocks, and must agree with the kernel on
every leaf. It is an independent implementation and is slow: a few thousand records per second.

Cited records are resolved from the audit's own results (`_AuditedBlocks`). These are stored in a
temporary file, so memory grows by only 24 bytes per block.
"""

import os
import tempfile
from array import array
from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO, Final, Protocol, cast

from tallystick_core import Applied, BlockCheck, BlockError, Kernel, check_block

from tallystick_admin.backup.audit.offices import Offices
from tallystick_ledger.cited_payments import Postings
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding.block import unknown_rules_of
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.governance.restore import Restoration
from tallystick_ledger.ids import PublicKey
from tallystick_ledger.limits import BLOCK_HEADER_BYTES, MAX_BLOCK_BODY_BYTES
from tallystick_ledger.spec.apply import apply_block
from tallystick_ledger.spec.digest import digest
from tallystick_ledger.spec.state import State
from tallystick_node.applying.applied_rows import encode_applied
from tallystick_node.applying.cited_payments import load_citations
from tallystick_node.errors import NodeError
from tallystick_node.storage import Store
from tallystick_proto.durable_files import owner_only_opener

_BODY_BYTES: Final = slice(32, 36)  # in the block header
_RULES_BYTES: Final = slice(6, 8)  # in the block header
_SEED_BYTES: Final = 32


class AuditError(NodeError):
    """The audit found an invalid block or a mismatch with a signed checkpoint.

    `block` is the 1-based number of the invalid block, or 0 if no single block is at fault.
    """

    def __init__(self, block: int, why: str) -> None:
        super().__init__(f"block {block:,}: {why}" if block else why)
        self.block = block


class BlockSource(Protocol):
    """A source of log blocks that supports iteration and lookup by number."""

    def __iter__(self) -> Iterator[bytes]:
        """Yields the blocks in log order."""

    def block(self, number: int) -> bytes:
        """Returns a previously yielded block by its 1-based number."""


class Replay(Protocol):
    """Executes the blocks of an audit, starting after the first `blocks` of the log."""

    kernel: Kernel

    @property
    def blocks(self) -> int:
        """The number of blocks that `kernel` has executed, counted from the genesis."""

    def apply(self, block: bytes, threads: int) -> Applied:
        """Executes the next block with the records that it cites."""

    def earlier_root(self, size: int) -> bytes | None:
        """Returns the tree root at a size before the start, or None if no block ends there."""


@dataclass(slots=True)
class AuditResult:
    """Totals and final hashes (32 bytes each) of a successful audit.

    `records` includes CONT records. `signatures` counts those of envelopes, proofs of possession
    and vouchers. `first_ns` is the first audited record's time and `last_ns` the last block's.
    `compared` has the tree sizes, in envelopes, at which the log matched a signed root.

    `offices` says who was in office at the end, and at each restore decision.
    """

    offices: Offices
    blocks: int = 0
    envelopes: int = 0
    records: int = 0
    signatures: int = 0
    first_ns: int = 0
    last_ns: int = 0
    tree_size: int = 0
    tree_root: bytes = b""
    state_digest: bytes = b""
    compared: list[int] = field(default_factory=list)

    @property
    def operators(self) -> frozenset[PublicKey]:
        """The unrevoked keys of the genesis."""
        return frozenset(self.offices.genesis.operators).intersection(self.offices.latest.operators)

    @property
    def operator_quorum(self) -> int:
        return self.offices.latest.quorum

    def count(self, check: BlockCheck, applied: Applied) -> None:
        """Adds the next block to the totals."""
        self.blocks += 1
        self.envelopes += check.envelope_count
        self.records += check.record_count
        self.signatures += check.signatures + applied.vouchers_verified
        self.first_ns = self.first_ns or applied.timestamp_ns
        self.last_ns = applied.timestamp_ns


def audit(
    genesis: Genesis,
    blocks: Iterable[bytes],
    *,
    signed: Mapping[int, bytes],
    decisions: Sequence[Restoration] = (),
    replay: Replay | None = None,
    by_specification: bool = False,
    threads: int = 1,
    random_bytes: Callable[[int], bytes] = os.urandom,
    on_block: Callable[[int], None] = lambda _: None,
    on_applied: Callable[[bytes, Applied], None] = lambda _, __: None,
) -> AuditResult:
    """Replays a log from a trusted genesis, verifying every block and signature.

    `signed` has the 32-byte log roots that nodes have signed, by tree size. `by_specification`
    cross-checks every block with the executable specification. `random_bytes` is for batch
    signature verification and must be unpredictable. For each valid block, `on_block` gets its
    number, and `on_applied` the block and its results. Without `replay`, `blocks` must be a
    `BlockSource` that starts at the genesis. `decisions` are for `AuditResult.offices`.

    Raises:
        AuditError: A check failed. The audit stops at the first failure.
    """
    second = _SpecCrossCheck(genesis) if by_specification else None
    with tempfile.TemporaryFile("w+b") as rows:
        replay = replay or _AuditedBlocks(genesis, cast("BlockSource", blocks), rows)
        kernel, start = replay.kernel, replay.kernel.status()
        found = _begin(replay, signed, Offices(kernel, genesis, decisions))
        next_sequence, min_timestamp_ns = start.next_sequence, start.min_next_timestamp_ns
        rules_version = start.log_version if found.blocks else start.rules_version
        for number, block in enumerate(blocks, found.blocks + 1):
            check = check_block(
                block,
                ledger_id=genesis.ledger_id,
                max_lifetime_ns=genesis.max_lifetime_ns,
                next_sequence=next_sequence,
                min_timestamp_ns=min_timestamp_ns,
                rules_version=rules_version,
                operators=genesis.operators,
                operator_quorum=genesis.operator_quorum,
                seed=random_bytes(_SEED_BYTES),
                threads=threads,
            )
            if check.code:
                invalid = f"{Code(check.code).name}: {check.detail}"
                raise AuditError(number, unknown_rules_of(block) or invalid)
            found.offices.before_block(found.envelopes, block)
            try:
                applied = replay.apply(block, threads)
            except BlockError as error:
                raise AuditError(number, str(error)) from error
            next_sequence, min_timestamp_ns = check.next_sequence, check.min_next_timestamp_ns
            rules_version = int.from_bytes(block[_RULES_BYTES], "little")
            if second is not None:
                second.compare(number, block, applied)
            found.count(check, applied)
            if found.envelopes in signed:
                _check_signed_root(number, found.envelopes, signed, kernel.status().tree_root)
                found.compared.append(found.envelopes)
            on_block(number)
            on_applied(block, applied)
    _finish(kernel, found, signed)
    if second is not None and second.digest() != found.state_digest:
        raise AuditError(
            0, "the Rust kernel and the Python specification computed different final states"
        )
    return found


def _begin(replay: Replay, signed: Mapping[int, bytes], offices: Offices) -> AuditResult:
    """Returns the totals at the start, after comparing the signed roots up to there."""
    start = replay.kernel.status()
    found = AuditResult(offices, replay.blocks, start.tree_size, start.next_sequence - 1)
    for size in sorted(each for each in signed if 0 < each <= start.tree_size):
        if (root := replay.earlier_root(size)) is not None:
            _check_signed_root(0, size, signed, root)
            found.compared.append(size)
    return found


def _check_signed_root(number: int, size: int, signed: Mapping[int, bytes], root: bytes) -> None:
    if signed[size] != root:
        raise AuditError(
            number,
            f"root mismatch at {size:,} envelopes: the log has {root.hex()}, but nodes signed "
            f"{signed[size].hex()}. This is a different log, or it was modified",
        )


def _finish(kernel: Kernel, found: AuditResult, signed: Mapping[int, bytes]) -> None:
    """Checks the invariants and remaining checkpoints, and records the final hashes."""
    broken = kernel.verify_invariants()
    if broken:
        raise AuditError(0, f"the state violates its invariants: {'; '.join(broken[:3])}")
    for size in sorted(signed):
        if size not in found.compared:
            why = (
                ("is shorter") if size > found.envelopes else ("has no block boundary at that size")
            )
            raise AuditError(0, f"nodes signed a log of {size:,} envelopes, but this log {why}")
    found.offices.finish(found.envelopes)
    status = kernel.status()
    found.tree_size, found.tree_root = status.tree_size, status.tree_root
    found.state_digest = kernel.state_digest()


class _SpecCrossCheck:
    """Cross-checks the Rust kernel against the executable specification."""

    def __init__(self, genesis: Genesis) -> None:
        self._state = State.from_genesis(genesis)
        self._postings = Postings()

    def compare(self, number: int, block: bytes, applied: Applied) -> None:
        """Applies a block and raises AuditError if the results differ from the kernel's."""
        own = apply_block(self._state, block, self._postings.of(block))
        if b"".join(own.leaf_hashes) != applied.leaf_hashes:
            raise AuditError(
                number, "the Rust kernel and the Python specification computed different results"
            )
        self._postings.add(block, own.results, own.effects, own.effect_counts)

    def digest(self) -> bytes:
        return digest(self._state)


class _AuditedBlocks:
    """A replay from the genesis, which keeps the results for resolving cited records."""

    def __init__(self, genesis: Genesis, blocks: BlockSource, rows: IO[bytes]) -> None:
        self.kernel = Kernel(genesis.encode())
        self._blocks = blocks
        self._first_sequences = array("Q")
        self._row_ends = array("Q", [0])
        self._rows = rows

    @property
    def blocks(self) -> int:
        return len(self._first_sequences)

    def earlier_root(self, size: int) -> None:
        del size

    def apply(self, block: bytes, threads: int) -> Applied:
        applied = self.kernel.apply(block, threads, load_citations(self, block))
        row = encode_applied(applied)
        self._rows.seek(self._row_ends[-1])
        self._rows.write(row)
        self._row_ends.append(self._row_ends[-1] + len(row))
        self._first_sequences.append(applied.first_sequence)
        return applied

    def index_of_sequence(self, sequence: int) -> int | None:
        """Returns the number of the block that contains the record `sequence`."""
        return bisect_right(self._first_sequences, sequence) or None

    def payload(self, index: int) -> bytes:
        return self._blocks.block(index)

    def applied_rows(self, index: int) -> bytes:
        """Returns the encoded results of the block numbered `index`."""
        start, end = self._row_ends[index - 1], self._row_ends[index]
        self._rows.seek(start)
        return self._rows.read(end - start)


class NodeBlocks:
    """Reads blocks from a stopped node's store."""

    def __init__(self, store: Store, last_index: int | None = None) -> None:
        """Reads up to log index `last_index`, which defaults to the commit index."""
        self._store = store
        self._last_index = store.commit_index if last_index is None else last_index
        self._indexes = array("Q")  # Raft's internal entries contain no block

    def __iter__(self) -> Iterator[bytes]:
        """Yields the blocks in log order, skipping empty Raft entries."""
        self._indexes = array("Q")
        for index, payload in self._store.payloads(1, self._last_index + 1):
            if payload:
                self._indexes.append(index)
                yield payload

    def block(self, number: int) -> bytes:
        """Returns a previously yielded block by its 1-based number."""
        payload = self._store.payload(self._indexes[number - 1])
        if payload is None:
            raise AuditError(number, "the block was removed from the log during the audit")
        return payload


class Seekable(Protocol):
    def seek(self, at: int, /) -> int:
        """Moves to the absolute byte offset `at`."""

    def read(self, size: int, /) -> bytes:
        """Reads `size` bytes, or fewer at the end of the file."""


class FileBlocks:
    """Reads a log file of concatenated blocks (format.md section 8)."""

    def __init__(self, file: Seekable) -> None:
        """Wraps a file that is open for reading. The file may be larger than memory."""
        self._file = file
        self._starts = array("Q", [0])

    def __iter__(self) -> Iterator[bytes]:
        self._starts = array("Q", [0])
        while block := self._read(len(self._starts), self._starts[-1]):
            self._starts.append(self._starts[-1] + len(block))
            yield block

    def block(self, number: int) -> bytes:
        """Returns a previously yielded block by its 1-based number."""
        return self._read(number, self._starts[number - 1])

    def _read(self, number: int, start: int) -> bytes:
        self._file.seek(start)
        header = self._file.read(BLOCK_HEADER_BYTES)
        if not header:
            return b""
        size = int.from_bytes(header[_BODY_BYTES], "little")
        body = self._file.read(min(size, MAX_BLOCK_BODY_BYTES))
        if len(header) != BLOCK_HEADER_BYTES or len(body) != size:
            raise AuditError(number, "the file is truncated or is not a log file")
        return header + body


def write_log(blocks: Iterable[bytes], path: Path) -> int:
    """Writes blocks to a new file and returns the number of blocks written.

    Raises:
        FileExistsError: `path` already exists.
        OSError: The file cannot be written.
    """
    count = 0
    # Private, as it holds the whole ledger in plaintext. `Path.open` accepts no opener.
    with open(path, "xb", opener=owner_only_opener) as file:
        for block in blocks:
            file.write(block)
            count += 1
    return count
