"""Distinguishing a node's original directory from copies, using real file operations."""

import asyncio
import itertools
import os
import shutil
import struct
import tarfile
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace

import pytest
from tests.node.store_tools import OWNER, append, entry, new_store

from tallystick_node.consensus import stale_replica
from tallystick_node.consensus.stale_replica import (
    ORIGINAL_FILE,
    is_copy,
    mark_original,
    refresh_marker_forever,
)
from tallystick_node.errors import NodeError
from tallystick_node.storage import Store
from tallystick_node.storage.sync_mark import SyncMark
from tallystick_proto.durable_files import sync_directory


@pytest.fixture
def home(tmp_path: Path) -> Path:
    """A node's directory that was started once."""
    home = tmp_path / "node"
    (home / "db").mkdir(parents=True)
    (home / "INCARNATION").write_text("0123")
    SyncMark.create(home / "db")
    assert not is_copy(home)
    return home


def inode_and_content(home: Path) -> tuple[int, bytes]:
    path = home / "db" / ORIGINAL_FILE
    return path.stat().st_ino, path.read_bytes()


def each(home: Path) -> list[Path]:
    return [home, *home.rglob("*")]


# -- what administrators do ------------------------------------------------------------------------


def _set_owner(home: Path) -> None:
    for path in each(home):
        os.chown(path, os.getuid(), os.getgid())


def _set_mode(home: Path) -> None:
    for path in each(home):
        path.chmod(path.stat().st_mode ^ 0o040)


def _link(home: Path) -> None:
    shutil.copytree(home, home.with_name("links"), copy_function=os.link)


def _move(home: Path) -> None:
    home.rename(home.with_name("elsewhere"))
    home.with_name("elsewhere").rename(home)


@pytest.mark.parametrize("act", [lambda _: None, _set_owner, _set_mode, _link, _move])
def test_original_directory_stays_original_after_marker_renewal(
    home: Path, act: Callable[[Path], None]
) -> None:
    act(home)
    before = inode_and_content(home)
    assert not is_copy(home)
    assert inode_and_content(home) != before, "each start makes a new mark"
    assert not is_copy(home)


class PowerCutError(BaseException):
    """Simulates a power cut that ends the process immediately."""


@pytest.mark.parametrize("step", ["_file_identity", "os.fsync", "Path.rename", "Path.unlink"])
def test_crash_during_marker_renewal_preserves_copy_detection(
    home: Path, monkeypatch: pytest.MonkeyPatch, step: str
) -> None:
    """The last step may or may not be done, and unsynced writes may or may not survive."""

    def end(*_args: object, **_options: object) -> None:
        raise PowerCutError

    backup = home.with_name("backup")
    shutil.copytree(home, backup)
    for directory, expected in ((home, False), (backup, True)):
        with monkeypatch.context() as patch:
            patch.setattr(f"tallystick_node.consensus.stale_replica.{step}", end)
            with pytest.raises(PowerCutError):
                mark_original(directory)
        for content in (None, b""):
            unfinished = directory / "db" / "ORIGINAL.new"
            if content is not None and unfinished.exists():
                unfinished.write_bytes(content)
            assert is_copy(directory) == expected


def test_full_disk_leaves_marker_unchanged(home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    before = inode_and_content(home)

    def full(_descriptor: int) -> None:
        raise OSError(28, "No space left on device")

    monkeypatch.setattr("tallystick_node.consensus.stale_replica.os.fsync", full)
    assert not mark_original(home)
    assert not is_copy(home)
    assert inode_and_content(home) == before


# -- ways to restore a backup ----------------------------------------------------------------------


def _copy(backup: Path, home: Path) -> None:
    """Emulates `rm -r` and `cp -a`. File systems reuse inodes immediately."""
    shutil.rmtree(home)
    shutil.copytree(backup, home)


def _tar(backup: Path, home: Path) -> None:
    archive = backup.with_suffix(".tar")
    with tarfile.open(archive, "w") as tar:
        tar.add(backup, home.name)
    shutil.rmtree(home)
    with tarfile.open(archive) as tar:
        tar.extractall(home.parent, filter="fully_trusted")


def _synchronise(
    backup: Path, home: Path, *, in_place: bool = False, keep_times: bool = True
) -> None:
    """Emulates `rsync -a --delete`, which skips files with equal size and mtime in seconds."""
    for path in home.rglob("*"):
        if path.is_file() and not (backup / path.relative_to(home)).exists():
            path.unlink()
    for source in backup.rglob("*"):
        target, found = home / source.relative_to(backup), source.stat()
        if source.is_dir() or (target.exists() and _looks_equal(source, target)):
            continue
        if in_place and target.exists():
            with target.open("r+b") as file:
                file.write(source.read_bytes())
                file.truncate()
        else:
            new = target.with_name(f".{target.name}.x")
            new.write_bytes(source.read_bytes())
            new.rename(target)
        if keep_times:
            os.utime(target, ns=(found.st_atime_ns, found.st_mtime_ns))


def _looks_equal(one: Path, other: Path) -> bool:
    first, second = one.stat(), other.stat()
    return (first.st_size, int(first.st_mtime)) == (second.st_size, int(second.st_mtime))


def _in_place(backup: Path, home: Path) -> None:
    _synchronise(backup, home, in_place=True)


def _over_it(backup: Path, home: Path) -> None:
    """`cp -r backup/. home`."""
    _synchronise(backup, home, in_place=True, keep_times=False)


def _store_alone(backup: Path, home: Path) -> None:
    _synchronise(backup / "db", home / "db", in_place=True)


WAYS = [_copy, _tar, _synchronise, _in_place, _over_it, _store_alone]


def _a_second_later(home: Path) -> None:
    """Makes two markers of a running node differ for tools that compare times in seconds."""
    path = home / "db" / ORIGINAL_FILE
    found = path.stat()
    os.utime(path, ns=(found.st_atime_ns, found.st_mtime_ns + 1_000_000_000))


@pytest.mark.parametrize("put_back", WAYS)
def test_restored_directory_is_detected_as_copy(
    home: Path, put_back: Callable[[Path, Path], None]
) -> None:
    backup = home.with_name("backup")
    shutil.copytree(home, backup)
    for _ in range(2):  # inode numbers alternate
        assert not is_copy(home), "a start"
        _a_second_later(home)
        put_back(backup, home)
        assert is_copy(home)
        assert is_copy(home), "it stays one until it has caught up"
        assert mark_original(home)
        assert not is_copy(home)


def test_unchanged_directory_is_not_flagged_as_stale_copy(home: Path) -> None:
    backup = home.with_name("backup")
    shutil.copytree(home, backup)
    _in_place(backup, home)
    assert not is_copy(home)


def test_copy_detection_falls_back_to_inode_without_birth_time(
    home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    backup = home.with_name("backup")
    shutil.copytree(home, backup)
    with monkeypatch.context() as patch:  # a newer kernel may report more than the writer's did
        patch.setattr(stale_replica, "_birth_time_ns", lambda _path: 0)
        assert is_copy(backup)
        assert not is_copy(home)
    assert not is_copy(home)
    monkeypatch.setattr(stale_replica, "_birth_time_ns", lambda _path: 0)
    assert not is_copy(home)


def test_outdated_hard_link_backup_fails_to_start(tmp_path: Path) -> None:
    live, links = tmp_path / "db", tmp_path / "links"
    store = new_store(live)
    append(store, [entry(1)])

    def link(source, target):
        with suppress(FileNotFoundError):  # RocksDB deletes obsolete files in the background
            os.link(source, target)

    shutil.copytree(live, links, copy_function=link)
    store.flush_memtables()
    append(store, [entry(2)])
    store.close()
    shutil.rmtree(live)
    links.rename(live)
    with pytest.raises(NodeError):
        Store.open(live, OWNER)


# -- a running node --------------------------------------------------------------------------------


async def test_running_node_renews_marker_after_writes(
    home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(stale_replica, "ORIGINAL_INTERVAL_S", 0)
    marks, asked = [inode_and_content(home)], asyncio.Event()
    # For each poll: the sync count, and whether the directory is the original.
    looks = itertools.chain([(1, False), (1, True), (1, True), (2, True)], itertools.repeat(None))
    now = (0, False)

    def sync_count() -> int:
        nonlocal now
        marks.append(inode_and_content(home))
        look = next(looks)
        if look is None:
            asked.set()
        now = look or now
        return now[0]

    task = asyncio.create_task(refresh_marker_forever(home, sync_count, lambda: now[1]))
    await asyncio.wait_for(asked.wait(), 10)
    task.cancel()
    is_new = [after != before for before, after in itertools.pairwise(marks)]
    assert is_new[:5] == [False, False, True, False, True]


# -- directories of earlier releases ---------------------------------------------------------------


def _mark_as_before(home: Path) -> None:
    """Writes the marker that earlier releases wrote."""
    incarnation, synced = (home / "INCARNATION").stat(), (home / "db" / "SYNCED").stat()
    mark = f"{incarnation.st_ino} {incarnation.st_ctime_ns} {synced.st_ino}\n"
    (home / ORIGINAL_FILE).write_text(mark)


@pytest.fixture
def old(home: Path) -> Path:
    """A directory on which the new release has not been started yet."""
    (home / "db" / ORIGINAL_FILE).unlink()
    _mark_as_before(home)
    return home


@pytest.mark.parametrize("act", [lambda _: None, _set_owner, _set_mode, _link, _move])
def test_legacy_marker_is_migrated_without_flagging_copy(
    old: Path, act: Callable[[Path], None]
) -> None:
    act(old)
    assert not is_copy(old)
    assert not (old / ORIGINAL_FILE).exists()
    assert not is_copy(old)


@pytest.mark.parametrize("put_back", [_copy, _tar, _synchronise])
def test_legacy_marker_still_detects_copies(
    old: Path, put_back: Callable[[Path, Path], None]
) -> None:
    backup = old.with_name("backup")
    shutil.copytree(old, backup)
    SyncMark.open(old / "db").advance(7)
    _a_second_later_synced(old)
    put_back(backup, old)
    assert is_copy(old)
    assert mark_original(old)
    assert not is_copy(old)


def _a_second_later_synced(home: Path) -> None:
    path = home / "db" / "SYNCED"
    os.utime(path, ns=(0, path.stat().st_mtime_ns + 1_000_000_000))


def _in_place_without_times(backup: Path, home: Path) -> None:
    """Emulates `cp -r backup/. home`."""
    for path in filter(Path.is_file, each(backup)):
        (home / path.relative_to(backup)).write_bytes(path.read_bytes())


@pytest.mark.parametrize(
    "put_back", [_copy, _tar, _synchronise, _in_place, _in_place_without_times]
)
def test_backup_from_before_marker_migration_is_detected_as_copy(
    old: Path, put_back: Callable[[Path, Path], None]
) -> None:
    backup = old.with_name("backup")
    shutil.copytree(old, backup)
    assert not is_copy(old)
    put_back(backup, old)
    assert is_copy(old)


@pytest.mark.parametrize("name", ["ORIGINAL", "db/ORIGINAL"])
def test_a_damaged_marker_means_a_copy(home: Path, name: str) -> None:
    (home / name).write_text("damaged")
    assert is_copy(home)


def test_a_recreated_node_may_vote_once_its_marker_is_durably_replaced(old: Path, disks) -> None:
    def state() -> tuple[bool, bool]:
        return stale_replica.is_recreated_and_behind(old), stale_replica.may_vote_again(old)

    assert state() == (False, True)
    stale_replica.mark_copy(old)
    assert state() == (True, False)
    (old / "db/ORIGINAL.new").write_text("left by a crash")
    mark_original(old)
    sync_directory(old / "db")
    assert (state(), ORIGINAL_FILE in disks.unsynced(old / "db")) == ((False, True), False)


@pytest.mark.parametrize(
    ("births_ns", "expected"),
    [
        ({}, True),  # only the changed ctime counts
        ({"ORIGINAL": 5, "INCARNATION": 1}, False),
        ({"ORIGINAL": 5, "INCARNATION": 2}, True),
        ({"ORIGINAL": 2**63}, True),
        ({"ORIGINAL": 5, "db/ORIGINAL": 6}, False),
        ({"ORIGINAL": 5, "db/ORIGINAL": 4}, True),
    ],
)
def test_legacy_marker_with_reused_inodes(old: Path, monkeypatch, births_ns, expected) -> None:
    inode, _, place = (old / ORIGINAL_FILE).read_text().split()
    (old / ORIGINAL_FILE).write_text(f"{inode} 1 {place}")
    if birth_ns := births_ns.get("db/ORIGINAL"):
        (old / "db/ORIGINAL").write_text(f"0 {birth_ns}")
    by_path = {old / name: each for name, each in births_ns.items()}
    monkeypatch.setattr(stale_replica, "_birth_time_ns", lambda path: by_path.get(path, 0))
    assert is_copy(old) == expected


@pytest.mark.parametrize(("status", "mask"), [(-1, 0x800), (0, 0), (None, 0)])
def test_a_birth_time_that_statx_does_not_confirm_is_unknown(monkeypatch, status, mask) -> None:
    def statx(*arguments):
        struct.pack_into("=I76xq", arguments[-1], 0, mask, 5)
        return status

    library = object() if status is None else SimpleNamespace(statx=statx)
    monkeypatch.setattr("ctypes.CDLL", lambda _: library)
    assert stale_replica._birth_time_ns(Path()) == 0
