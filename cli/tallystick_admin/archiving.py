"""One round of `tallystick backup` on an archive: copy, build epochs, collect signatures, scrub.

Apart from a list of 88 bytes for each epoch, nothing here grows with the ledger's age. New log is
copied first, and also while epochs cannot be built, so the backup stays current.
"""

import json
import math
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from dataclasses import replace
from typing import Final

from tallystick import Client
from tallystick.errors import TallystickError
from tallystick_admin.backup import Copied, back_up
from tallystick_admin.backup_locations import read_members
from tallystick_ledger.errors import ProofError
from tallystick_ledger.governance.members_file import History
from tallystick_node.backups.archiver import Archiver
from tallystick_node.backups.files import Backup, DamagedBackupError, LastEpoch
from tallystick_node.backups.writer import BackupWriter
from tallystick_node.epochs.evidence import Evidence
from tallystick_node.epochs.notes import SIGNED_FILE, SignedEpoch
from tallystick_node.errors import NodeError
from tallystick_node.process_setup import processor_count
from tallystick_node.throttle import Throttle

SCRUB_FILE: Final = "scrub.json"
_RECENT_NS: Final = 600 * 10**9
_SCRUB_PASS_S: Final = 30 * 86_400
# After a pause, the scrub catches up on at most this much time.
_SCRUB_BACKLOG_S: Final = 3_600
_LISTING_EVERY_S: Final = 3_600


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
        copied = back_up(
            client, backup, writer, pace, quorum=quorum, on_copied=on_copied, on_commit=on_commit
        )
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
        backup.keep(Evidence.of_note(stored))
    if rank == (len(epochs.summaries), True, len(history.at(epochs.end.tree_size).voters)):
        return rank[0]
    for signed in _merged_notes(client, history, len(epochs.summaries), stored):
        if (found := rank_of(signed)) > rank:
            best, rank = signed, found
        if found[2] == len(history.at(signed.tree_size).voters):
            unanimous = unanimous or signed.note
        elif signed.is_unanimous(history):  # a node has kept the note
            unanimous = unanimous or signed.unanimous
    if best is not None and (best := replace(best, unanimous=unanimous)) != stored:
        backup.keep(Evidence.of_note(best))
        backup.storage.write(SIGNED_FILE, best.encode())
    return rank[0]


def _merged_notes(
    client: Client, history: History, last: int, stored: SignedEpoch | None
) -> list[SignedEpoch]:
    """Returns the notes for the last epoch that each node has verified, with all signatures."""
    notes = {stored.note.text: stored} if stored else {}

    def ask(endpoint: str, number: int) -> tuple[bytes, int]:
        with suppress(TallystickError):  # the node is down, or of an earlier release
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
            notes[sent.note.text] = known
    return sorted(notes.values(), key=lambda each: each.number)


class Scrubber:
    """Reads all epochs in turn, once in 30 days, and looks for missing files every hour.

    It goes on past a damaged epoch, and reads that again until it is repaired or declared lost.
    `damage` is the error of such an epoch, or None. The position and the numbers of the damaged
    epochs are stored in the archive.
    """

    def __init__(self, backup: Backup) -> None:
        self._backup = backup
        self._unfinished: dict[int, Iterator[int]] = {}
        self._damaged: set[int] = set()
        self._listed_s = -math.inf
        self.damage: DamagedBackupError | None = None

    def work(self, within_s: float) -> None:
        """Verifies the epochs that are due, for about `within_s`."""
        backup, until_s = self._backup, time.monotonic() + within_s
        count, now_s = len(backup.epochs.summaries), time.time_ns() // 10**9
        if not count:
            return
        stored, done, at_s = backup.storage.read(SCRUB_FILE), 0, 0.0
        with suppress(ValueError, TypeError, LookupError, OverflowError):
            position = json.loads(stored or b"")
            done, at_s = int(position["epoch"]), float(position["time_s"])
            self._damaged = {int(each) for each in position["damaged"] if 1 <= each <= count}
        if abs(now_s - self._listed_s) >= _LISTING_EVERY_S:
            self._damaged |= backup.missing_epochs(set(backup.storage.names()))
            self._listed_s = now_s
        step_s = _SCRUB_PASS_S / count
        while not at_s <= now_s < at_s + step_s and self._read(done % count + 1, until_s):
            done = done % count + 1
            at_s = min(now_s, max(now_s - _SCRUB_BACKLOG_S, at_s + step_s))
        for number in sorted(self._damaged):
            if not self._read(number, until_s) or number in self._damaged:
                break
        if not self._damaged:
            self.damage = None
        position = {"epoch": done, "time_s": float(at_s), "damaged": sorted(self._damaged)}
        if (content := json.dumps(position).encode()) != stored:
            backup.storage.write(SCRUB_FILE, content)

    def _read(self, number: int, until_s: float) -> bool:
        """Continues to verify an epoch, and returns whether it has finished in time."""
        chunks = self._unfinished.pop(number, None) or self._backup.scrub(number)
        try:
            for _ in chunks:
                if time.monotonic() >= until_s:
                    self._unfinished[number] = chunks
                    return False
        except DamagedBackupError as error:
            self._damaged.add(number)
            self.damage = error
        else:
            self._damaged.discard(number)
        return True
