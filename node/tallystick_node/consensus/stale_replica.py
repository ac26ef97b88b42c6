"""What a node has to know before it votes, if it may be an older copy of itself.

Theory of operation
-------------------
A node that was restored from a back-up has forgotten what it acknowledged since, and whom it voted
for. Its vote could make a leader of a node that lacks acknowledged payments. Such a node looks
whole, and its peers know it by the right incarnation. What gives it away is the file system: nobody
can copy or set the time at which a file was *made*. So the small file `db/ORIGINAL` holds the time
at which it was made itself. A node makes a new one at each start, and every second in which it
syncs something.

    what was done to the directory                      the file names
    new owners, modes, names or hard links; a restart   itself
    a copy by any tool                                  the file that it was copied from
    an older copy put back over it, also in place       a file that was replaced since

It is synced before it takes its name, so a crash leaves the old one or the new one, both whole.
Hard links share `SYNCED`, which is written in place: a back-up of links that lacks something does
not start (storage/sync_mark.py).

Nothing here finds an image of a disk or a snapshot of a file system: they keep these times. Nor
does it find a copy of a running node that was finished less than `ORIGINAL_INTERVAL_S` before the
node was killed, and put back by a tool that leaves equal files alone: it lacks what the node
acknowledged in that time. Where a file system does not say when a file was made (NFS of older
kernels, ext4 with inodes of 128 bytes), the file's inode has to do. Another file may get the same
one, so there a copy that was put back in place may pass.

A copy does nothing before each other node has said how far its log goes and which term it has
reached: it may have forgotten that it elected a leader, and must acknowledge nothing to the one
before. From then on it follows leaders of the latest of these terms, or of a later one. It votes in
later terms only, and for nodes whose log goes as far as the furthest of these: nothing that it
acknowledged can be missing there. Once it has applied as much, and an entry of the latest term or a
later one, it is the original again. No vote that it forgot matters then, as its log refuses all
other candidates of that term.

A node that starts anew with an empty directory (admin/node_recovery.py) is such a copy: the oldest
of all. Its log begins with the nodes of the genesis, so it hears the nodes that have let it back
instead. All that it has forgotten is older than that, and on them.
"""

import asyncio
import ctypes
import os
import struct
from collections.abc import Callable, Collection
from pathlib import Path
from typing import Final, TypeAlias

import structlog

from tallystick_node.directory_sync import replace_file
from tallystick_node.limits import ORIGINAL_INTERVAL_S
from tallystick_node.peers.identity import DATABASE_DIRECTORY, INCARNATION_FILE
from tallystick_node.storage.sync_mark import MARK_FILE

ORIGINAL_FILE: Final = "ORIGINAL"

_NEW: Final = b"0 0\n"  # no file has this name
# Of statx(2): what is asked for, and where the answer has it.
_AT_FDCWD: Final = -100
_BIRTH: Final = 0x800
_ANSWER_BYTES: Final = 256
_MASK_AND_BIRTH: Final = struct.Struct("=I76xqI")

_log = structlog.get_logger(__name__)

LogEnd: TypeAlias = tuple[int, int]
"""Term and index of the last entry: of two logs, the one with the greater end is more complete."""


def is_copy(directory: Path) -> bool:
    """Whether a node's directory is a copy, or one was put back into it; marks an original anew."""
    if _names_itself(directory / DATABASE_DIRECTORY / ORIGINAL_FILE) and _was_original(directory):
        note_original(directory)
        return False
    return True


def note_original(directory: Path) -> bool:
    """Notes that this directory is the original from now on; False if the disk is full, say."""
    path = directory / DATABASE_DIRECTORY / ORIGINAL_FILE
    unfinished = path.with_suffix(".new")
    try:
        unfinished.unlink(missing_ok=True)
        with unfinished.open("xb") as file:
            file.write("{} {}\n".format(*_name(unfinished)).encode())
            file.flush()
            os.fsync(file.fileno())
        unfinished.rename(path)
        (directory / ORIGINAL_FILE).unlink(missing_ok=True)  # what earlier releases wrote
    except OSError as error:
        _log.warning("copies of this directory may not be noticed", why=str(error))
        return False
    return True


def note_copy(directory: Path) -> None:
    """Notes that a new directory has forgotten everything, for a node that starts anew.

    Raises:
        OSError: it cannot be written.
    """
    replace_file(directory / DATABASE_DIRECTORY / ORIGINAL_FILE, _NEW)


def is_new(directory: Path) -> bool:
    """Whether a node starts anew in this directory, and has not caught up yet."""
    path = directory / DATABASE_DIRECTORY / ORIGINAL_FILE
    return path.exists() and path.read_bytes() == _NEW


def votes_again(directory: Path) -> bool:
    """Whether a node that came back has caught up; for whoever watches its directory."""
    return _names_itself(directory / DATABASE_DIRECTORY / ORIGINAL_FILE)


async def keep_noting(
    directory: Path, sync_count: Callable[[], int], is_original: Callable[[], bool]
) -> None:
    """Marks a running node's directory again and again.

    Args:
        directory: the node's.
        sync_count: how often it has synced its log: what adds nothing needs no new mark.
        is_original: whether it has forgotten nothing.
    """
    noted = 0
    while True:
        await asyncio.sleep(ORIGINAL_INTERVAL_S)
        count = sync_count()
        if count != noted and is_original():
            await asyncio.to_thread(note_original, directory)
            noted = count


def _names_itself(path: Path) -> bool:
    """Whether the mark is in the file that it was written into; also if there is none yet."""
    try:
        inode, made_ns = map(int, path.read_bytes().split())
    except FileNotFoundError:
        return True
    except ValueError:
        return False
    inode_now, made_now_ns = _name(path)
    return made_ns == made_now_ns if made_ns and made_now_ns else inode == inode_now


def _name(path: Path) -> tuple[int, int]:
    """A file's inode, and when it was made (ns), 0 if the file system does not say."""
    return path.stat().st_ino, _made_ns(path)


def _made_ns(path: Path) -> int:
    answer = ctypes.create_string_buffer(_ANSWER_BYTES)
    try:
        failed = ctypes.CDLL(None).statx(_AT_FDCWD, os.fsencode(path), 0, _BIRTH, answer)
    except AttributeError:  # a C library from before 2018
        return 0
    known, seconds, nanoseconds = _MASK_AND_BIRTH.unpack_from(answer)
    return 0 if failed or not known & _BIRTH else seconds * 1_000_000_000 + nanoseconds


def _was_original(directory: Path) -> bool:
    """Whether the mark of an earlier release is right; also if there is none.

    It names the inode of INCARNATION and the last change of its status, which is later after a
    `chown`, and the inode of SYNCED. It was written as soon as it was made, and copied marks were
    written before. The first start of this release removes it, so one that was made later came out
    of a back-up.
    """
    path, incarnation = directory / ORIGINAL_FILE, directory / INCARNATION_FILE
    newer = directory / DATABASE_DIRECTORY / ORIGINAL_FILE
    try:
        inode, changed_ns, place = map(int, path.read_bytes().split())
    except FileNotFoundError:
        return True
    except ValueError:
        return False
    if newer.exists() and _made_ns(path) > _made_ns(newer):
        return False
    found = incarnation.stat()
    if (inode, place) != (found.st_ino, (directory / DATABASE_DIRECTORY / MARK_FILE).stat().st_ino):
        return False
    if not _made_ns(path):
        return found.st_ctime_ns == changed_ns
    return _made_ns(path) <= path.stat().st_mtime_ns and _made_ns(incarnation) <= changed_ns


class StaleReplicaGuard:
    """What a copy has heard of the others."""

    def __init__(self, others: Collection[int]) -> None:
        """Make it, for a node with these peers."""
        self._others = frozenset(others)
        self._heard: set[int] = set()
        self._term = 0
        self._furthest: LogEnd = (0, 0)

    @property
    def silent(self) -> tuple[int, ...]:
        """Who has said nothing yet."""
        return tuple(sorted(self._others - self._heard))

    def change_others(self, others: Collection[int]) -> None:
        """Others belong to the ledger now: who is gone need not be asked, and who is new has to."""
        self._others = frozenset(others)

    def heard(self, peer: int, term: int, log_end: LogEnd) -> None:
        """A peer says how far it is. Its first word counts: it is later than all that was lost."""
        if peer in self._others - self._heard:
            self._heard.add(peer)
            self._term = max(self._term, term)
            self._furthest = max(self._furthest, log_end)

    def may_follow(self, term: int) -> bool:
        """Whether a leader of this term is not one that the node has forgotten to have left."""
        return not self.silent and term >= self._term

    def allows(self, term: int, log_end: LogEnd) -> bool:
        """Whether a node with this log may be elected in this term, as far as this one decides."""
        return not self.silent and term > self._term and log_end >= self._furthest

    def is_over(self, applied_end: LogEnd) -> bool:
        """Whether a node that has applied so much can do no harm by what it has forgotten."""
        return self.has_caught_up(applied_end) and applied_end[0] >= self._term

    def has_caught_up(self, log_end: LogEnd) -> bool:
        """Whether a log has all that any other node had when it was heard."""
        return not self.silent and log_end >= self._furthest
