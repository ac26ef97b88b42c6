"""Replaces the damaged log files of a backup with blocks from the running nodes.

A file is replaced only by one with the checksum that the manifest lists, so no node is trusted, and
a failed repair changes nothing.
"""

import tempfile
import time
from dataclasses import replace

from tallystick_core import block_header

from tallystick import Client
from tallystick.errors import AccessDenied, TallystickError
from tallystick_node.backups.files import Backup, BackupError, DamagedBackupError
from tallystick_node.backups.log_files import LogFileAppender, LogFileEntry
from tallystick_node.throttle import Throttle


def repair(client: Client, backup: Backup, pace: Throttle) -> list[str]:
    """Verifies all log files, fetches the damaged ones again, and returns their names.

    Raises:
        BackupError: No node provided a file.
        StorageError: The storage is unreachable, or another process is writing to the backup.
        OSError: A file cannot be written.
        TallystickError: No node is reachable, or the key may not read the log.
    """
    repaired = list[str]()
    with backup.lock():
        for part in backup.contents.parts:
            try:
                backup.verify(part)
            except DamagedBackupError:
                _refetch_file(client, backup, part, pace)
                backup.verify(part)
                repaired.append(part.name)
    return repaired


def _refetch_file(client: Client, backup: Backup, part: LogFileEntry, pace: Throttle) -> None:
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


def _fetch(
    client: Client, endpoint: str, backup: Backup, part: LogFileEntry, pace: Throttle
) -> None:
    sequence = part.first_sequence
    with tempfile.TemporaryFile() as file:
        copy = LogFileAppender(file, replace(part, size_bytes=0))
        while copy.size_bytes < part.size_bytes:
            page = client.proofs.blocks(sequence, endpoint=endpoint)
            if not page:
                raise BackupError("the node is missing part of the log that the backup needs")
            for block, _ in page:
                header = block_header(block)
                sequence = header.first_sequence + header.record_count
                copy.write(block[: part.size_bytes - copy.size_bytes])
                time.sleep(pace.rest_s(len(block)))
        if copy.flush() != part:
            raise BackupError("the node's log does not match the file's checksum")
        backup.storage.replace(part.name, file)
