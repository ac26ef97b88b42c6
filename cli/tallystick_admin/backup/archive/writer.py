"""Appends verified blocks to a backup.

Each block is validated as it arrives (files.py). `commit` stores the blocks if nodes have signed
the log at exactly that size. A MEMBERS record may change the membership along the way. As in a
members file, the previous membership must sign the change, so such a block must be committed before
the next one is added. Forging a membership therefore requires signatures from the previous one.

Nodes that have left cannot sign any more. Their signatures on each change come from the members
file (`import_proofs`), and the log between two such changes is committed together with the later
one.

A bucket cannot append to a file. There, each commit to an archive is a file of its own, and
`merge_small_files` keeps the manifest short.
"""

import secrets
from collections.abc import Iterable, Sequence
from contextlib import ExitStack
from dataclasses import replace
from itertools import chain, count
from typing import Final

from tallystick_core import block_header, check_block

from tallystick_admin.backup.archive.files import Backup, BackupError, DamagedBackupError, Manifest
from tallystick_admin.backup.archive.log_files import (
    LogFileAppender,
    LogFileEntry,
    LogFileError,
    unreadable_file_error,
    verify,
)
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding.block import unknown_rules_of
from tallystick_ledger.errors import LedgerError
from tallystick_ledger.governance.membership import Membership
from tallystick_ledger.proofs import checkpoints
from tallystick_ledger.proofs.merkle import Frontier
from tallystick_ledger.proofs.receipts import SignedReceipt
from tallystick_ledger.proofs.signed_notes import Note
from tallystick_ledger.records import Members, decode
from tallystick_node.epochs.boundaries import starts_epoch
from tallystick_node.epochs.evidence import Evidence
from tallystick_node.epochs.merkle_leaves import find_members_record, leaf_hashes
from tallystick_node.object_store.storage import CONTENTS_FILE

_SEED_BYTES: Final = 32
# In format 3, every round rereads the last file of a directory.
_OPEN_PART_BYTES: Final = 16 * 1024 * 1024
# A merged file is at least this many times as large as each of its sources, so that no block is
# merged more than five times.
_MERGE_FACTOR: Final = 8
# A bucket's slots are used in turn, so that a merged file's sources stay readable for hours.
ROTATING_SLOTS: Final = 1024
# The amount of log that costs a run about as much traffic as one more entry in the manifest.
_ENTRY_COST_BYTES: Final = 1024


class BackupWriter:
    """Appends blocks to a backup and commits them with a signed checkpoint.

    Only one process at a time can write to a backup.
    """

    def __init__(self, backup: Backup, *, threads: int = 1, part_bytes: int = 0) -> None:
        """Locks the backup and discards data left by an interrupted write.

        `threads` verify signatures. A log file is full at `part_bytes` of log, by default
        at the size that suits the storage.

        Raises:
            BackupError: The last log file is corrupt.
            StorageError: Another process holds the lock.
        """
        self._backup = backup
        self._threads = threads
        self._max_part_bytes = part_bytes or backup.storage.part_bytes
        self._proofs: dict[int, Note] = {}
        self._restore_count: int | None = None
        self._tail: LogFileAppender | None = None
        with ExitStack() as stack:
            stack.enter_context(backup.lock())
            self._new = backup.contents
            self.roll_back()
            self._lock = stack.pop_all()

    @property
    def next_sequence(self) -> int:
        return self._new.next_sequence

    @property
    def tree_size(self) -> int:
        """The number of envelopes in the backup, including uncommitted blocks."""
        return self._new.tree.size

    @property
    def next_timestamp_ns(self) -> int:
        return self._new.next_timestamp_ns

    @property
    def tree(self) -> Frontier:
        return self._new.tree

    @property
    def membership(self) -> Membership:
        """The membership that must sign the checkpoint for the blocks added so far."""
        return self._new.membership(self._backup.genesis, self._new.signers)

    @property
    def is_full(self) -> bool:
        """Whether a checkpoint is due.

        It is after a membership change, and when a file is full or an epoch has ended and no proved
        change follows.
        """
        is_due = self._is_long or self._has_cut
        return self._has_changed or (is_due and self.tree_size > max([0, *self._proofs]))

    @property
    def proof(self) -> Note | None:
        """The checkpoint that proves the membership change in the last block, if known."""
        return self._proofs.get(self.tree_size) if self._has_changed else None

    def import_proofs(self, steps: Iterable[SignedReceipt]) -> None:
        """Takes the checkpoints of membership changes from a verified members file."""
        self._proofs = {
            checkpoints.Checkpoint.parse(step.checkpoint.text).size: step.checkpoint
            for step in steps
            if isinstance(decode(step.record), Members)
        }

    def import_restores(self, completed: Sequence[Note]) -> None:
        """Records in an archive the restores that the source of the next blocks reports."""
        if self._new.epoch is not None:
            self._backup.keep(Evidence.of_restores(completed))
            self._restore_count = len(completed)

    @property
    def _has_changed(self) -> bool:
        return self._new.signers < len(self._new.members)

    @property
    def _part_bytes(self) -> int:
        limit = self._max_part_bytes
        return limit if self._new.epoch is None else min(limit, _OPEN_PART_BYTES)

    @property
    def _is_long(self) -> bool:
        return self._tail is not None and self._tail.size_bytes >= self._part_bytes

    def add(self, block: bytes, row: bytes) -> None:
        """Validates a block and appends it with its encoded results. `commit` stores it later.

        Raises:
            BackupError: The block is out of order or has an invalid signature.
            ValueError: `row` belongs to a different block.
            OSError: The block cannot be written.
        """
        genesis, before = self._backup.genesis, self._new
        check = check_block(
            block,
            ledger_id=genesis.ledger_id,
            max_lifetime_ns=genesis.max_lifetime_ns,
            next_sequence=before.next_sequence,
            min_timestamp_ns=before.next_timestamp_ns,
            rules_version=before.rules_version,
            operators=genesis.operators,
            operator_quorum=genesis.operator_quorum,
            seed=secrets.token_bytes(_SEED_BYTES),
            threads=self._threads,
        )
        if check.code:
            raise BackupError(
                unknown_rules_of(block)
                or f"invalid block at record {before.next_sequence}: {Code(check.code).name}: "
                f"{check.detail}"
            )
        tree, member = (
            before.tree.extended(leaf_hashes(block, row)),
            find_members_record(block, row),
        )
        is_cut = before.epoch is not None and starts_epoch(before.next_timestamp_ns, block)
        if self._tail is not None and (self._is_long or is_cut):
            parts = self._store_log_file(self._tail, before.parts)
            before = self._new = replace(before, parts=parts)
            self._close_log_file()
        self._has_cut |= is_cut
        tail = self._tail = self._tail or self._open_log_file()
        tail.write(block)
        self._new = replace(
            before,
            tree=tree,
            next_sequence=check.next_sequence,
            next_timestamp_ns=check.min_next_timestamp_ns,
            rules_version=block_header(block).rules_version,
            members=(*before.members, member.hex()) if member else before.members,
            signers=len(before.members),
        )

    def commit(self, note: Note) -> None:
        """Commits the added blocks after verifying them against a signed checkpoint.

        Args:
            note: A checkpoint that nodes signed at exactly the current tree size.

        Raises:
            BackupError: The checkpoint is for a different log, or reading the file back failed.
            OSError: The backup cannot be written.
        """
        tree = self._new.tree
        try:
            signed = checkpoints.check(note, self._backup.genesis, self.membership).checkpoint
        except LedgerError as error:
            raise BackupError(f"invalid checkpoint signature for the log: {error}") from error
        if (signed.size, signed.root) != (tree.size, tree.root()):
            raise BackupError(
                f"the log of {tree.size:,} envelopes does not match the checkpoint that nodes "
                "signed"
            )
        parts = self._new.parts
        if self._tail is not None:
            parts = self._store_log_file(self._tail, parts)
        self.amend(
            replace(
                self._new, parts=parts, checkpoint=note.encode(), restore_count=self._restore_count
            )
        )
        self._has_cut = False
        if self._is_long or not self._backup.storage.can_append:
            self._close_log_file()

    def merge_small_files(self) -> None:
        """Replaces the last small log files of an archive in a bucket with one file, if it is due.

        All blocks must be committed, and all finished epochs stored.

        Raises:
            BackupError: A file is damaged, or reading the merged file back failed.
        """
        backup = self._backup
        parts = backup.contents.parts
        sources = _files_to_merge(parts)
        if backup.storage.can_append or not sources:
            return
        merged = self._create_log_file(sources[0].first_sequence)
        with merged.file:
            for source in sources:
                self._copy_log(source, merged)
            parts = self._store_log_file(merged, parts[: -len(sources)])
        self.amend(replace(backup.contents, parts=parts))

    def _copy_log(self, source: LogFileEntry, target: LogFileAppender) -> None:
        try:
            with self._backup.open(source.name) as file:
                verify(file, source, on_chunk=target.write)
        except LogFileError as error:
            raise self._backup.damage_error(source, error) from error

    def amend(self, contents: Manifest) -> None:
        """Stores a manifest that describes all the blocks added so far."""
        self._backup.storage.write(CONTENTS_FILE, contents.encode())
        self._backup.contents = contents
        # Later checkpoints are signed by the new membership.
        self._new = replace(contents, signers=len(contents.members))

    def roll_back(self) -> None:
        """Discards the blocks added since the last commit.

        Raises:
            BackupError: The last log file is corrupt.
        """
        self._close_log_file()
        contents, self._has_cut = self._backup.contents, False
        self._new = replace(contents, signers=len(contents.members))
        if not self._backup.storage.can_append:
            return
        if not contents.parts or contents.parts[-1].size_bytes >= self._part_bytes:
            return
        last = contents.parts[-1]
        if not last.gzip or (contents.epoch and not last.slot):  # of an earlier format
            self._backup.verify(last)
        else:
            self._tail = self._reopen_log_file(last)

    def close(self) -> None:
        """Closes the open log file and releases the lock, without committing."""
        with self._lock:
            self._close_log_file()

    def _store_log_file(
        self, tail: LogFileAppender, parts: tuple[LogFileEntry, ...]
    ) -> tuple[LogFileEntry, ...]:
        """Stores and verifies the open log file, and returns the updated file list."""
        part = tail.flush()
        if parts[-1:] == (part,):
            return parts
        self._backup.storage.save(part.name, tail.file)
        try:
            self._backup.verify(part)
        except DamagedBackupError as error:
            raise BackupError(
                f"write verification failed: {part.name} differs from the data that was written"
            ) from error
        return (*(each for each in parts if each.name != part.name), part)

    def _open_log_file(self) -> LogFileAppender:
        """Opens the file for the next block.

        The files of a plain backup are never merged. So that its manifest does not grow with every
        run, a bucket's last file is uploaded again while that costs less than the manifest does.
        """
        parts = self._new.parts
        if parts and self._new.epoch is None and not self._backup.storage.can_append:
            last = parts[-1]
            small_bytes = min(len(parts) * _ENTRY_COST_BYTES, self._part_bytes)
            if last.gzip and last.size_bytes < small_bytes:
                return self._reopen_log_file(last)
        return self._create_log_file(self._new.next_sequence)

    def _reopen_log_file(self, part: LogFileEntry) -> LogFileAppender:
        try:
            file = self._backup.storage.edit(part.name, is_new=False)
        except FileNotFoundError as error:
            raise self._backup.damage_error(part, unreadable_file_error(part, error)) from error
        try:
            return LogFileAppender(file, part)
        except LogFileError as error:
            file.close()
            raise self._backup.damage_error(part, error) from error

    def _create_log_file(self, first_sequence: int) -> LogFileAppender:
        slot = self._free_slot() if self._new.epoch else 0
        part = LogFileEntry(first_sequence, 0, "", gzip=True, slot=slot)
        return LogFileAppender(self._backup.storage.edit(part.name, is_new=True), part)

    def _free_slot(self) -> int:
        parts = self._new.parts
        used = {*self._new.retired, *(each.slot for each in parts)}
        first = parts[-1].slot + 1 if parts and not self._backup.storage.can_append else 1
        slots = chain(range(first, ROTATING_SLOTS + 1), count(1))
        return next(each for each in slots if each not in used)

    def _close_log_file(self) -> None:
        if self._tail is not None:
            self._tail.file.close()
        self._tail = None


def _files_to_merge(parts: tuple[LogFileEntry, ...]) -> tuple[LogFileEntry, ...]:
    """Returns the longest run of small files at the end that `_MERGE_FACTOR` allows to merge."""
    found: tuple[LogFileEntry, ...] = ()
    total_bytes = largest_bytes = 0
    for length, part in enumerate(reversed(parts), 1):
        total_bytes += part.size_bytes
        largest_bytes = max(largest_bytes, part.size_bytes)
        if not part.slot or total_bytes > _OPEN_PART_BYTES:
            break
        if total_bytes >= _MERGE_FACTOR * largest_bytes:
            found = parts[-length:]
    return found
