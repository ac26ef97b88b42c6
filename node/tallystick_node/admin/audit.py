"""An audit: a whole ledger checked from its bytes, by somebody who trusts none of its nodes.

Theory of operation. What goes in is the genesis and the blocks in their order; nothing that a node
derived from them is looked at. Each block is checked as a follower checks it (layout, sequence
numbers, times, every signature, every root) and then applied by the kernel, which gives results,
effects, state and log tree anew. On the way the tree is compared with what nodes have signed for
other people: checkpoints and receipts. So whoever keeps one of these can find out, at any time,
whether the log that he is shown is the one that he was promised.

On request the executable specification applies the same blocks beside the kernel. It was written
apart from it and is slow, some thousand records a second; both have to agree on every leaf.

What blocks cite is looked up among those that were applied before (`_Past`), from this audit's own
results. They are kept in a temporary file, so memory does not grow with the log but for 24 bytes a
block.
"""

import os
import tempfile
from array import array
from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO, Final, Protocol

from tallystick_core import Applied, BlockError, Kernel, check_block

from tallystick_ledger.citations import Postings
from tallystick_ledger.codes import Code
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.ids import PublicKey
from tallystick_ledger.limits import BLOCK_HEADER_BYTES, MAX_BLOCK_BODY_BYTES
from tallystick_ledger.spec.apply import apply_block
from tallystick_ledger.spec.digest import digest
from tallystick_ledger.spec.state import State
from tallystick_ledger.state_rows import KeyRow, KeyStatus, Table
from tallystick_node.applying.applied_rows import encode_applied
from tallystick_node.applying.citations import citations_of
from tallystick_node.directory_sync import private
from tallystick_node.errors import NodeError
from tallystick_node.storage import Store

_BODY_BYTES: Final = slice(32, 36)  # of a block's header
_RULES_BYTES: Final = slice(6, 8)  # likewise
_SEED_BYTES: Final = 32


class AuditError(NodeError):
    """The ledger is not what it has to be.

    Attributes:
        block: Number of the block that is wrong, from 1; 0 where it is no single one.
    """

    def __init__(self, block: int, why: str) -> None:
        super().__init__(f"block {block:,}: {why}" if block else why)
        self.block = block


class Blocks(Protocol):
    """Where the blocks come from."""

    def __iter__(self) -> Iterator[bytes]:
        """Yields each block, in the order of the log."""

    def block(self, number: int) -> bytes:
        """A block that was read before, by its number from 1."""


@dataclass(slots=True)
class Audited:
    """What an audit has seen, all of it right.

    Attributes:
        blocks: How many.
        envelopes: Likewise.
        records: CONTs counted.
        signatures: Those of envelopes and of possessions, and of vouchers.
        first_ns: Timestamp of the first record.
        last_ns: Timestamp of the last block.
        tree_size: Envelopes in the log tree.
        tree_root: 32 bytes.
        state_digest: 32 bytes.
        compared: Sizes of signed trees that the log has had, with the signed root.
        operators: Keys of the genesis' operators that are not revoked.
        operator_quorum: How many operators decide at the end.
    """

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
    operators: frozenset[PublicKey] = frozenset()
    operator_quorum: int = 1


def audit(
    genesis: Genesis,
    blocks: Blocks,
    *,
    signed: Mapping[int, bytes],
    by_specification: bool = False,
    threads: int = 1,
    random_bytes: Callable[[int], bytes] = os.urandom,
    on_block: Callable[[int], None] = lambda _: None,
    on_applied: Callable[[bytes, Applied], None] = lambda _, __: None,
) -> Audited:
    """Checks a ledger from its first block to its last.

    Args:
        genesis: What it began with, from a source that is trusted.
        blocks: Its log.
        signed: Roots of the log tree that nodes have signed, 32 bytes each, by size.
        by_specification: Have the specification apply every block, too.
        threads: How many verify signatures.
        random_bytes: For the batches of signatures; nobody else may foretell them.
        on_block: Called with the number of each block that was right.
        on_applied: Called with each block that was right, and with what became of it.

    Raises:
        AuditError: Something is wrong; nothing behind it was looked at.
    """
    kernel, found = Kernel(genesis.encode()), Audited()
    second = _Specification(genesis) if by_specification else None
    start = kernel.status()
    next_sequence, min_timestamp_ns = start.next_sequence, start.min_next_timestamp_ns
    rules_version = start.rules_version
    with tempfile.TemporaryFile("w+b") as rows:
        past = _Past(blocks, rows)
        for number, block in enumerate(blocks, 1):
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
                raise AuditError(number, f"{Code(check.code).name}: {check.detail}")
            try:
                applied = kernel.apply(block, threads, citations_of(past, block))
            except BlockError as error:
                raise AuditError(number, str(error)) from error
            past.add(applied)
            next_sequence, min_timestamp_ns = check.next_sequence, check.min_next_timestamp_ns
            rules_version = int.from_bytes(block[_RULES_BYTES], "little")
            if second is not None:
                second.compare(number, block, applied)
            found.blocks = number
            found.envelopes += check.envelope_count
            found.records += check.record_count
            found.signatures += check.signatures + applied.vouchers_verified
            found.first_ns = found.first_ns or applied.timestamp_ns
            found.last_ns = applied.timestamp_ns
            if found.envelopes in signed:
                _compare(number, found.envelopes, signed, kernel.status().tree_root)
                found.compared.append(found.envelopes)
            on_block(number)
            on_applied(block, applied)
    _finish(kernel, found, signed)
    found.operators = frozenset(key for key in genesis.operators if _is_active(kernel, key))
    found.operator_quorum = kernel.status().operator_quorum
    if second is not None and second.digest() != found.state_digest:
        raise AuditError(0, "kernel and specification end with different states")
    return found


def _compare(number: int, size: int, signed: Mapping[int, bytes], root: bytes) -> None:
    if signed[size] != root:
        raise AuditError(
            number,
            f"the log of {size:,} envelopes has the root {root.hex()}, but nodes have signed "
            f"{signed[size].hex()}: this is another log, or was changed",
        )


def _finish(kernel: Kernel, found: Audited, signed: Mapping[int, bytes]) -> None:
    """Looks at the whole, once the last block was applied."""
    broken = kernel.verify_invariants()
    if broken:
        raise AuditError(0, f"the state contradicts itself: {'; '.join(broken[:3])}")
    for size in sorted(signed):
        if size not in found.compared:
            why = "ends before" if size > found.envelopes else "never had a block that ended there"
            raise AuditError(0, f"nodes have signed a log of {size:,} envelopes; this one {why}")
    status = kernel.status()
    found.tree_size, found.tree_root = status.tree_size, status.tree_root
    found.state_digest = kernel.state_digest()


def _is_active(kernel: Kernel, key: PublicKey) -> bool:
    row = kernel.row(Table.KEY, key)
    return row is not None and KeyRow.decode(row).status is KeyStatus.ACTIVE


class _Specification:
    """The second implementation of the rules."""

    def __init__(self, genesis: Genesis) -> None:
        self._state = State.from_genesis(genesis)
        self._postings = Postings()

    def compare(self, number: int, block: bytes, applied: Applied) -> None:
        """Applies a block that the kernel has applied.

        Raises:
            AuditError: The two differ.
        """
        own = apply_block(self._state, block, self._postings.of(block))
        if b"".join(own.leaf_hashes) != applied.leaf_hashes:
            raise AuditError(number, "kernel and specification have different results for it")
        self._postings.add(block, own.results, own.effects, own.effect_counts)

    def digest(self) -> bytes:
        """The state's."""
        return digest(self._state)


class _Past:
    """The blocks that were applied, as `citations_of` asks for them."""

    def __init__(self, blocks: Blocks, rows: IO[bytes]) -> None:
        self._blocks = blocks
        self._first_sequences = array("Q")
        self._row_ends = array("Q", [0])
        self._rows = rows

    def add(self, applied: Applied) -> None:
        """Keeps what became of the next block."""
        row = encode_applied(applied)
        self._rows.seek(self._row_ends[-1])
        self._rows.write(row)
        self._row_ends.append(self._row_ends[-1] + len(row))
        self._first_sequences.append(applied.first_sequence)

    def index_of_sequence(self, sequence: int) -> int | None:
        """Number of the last block that begins at or before it."""
        return bisect_right(self._first_sequences, sequence) or None

    def payload(self, index: int) -> bytes:
        """That block."""
        return self._blocks.block(index)

    def applied_rows(self, index: int) -> bytes:
        """What `encode_applied` made of it."""
        start, end = self._row_ends[index - 1], self._row_ends[index]
        self._rows.seek(start)
        return self._rows.read(end - start)


class NodeBlocks:
    """The blocks in a stopped node's store."""

    def __init__(self, store: Store, last_index: int | None = None) -> None:
        """Reads nothing yet.

        Args:
            store: The node's.
            last_index: Where to end; None for what is known to be committed.
        """
        self._store = store
        self._last_index = store.commit_index if last_index is None else last_index
        self._indexes = array("Q")  # Raft's own entries have no block

    def __iter__(self) -> Iterator[bytes]:
        """Yields each block."""
        self._indexes = array("Q")
        for index, payload in self._store.payloads(1, self._last_index + 1):
            if payload:
                self._indexes.append(index)
                yield payload

    def block(self, number: int) -> bytes:
        """A block that was read before, by its number from 1."""
        payload = self._store.payload(self._indexes[number - 1])
        if payload is None:
            raise AuditError(number, "it has gone from the log since it was read")
        return payload


class Seekable(Protocol):
    """What `FileBlocks` needs of a file."""

    def seek(self, at: int, /) -> int:
        """Goes to a place, counted from the beginning."""

    def read(self, size: int, /) -> bytes:
        """Reads so many bytes; fewer only at the end."""


class FileBlocks:
    """A log file: all blocks, back to back (format.md section 8)."""

    def __init__(self, file: Seekable) -> None:
        """Reads nothing yet.

        Args:
            file: Open for reading; may be longer than memory.
        """
        self._file = file
        self._starts = array("Q", [0])

    def __iter__(self) -> Iterator[bytes]:
        """Yields each block."""
        self._starts = array("Q", [0])
        while block := self._read(len(self._starts), self._starts[-1]):
            self._starts.append(self._starts[-1] + len(block))
            yield block

    def block(self, number: int) -> bytes:
        """A block that was read before, by its number from 1."""
        return self._read(number, self._starts[number - 1])

    def _read(self, number: int, start: int) -> bytes:
        self._file.seek(start)
        header = self._file.read(BLOCK_HEADER_BYTES)
        if not header:
            return b""
        size = int.from_bytes(header[_BODY_BYTES], "little")
        body = self._file.read(min(size, MAX_BLOCK_BODY_BYTES))
        if len(header) != BLOCK_HEADER_BYTES or len(body) != size:
            raise AuditError(number, "the file ends in the middle of it, or it is none")
        return header + body


def write_log(blocks: Iterable[bytes], path: Path) -> int:
    """Writes a log file; returns how many blocks it has.

    Raises:
        FileExistsError: There is a file already.
        OSError: It cannot be written.
    """
    count = 0
    # It has the whole ledger in clear text. `Path.open` takes no opener.
    with open(path, "xb", opener=private) as file:
        for block in blocks:
            file.write(block)
            count += 1
    return count
