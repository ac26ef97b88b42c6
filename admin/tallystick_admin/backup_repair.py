"""Replaces the damaged files of a backup from a second copy or from the running nodes.

A file is replaced only by one with the checksum or the name that the backup lists, so no source is
trusted, and a failed repair changes nothing.
"""

import re
import shutil
import tempfile
import time
from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import replace
from functools import partial
from typing import Final

from tallystick_core import block_header

from tallystick import Client
from tallystick.errors import AccessDenied, TallystickError
from tallystick_admin.backup import fetch_page
from tallystick_node.backups.files import Backup, BackupError, DamagedBackupError
from tallystick_node.backups.log_files import LogFileAppender, LogFileEntry
from tallystick_node.epochs.builder import Built
from tallystick_node.epochs.chain import Epochs
from tallystick_node.epochs.replay import EpochReplay
from tallystick_node.epochs.table_file import DamagedFileError, TableFile
from tallystick_node.errors import NodeError
from tallystick_node.object_store.storage import Storage, StorageError
from tallystick_node.throttle import Throttle

_EPOCH_FILE: Final = re.compile(r"epochs/(\d{10})-([0-9a-f]{64})\.(?:epoch|snapshot)")


def repair(
    client: Client,
    backup: Backup,
    pace: Throttle,
    copy: Storage | None = None,
    on_epoch: Callable[[int, int], None] = lambda _, __: None,
) -> list[str]:
    """Verifies all files, replaces the damaged ones, and returns their names.

    Epoch files come from `copy`, or else are built again from the nodes' log. `on_epoch` gets the
    number of each verified epoch and of the last one.

    Raises:
        BackupError: A file could not be replaced. The others were.
        StorageError: The storage is unreachable, or another process is writing to the backup.
        OSError: A file cannot be written.
        TallystickError: No node is reachable, or the key may not read the log.
    """
    repaired, failures = list[str](), dict[str, str]()
    last = backup.contents.epoch.number if backup.contents.epoch else 0
    for number in range(1, last + 1):
        while (path := _damaged_file(backup, number)) and path not in {*repaired, *failures}:
            try:
                if copy is None or not _copy_file(copy, backup.storage, path):
                    _from_any_node(client, path, partial(_rebuild, client, backup, path, pace))
                repaired.append(path)
            except BackupError as error:
                failures[path] = str(error)
        if path in repaired:
            failures[path] = f"{path} is still damaged after it was replaced"
        on_epoch(number, last)
    with backup.lock():
        for part in backup.contents.parts:
            try:
                backup.verify(part)
            except DamagedBackupError:
                _from_any_node(client, part.name, partial(_fetch, client, backup, part, pace))
                backup.verify(part)
                repaired.append(part.name)
    if failures:
        raise BackupError(
            f"{failures[min(failures)]}. Files that are still damaged: {len(failures)}. Pass "
            "--copy with a second copy of the archive, or with a node's db directory"
        )
    return repaired


def _damaged_file(backup: Backup, number: int) -> str:
    """Returns the path of a damaged file that an epoch needs, or ""."""
    try:
        sum(backup.scrub(number))
    except DamagedBackupError as error:
        if isinstance(error.__cause__, DamagedFileError):
            return error.__cause__.path
        raise
    return ""


def _number_and_name(path: str) -> tuple[int, bytes]:
    found = _EPOCH_FILE.fullmatch(path)
    return (int(found[1]), bytes.fromhex(found[2])) if found else (0, b"")


def _copy_file(source: Storage, target: Storage, path: str) -> bool:
    """Copies an epoch's file, or returns False if the source has no intact one."""
    with tempfile.TemporaryFile() as file, suppress(FileNotFoundError, DamagedFileError):

        def read(_: str, offset: int, size: int) -> bytes:
            file.seek(offset)
            return file.read(size)

        with source.open(path) as original:
            shutil.copyfileobj(original, file)
        sum(TableFile(read, path, _number_and_name(path)[1]).scrub())
        target.put_file(path, file)
        return True
    return False


def _rebuild(client: Client, backup: Backup, path: str, pace: Throttle, endpoint: str) -> None:
    """Builds an epoch's file again from an earlier snapshot and one node's blocks."""
    storage, (number, _) = backup.storage, _number_and_name(path)
    earlier = Epochs(storage.read_range, [])
    # The chain may be broken at this file, so the start is found by name.
    for each, name in sorted(map(_number_and_name, storage.names()), reverse=True):
        with suppress(DamagedFileError):
            if each < number:
                earlier = Epochs.load(storage.read_range, each, name)
                break

    def store(built: Built) -> None:
        if built.number == number:
            if (file := dict(built.files).get(path)) is None:
                raise BackupError("the node's log does not match the file's name")
            storage.put_file(path, file)

    start = earlier.newest_snapshot()
    with closing(EpochReplay(backup.genesis, earlier, start, store, keep=True)) as replay:
        while len(replay.builder.summaries) < number:
            for block, _ in fetch_page(client, endpoint, replay.builder.next_sequence):
                if len(replay.builder.summaries) < number:
                    replay.apply(block)
                    time.sleep(pace.rest_s(len(block)))


def _from_any_node(client: Client, name: str, fetch: Callable[[str], None]) -> None:
    """Calls `fetch` with each node's endpoint until it succeeds."""
    client.proofs.members()  # finds the current nodes
    complaints = []
    for endpoint in client.endpoints:
        try:
            fetch(endpoint)
        except (AccessDenied, StorageError):
            raise
        except (NodeError, TallystickError, ValueError) as error:
            complaints.append(f"{endpoint}: {error}")
        else:
            return
    raise BackupError(f"no node provided {name}: {'; '.join(complaints)}")


def _fetch(
    client: Client, backup: Backup, part: LogFileEntry, pace: Throttle, endpoint: str
) -> None:
    sequence = part.first_sequence
    with tempfile.TemporaryFile() as file:
        copy = LogFileAppender(file, replace(part, size_bytes=0))
        while copy.size_bytes < part.size_bytes:
            for block, _ in fetch_page(client, endpoint, sequence):
                header = block_header(block)
                sequence = header.first_sequence + header.record_count
                copy.write(block[: part.size_bytes - copy.size_bytes])
                time.sleep(pace.rest_s(len(block)))
        if copy.flush() != part:
            raise BackupError("the node's log does not match the file's checksum")
        backup.storage.replace(part.name, file)
