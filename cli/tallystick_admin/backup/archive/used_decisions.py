"""Remembers in a backup which restore decision it has used, and for which nodes.

Clients notice a restore by its decision. If the ledger is lost again before the backup has grown,
the second restore needs a decision of its own, although it keeps the same records.

A backup has *used* a decision once it has created a node by it, or has read from such nodes. It
then takes no log from nodes of earlier restore epochs. An archive records its reads in the
manifest, and any other backup in `RESTORED_NODES`, as a decision without nodes.
"""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, Self

from tallystick_admin.backup.archive.files import Backup, BackupError
from tallystick_ledger.governance.restore import Restoration, hash_of, parse_all
from tallystick_ledger.proofs.signed_notes import Note
from tallystick_node.errors import NodeError
from tallystick_node.object_store.storage import Storage
from tallystick_node.peers.identity import RESTORED_FILE

RESTORED_NODES_FILE: Final = "RESTORED_NODES"


def restored_nodes(backup: Backup, decision: Note) -> tuple[int, ...]:
    """Returns a node's Raft id for each time that this copy has restored it by `decision`."""
    words = (backup.storage.read(RESTORED_NODES_FILE) or b"").split()
    if words[:1] != [hash_of(decision).hex().encode()]:
        return ()
    return tuple(int(word) for word in words[1:] if word.isdigit())


def record_restored_nodes(backup: Backup, decision: Note, raft_ids: Iterable[int]) -> None:
    """Adds to the decision's nodes, unless the backup is read-only."""
    with suppress(OSError, NodeError):
        nodes = sorted((*restored_nodes(backup, decision), *raft_ids))
        words = [hash_of(decision).hex(), *map(str, nodes)]
        backup.storage.write(RESTORED_NODES_FILE, f"{' '.join(words)}\n".encode())


def record_source(backup: Backup, decisions: Sequence[Note]) -> None:
    """Records that the backup has read from nodes with these decisions."""
    if backup.contents.epoch is None:
        mark_used(backup.storage, decisions)


def mark_used(storage: Storage, decisions: Sequence[Note]) -> None:
    if _marked_count(storage, decisions) < len(decisions):
        storage.write(RESTORED_NODES_FILE, f"{hash_of(decisions[-1]).hex()}\n".encode())


def starts_with(decisions: Sequence[Note], earlier: Sequence[Note]) -> bool:
    return [each.text for each in decisions[: len(earlier)]] == [each.text for each in earlier]


def _marked_count(storage: Storage, decisions: Sequence[Note]) -> int:
    """Returns the number of decisions up to the one that `RESTORED_NODES` names, or 0."""
    content = (storage.read(RESTORED_NODES_FILE) or b"") if decisions else b""
    hashes = (hash_of(each).hex().encode() for each in decisions)
    return next((count for count, x in enumerate(hashes, 1) if content.startswith(x)), 0)


@dataclass(frozen=True, slots=True)
class UsedDecisions:
    """The decisions up to the last one that a backup has used.

    `can_withdraw` means that the backup has nothing from the nodes of that last decision.
    """

    decisions: tuple[Note, ...] = ()
    can_withdraw: bool = True

    @classmethod
    def of(cls, backup: Backup) -> Self:
        stored, read_count = backup.restorations, backup.contents.restore_count or 0
        if not (used := stored[: max(read_count, _marked_count(backup.storage, stored))]):
            return cls()
        has_grown = Restoration.parse(used[-1].text).size < backup.contents.tree.size
        return cls(used, read_count < len(used) and not has_grown)

    @classmethod
    def of_damaged(cls, storage: Storage) -> Self:
        """Like `of`, for a backup whose manifest or decisions may be unreadable."""
        with suppress(BackupError):
            return cls.of(Backup(storage))
        with suppress(ValueError):
            stored = parse_all((storage.read(RESTORED_FILE) or b"").decode().replace("\r\n", "\n"))
            return cls(stored[: _marked_count(storage, stored)])
        return cls()

    def admits(self, reported: Sequence[Note]) -> bool:
        """Returns whether the backup may read from a node with these decisions."""
        if starts_with(reported, self.decisions):
            return True
        # A plan that was signed on another copy may have replaced the last one.
        return (
            self.can_withdraw
            and len(reported) >= len(self.decisions)
            and starts_with(reported, self.decisions[:-1])
            and Restoration.parse(reported[-1].text).time_ns > self._last.time_ns
        )

    def require_node(self, reported: Sequence[Note]) -> None:
        """Raises `BackupError` unless the backup may read from a node with these decisions."""
        if not self.admits(reported):
            raise self.refusal("the node is from before the ledger's last restore")

    def refusal(self, problem: str) -> BackupError:
        remedy = "back up the real ledger to a new location"
        if self.can_withdraw:
            remedy = f"withdraw it: stop its nodes, and delete {RESTORED_NODES_FILE} in the backup"
        return BackupError(
            f"{problem}. This backup follows the restore after record "
            f"{self._last.last_sequence:,}, so stop the old nodes, and put the restored nodes "
            "into the profile's endpoints. "
            f"If that restore was only a rehearsal, {remedy}"
        )

    @property
    def _last(self) -> Restoration:
        return Restoration.parse(self.decisions[-1].text)
