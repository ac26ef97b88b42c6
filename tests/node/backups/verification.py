"""Compares a backup with the ledger's log."""

import math

from tallystick_admin.backup.archive.files import Backup
from tallystick_node.epochs.table_file import clear_cache
from tallystick_node.throttle import Throttle

FAST = Throttle(math.inf)


def size_of(path, ledger):
    """Verifies a backup against the ledger's log, and returns its number of blocks."""
    clear_cache()
    backup = Backup(path)
    backup.verify_checksums()
    with backup.blocks() as blocks:
        assert [*blocks] == ledger.log[: backup.contents.tree.size]
    return backup.contents.tree.size
