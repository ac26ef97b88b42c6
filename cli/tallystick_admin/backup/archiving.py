"""One round of `tallystick backup` on an archive: copy, build epochs, and collect signatures.

Apart from a list of 88 bytes for each epoch, nothing here grows with the ledger's age. New log is
copied first, and also while epochs cannot be built, so the backup stays current.
"""

import math
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from dataclasses import replace
from typing import Final

from tallystick import Client
from tallystick.errors import TallystickError
from tallystick_admin.backup.archive.archiver import Archiver
from tallystick_admin.backup.archive.files import Backup, LastEpoch
from tallystick_admin.backup.archive.writer import BackupWriter
from tallystick_admin.backup.copying import Copied, back_up
from tallystick_admin.backup.locations import read_members
from tallystick_ledger.errors import ProofError
from tallystick_ledger.governance.members_file import History
from tallystick_node.epochs.evidence import Evidence
from tallystick_node.epochs.notes import SIGNED_FILE, SignedEpoch
from tallystick_node.errors import NodeError
from tallystick_node.object_store.storage import StorageInUseError
from tallystick_node.process_setup import processor_count
from tallystick_node.throttle import Throttle

_RECENT_NS: Final = 600 * 10**9


def extend_archive(
    client: Client,
    backup: Backup,
    archiver: Archiver,
    pace: Throttle,
    *,
    quorum: int | None = None,
    within_s: float = math.inf,
    on_copied: Callable[[int, int], None] = lambda _, __: None,
) -> tuple[Copied, bool]:
    """Copies new blocks like `back_up`, and then builds epochs for up to `within_s`.

    While it copies old log, it also builds after each commit, so that log files do not pile up.

    Returns:
        The result of `back_up`, and whether all epochs are built.
    """
    failures, is_done = list[Exception](), True

    def build() -> None:
        nonlocal is_done
        try:
            is_done = not failures and archiver.catch_up(writer, within_s)
        except (NodeError, OSError) as error:
            failures.append(error)

    def on_commit() -> None:
        if writer.next_timestamp_ns < time.time_ns() - _RECENT_NS:
            build()

    with closing(BackupWriter(backup, threads=processor_count())) as writer:
        if backup.contents.epoch is None:
            writer.amend(replace(backup.contents, epoch=LastEpoch()))
            writer.roll_back()
        try:
            copied = back_up(
                client,
                backup,
                writer,
                pace,
                quorum=quorum,
                on_copied=on_copied,
                on_commit=on_commit,
            )
        except StorageInUseError:
            if failures:  # a caller may tolerate the conflict, which must not hide a failed audit
                raise failures[0] from None
            raise
        build()
        if is_done and not failures:
            writer.merge_small_files()
    if failures:
        raise failures[0]
    return copied, is_done


def collect_signatures(client: Client, backup: Backup) -> int:
    """Stores the newest epoch note that a majority has signed, and returns its number or 0."""
    with backup.lock():  # another writer may have stored later epochs and their note
        return _collect_signatures(client, backup) if backup.epochs.summaries else 0


def _collect_signatures(client: Client, backup: Backup) -> int:
    epochs, restorations = backup.epochs, backup.restorations
    _, history = read_members(backup, backup.genesis)
    content, stored, best, unanimous = backup.storage.read(SIGNED_FILE), None, None, None
    rank = (0, False, 0)  # the number, whether it is from after the last restore, the signers

    def rank_of(signed: SignedEpoch) -> tuple[int, bool, int]:
        """Returns a note's rank, which is the lowest if it is invalid or for another log."""
        with suppress(ProofError, ValueError):
            if epochs.summary(signed.number).name == signed.name:
                is_current = signed.verify(history, restorations)[1]
                return signed.number, is_current, len(signed.signers(history))
        return 0, False, 0

    with suppress(ProofError):
        stored = SignedEpoch.decode(content or b"")
        best, rank = stored, rank_of(stored)
        unanimous = stored.unanimous if stored.is_unanimous(history) else None
    if stored is not None and rank[0]:
        _keep_copies(backup, stored)
    highest_rank = (len(epochs.summaries), True, len(history.at(epochs.end.tree_size).voters))
    # No note can rank higher. But if the stored note has lost its report on short logs (None), the
    # nodes are asked again for that report.
    if stored is not None and stored.allows_short_logs is not None and rank == highest_rank:
        return rank[0]
    for signed in _merged_notes(client, history, len(epochs.summaries), stored):
        # The same note may now come with a report on short logs.
        if (found := rank_of(signed)) > rank or (best is not None and signed.note == best.note):
            best, rank = signed, found
        if found[2] == len(history.at(signed.tree_size).voters):
            unanimous = unanimous or signed.note
        elif signed.is_unanimous(history):  # a node has kept the note
            unanimous = unanimous or signed.unanimous
    if best is not None and (best := replace(best, unanimous=unanimous)) != stored:
        _keep_copies(backup, best)
        backup.storage.write(SIGNED_FILE, best.encode())
    return rank[0]


def _keep_copies(backup: Backup, signed: SignedEpoch) -> None:
    if signed.allows_short_logs:  # first, so that no note is ever stored without it
        backup.keep(Evidence.of_agreement(signed))
    backup.keep(Evidence.of_note(signed))


def _merged_notes(
    client: Client, history: History, last: int, stored: SignedEpoch | None
) -> list[SignedEpoch]:
    """Returns the notes for the last epoch that each node has verified, with all signatures."""
    notes = {stored.note.text: stored} if stored else {}

    def ask(endpoint: str, number: int) -> tuple[bytes, int]:
        with suppress(TallystickError):  # the node is down
            return client.proofs.epoch_signature(number, endpoint=endpoint)
        return b"", 0

    endpoints = [*client.endpoints]
    with ThreadPoolExecutor(len(endpoints)) as threads:
        answers = [*threads.map(ask, endpoints, [last] * len(endpoints))]
        reached = dict(zip(endpoints, (verified for _, verified in answers), strict=True))
        for number in {each for each in reached.values() if 0 < each < last}:
            able = [each for each in endpoints if reached[each] >= number]
            answers += threads.map(ask, able, [number] * len(able))
    for content, _ in answers:
        with suppress(ProofError):
            sent = SignedEpoch.decode(content)
            sent = replace(sent, note=replace(sent.note, signatures=sent.note.signatures[:1]))
            if not (signers := sent.signers(history)):
                continue
            known = notes.get(sent.note.text, sent)
            if signers - known.signers(history):
                known = replace(known, note=known.note.with_signatures(sent.note.signatures))
            if not known.is_unanimous(history):
                known = replace(known, unanimous=sent.unanimous)
            if not known.allows_short_logs:
                known = replace(known, allows_short_logs=sent.allows_short_logs)
            notes[sent.note.text] = known
    return sorted(notes.values(), key=lambda each: each.number)
