"""Protects Raft's safety when a node starts from an old copy of its directory.

A node restored from a file backup has lost its later votes and acknowledged entries. Its vote could
elect a leader that lacks committed payments. Such a node looks intact and has the right
incarnation. Only the file system gives it away: a file's *birth time* cannot be copied or set. So
the small file `db/ORIGINAL` records its own birth time. The node replaces it at every start, and in
every second in which it syncs the log.

    operation on the directory                          the marker identifies
    chown, chmod, rename, hard links or a restart       itself
    a copy, by any tool                                 the file that it was copied from
    an older copy restored over it, also in place       a file that has since been replaced

The marker is synced before it is renamed, so a crash leaves an intact old or new one. Hard links
share `SYNCED`, which is written in place, so a hard-link backup that lacks entries does not start
(storage/sync_mark.py).

Limitations: disk images and file system snapshots preserve birth times and are not detected.
Neither is a copy of a running node that finished less than `ORIGINAL_INTERVAL_S` before the node
was killed, if the restoring tool skips identical files; it lacks the entries acknowledged in that
interval. Without birth times (NFS on older kernels, ext4 with 128-byte inodes), the inode number is
used. Inodes are reused, so an in-place restore may go undetected there.

A possibly stale replica does nothing until every peer has reported its term and last log position.
It may have forgotten a vote that elected a leader, and must not acknowledge entries from that
leader's predecessor. Let T be the highest reported term and L the most up-to-date reported log. The
node then follows only leaders of term T or later. It votes only in terms after T, and only for
candidates whose log is at least as up-to-date as L, which cannot lack a committed entry that it
acknowledged. The restrictions end once it has applied up to L and an entry of term T or later. A
forgotten vote is then harmless, because the log comparison rejects every other candidate of that
term.

A node recovered with an empty directory (node_recovery.py) is the extreme case. Its log
starts with the genesis membership, so it waits instead for the peers that accepted its recovery.
Everything that it lost predates the recovery and is on those peers.

Both kinds of node also wait for every member that a responding peer reports, because lost entries
may be only on nodes that joined after the copy was made. They do not wait for a peer that all
responding peers report as removed. Those have applied the removal, so they have every entry that
was committed before it.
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

_NEW: Final = b"0 0\n"  # matches no real file
# statx(2) constants: the field to request, and its position in the result.
_AT_FDCWD: Final = -100
_BIRTH: Final = 0x800
_ANSWER_BYTES: Final = 256
_MASK_AND_BIRTH: Final = struct.Struct("=I76xqI")

_log = structlog.get_logger(__name__)

LogEnd: TypeAlias = tuple[int, int]
"""The term and index of a log's last entry. Tuples compare as logs do in a Raft election."""


def is_copy(directory: Path) -> bool:
    """Returns whether the node's directory may have been copied or restored.

    If not, refreshes the marker.
    """
    if _marker_matches_inode(
        directory / DATABASE_DIRECTORY / ORIGINAL_FILE
    ) and _legacy_marker_matches(directory):
        mark_original(directory)
        return False
    return True


def mark_original(directory: Path) -> bool:
    """Marks the directory as not being a copy, and returns whether the write succeeded."""
    path = directory / DATABASE_DIRECTORY / ORIGINAL_FILE
    unfinished = path.with_suffix(".new")
    try:
        unfinished.unlink(missing_ok=True)
        with unfinished.open("xb") as file:
            file.write("{} {}\n".format(*_file_identity(unfinished)).encode())
            file.flush()
            os.fsync(file.fileno())
        unfinished.rename(path)
        (directory / ORIGINAL_FILE).unlink(missing_ok=True)  # the marker of earlier releases
    except OSError as error:
        _log.warning("copies of this directory may go undetected", why=str(error))
        return False
    return True


def mark_copy(directory: Path) -> None:
    """Marks a new directory, so that its node starts as a possibly stale replica.

    Raises:
        OSError: The marker cannot be written.
    """
    replace_file(directory / DATABASE_DIRECTORY / ORIGINAL_FILE, _NEW)


def is_recreated_and_behind(directory: Path) -> bool:
    """Returns whether the node was recreated in this directory and has not caught up yet."""
    path = directory / DATABASE_DIRECTORY / ORIGINAL_FILE
    return path.exists() and path.read_bytes() == _NEW


def may_vote_again(directory: Path) -> bool:
    """Returns whether a recovered node has caught up and may vote, judging by its directory
    alone.
    """
    return _marker_matches_inode(directory / DATABASE_DIRECTORY / ORIGINAL_FILE)


async def refresh_marker_forever(
    directory: Path, sync_count: Callable[[], int], is_original: Callable[[], bool]
) -> None:
    """Periodically rewrites the ORIGINAL file, which shows that the directory is not a copy, if the
    log has been synced since the last time.

    `is_original` returns whether the node is known not to be stale.
    """
    noted = 0
    while True:
        await asyncio.sleep(ORIGINAL_INTERVAL_S)
        count = sync_count()
        if count != noted and is_original():
            await asyncio.to_thread(mark_original, directory)
            noted = count


def _marker_matches_inode(path: Path) -> bool:
    """Returns whether a marker file is absent or is not a copy: the birth time or inode number
    stored in it matches its own.
    """
    try:
        inode, made_ns = map(int, path.read_bytes().split())
    except FileNotFoundError:
        return True
    except ValueError:
        return False
    inode_now, made_now_ns = _file_identity(path)
    return made_ns == made_now_ns if made_ns and made_now_ns else inode == inode_now


def _file_identity(path: Path) -> tuple[int, int]:
    """Returns a file's inode number and birth time in ns (0 if unavailable)."""
    return path.stat().st_ino, _birth_time_ns(path)


def _birth_time_ns(path: Path) -> int:
    answer = ctypes.create_string_buffer(_ANSWER_BYTES)
    try:
        failed = ctypes.CDLL(None).statx(_AT_FDCWD, os.fsencode(path), 0, _BIRTH, answer)
    except AttributeError:  # C libraries before 2018 have no statx
        return 0
    known, seconds, nanoseconds = _MASK_AND_BIRTH.unpack_from(answer)
    return 0 if failed or not known & _BIRTH else seconds * 1_000_000_000 + nanoseconds


def _legacy_marker_matches(directory: Path) -> bool:
    """Returns whether the copy-detection file that earlier releases wrote is absent or shows that
    the directory is not a copy.

    It records the inode and ctime of INCARNATION (a `chown` advances the ctime) and the inode of
    SYNCED. A genuine marker was written right after its birth, whereas a copy's mtime precedes its
    birth. This release deletes it at the first start, so one that is newer than `db/ORIGINAL` came
    from a backup.
    """
    path, incarnation = directory / ORIGINAL_FILE, directory / INCARNATION_FILE
    newer = directory / DATABASE_DIRECTORY / ORIGINAL_FILE
    try:
        inode, changed_ns, place = map(int, path.read_bytes().split())
    except FileNotFoundError:
        return True
    except ValueError:
        return False
    if newer.exists() and _birth_time_ns(path) > _birth_time_ns(newer):
        return False
    found = incarnation.stat()
    if (inode, place) != (found.st_ino, (directory / DATABASE_DIRECTORY / MARK_FILE).stat().st_ino):
        return False
    if not _birth_time_ns(path):
        return found.st_ctime_ns == changed_ns
    return (
        _birth_time_ns(path) <= path.stat().st_mtime_ns
        and _birth_time_ns(incarnation) <= changed_ns
    )


class StaleReplicaGuard:
    """Restricts a node that may have started from an old copy of its directory, until it has caught
    up with all its peers.
    """

    def __init__(self, others: Collection[int]) -> None:
        self._others = frozenset(others)
        self._reports: dict[int, frozenset[int]] = {}  # the nodes that each reports as removed
        self._members: set[int] = set()  # the members that any peer has reported
        self._term = 0
        self._furthest: LogEnd = (0, 0)

    @property
    def peers(self) -> frozenset[int]:
        """The nodes whose reports count: the members that this node or any peer knows."""
        return self._others | self._members

    @property
    def unreported_peers(self) -> tuple[int, ...]:
        """The peers that have not reported their term and log position yet."""
        return tuple(sorted(self.peers - self._reports.keys() - self._removed_peers))

    @property
    def _removed_peers(self) -> frozenset[int]:
        return frozenset.intersection(*self._reports.values()) if self._reports else frozenset()

    def set_peers(self, others: Collection[int]) -> None:
        self._others = frozenset(others)

    def record_response(
        self,
        peer: int,
        term: int,
        log_end: LogEnd,
        members: Collection[int] = (),
        removed: Collection[int] = (),
    ) -> None:
        """Records a peer's term, its last log position, and its view of the other nodes.

        The first report suffices, because it is newer than anything that this node lost. A later
        one counts only if it adds the removal of a peer that is still awaited.
        """
        known = self._reports.get(peer)
        awaited = frozenset(removed).intersection(self.unreported_peers)
        if peer in self.peers and (known is None or not awaited <= known):
            self._reports[peer] = frozenset(removed) | (known or frozenset())
            self._members.update(members)
            self._term = max(self._term, term)
            self._furthest = max(self._furthest, log_end)

    def may_follow(self, term: int) -> bool:
        """Returns whether this node can follow a leader of `term` without contradicting a vote that
        it may have forgotten.
        """
        return not self.unreported_peers and term >= self._term

    def may_vote(self, term: int, log_end: LogEnd) -> bool:
        """Returns whether this node may vote in `term` for a log that ends at `log_end`."""
        return not self.unreported_peers and term > self._term and log_end >= self._furthest

    def is_complete(self, applied_end: LogEnd) -> bool:
        """Returns whether this node has applied enough of the log to take full part in
        elections.
        """
        return self.has_caught_up(applied_end) and applied_end[0] >= self._term

    def has_caught_up(self, log_end: LogEnd) -> bool:
        """Returns whether all peers have reported and none was ahead of `log_end`."""
        return not self.unreported_peers and log_end >= self._furthest
