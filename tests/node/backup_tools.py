"""A signed log for tests that write backups without a node."""

from tests.ledger.governance import membership_history as members

from tallystick_admin.backup.archive.files import Backup
from tallystick_admin.backup.archive.writer import BackupWriter
from tallystick_admin.backup.audit.replay import FileBlocks


class SignedLog:
    """Blocks of one record each, and the signed checkpoint after each block."""

    def __init__(self, count: int) -> None:
        ledger = members.Ledger()
        for number in range(count):
            ledger.send(members.OPERATORS[0], members.authority(1, bytes([number + 1]) * 32))
        self.genesis, self.blocks = ledger.genesis, ledger.blocks
        self.checkpoints = ledger.checkpoints

    def extend(self, writer: BackupWriter, count: int) -> None:
        """Extends a backup to `count` blocks, and commits them."""
        for block in self.blocks[writer.tree_size : count]:
            writer.add(block, b"")
        writer.commit(self.checkpoints[count - 1])

    def blocks_in(self, backup: Backup) -> int:
        """Verifies a backup against this log, and returns its number of blocks."""
        backup.verify_checksums()
        with backup.log() as joined:
            assert [*FileBlocks(joined)] == self.blocks[: backup.contents.tree.size]
        return backup.contents.tree.size
