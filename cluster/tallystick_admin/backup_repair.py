"""Replaces the damaged log files of a backup with blocks from the running nodes.

A file is replaced only by one with the checksum that the manifest lists, so no node is trusted, and
a failed repair changes nothing.
"""

import os
import time

from tallystick_core import block_header

from tallystick import Client
from tallystick.errors import AccessDenied, TallystickError
from tallystick_node.backups.files import Backup, BackupError, DamagedBackupError, Part, hash_of
from tallystick_node.backups.writer import lock
from tallystick_node.directory_sync import private, sync_directory
from tallystick_node.throttle import Throttle


def repair(client: Client, backup: Backup, pace: Throttle) -> list[str]:
    """Verifies all log files, fetches the damaged ones again, and returns their names.

    Raises:
        BackupError: No node provided a file, or another process is writing to the backup.
        OSError: A file cannot be written.
        TallystickError: No node is reachable, or the key may not read the log.
    """
    repaired, descriptor = list[str](), lock(backup)
    try:
        for part in backup.contents.parts:
            try:
                backup.verify(part)
            except DamagedBackupError:
                _replace(client, backup, part, pace)
                repaired.append(part.name)
    finally:
        os.close(descriptor)
    return repaired


def _replace(client: Client, backup: Backup, part: Part, pace: Throttle) -> None:
    """Replaces a file with the data of the first node that has the same."""
    client.proofs.members()  # finds the current nodes
    complaints = []
    for endpoint in client.endpoints:
        try:
            _fetch(client, endpoint, backup, part, pace)
        except AccessDenied:
            raise
        except (BackupError, TallystickError, ValueError) as error:
            complaints.append(f"{endpoint}: {error}")
        else:
            return
    raise BackupError(f"no node provided {part.name}: {'; '.join(complaints)}")


def _fetch(client: Client, endpoint: str, backup: Backup, part: Part, pace: Throttle) -> None:
    path, sequence = backup.directory / part.name, part.first_sequence
    unfinished = path.with_suffix(".new")
    path.parent.mkdir(mode=0o700, exist_ok=True)
    try:
        with open(unfinished, "wb", opener=private) as file:
            while file.tell() < part.size_bytes:
                page = client.proofs.blocks(sequence, endpoint=endpoint)
                if not page:
                    raise BackupError("the node is missing part of the log")
                for block, _ in page:
                    header = block_header(block)
                    sequence = header.first_sequence + header.record_count
                    time.sleep(pace.rest_s(file.write(block[: part.size_bytes - file.tell()])))
            file.flush()
            os.fsync(file.fileno())
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        if hash_of(unfinished, part.size_bytes).hexdigest() != part.sha256:
            raise BackupError("the node's log does not match the file's checksum")
        unfinished.rename(path)
        sync_directory(path.parent)
    finally:
        unfinished.unlink(missing_ok=True)
