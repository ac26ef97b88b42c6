"""A node's durable storage: Raft log and vote, indexes, snapshots and peers' incarnations."""

from tallystick_node.storage.row_encoding import HardState, LogEntry, RecoveredState
from tallystick_node.storage.store import Store

__all__ = ["HardState", "LogEntry", "RecoveredState", "Store"]
