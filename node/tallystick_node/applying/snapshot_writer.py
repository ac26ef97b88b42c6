"""Checkpoints of state, written beside the work.

Theory of operation. With millions of accounts a checkpoint takes many seconds. So between two
blocks only a snapshot is taken, some milliseconds, and a worker makes bytes of that and writes
them. While it does, no other one begins. Nodes that started together write theirs in turn.

A restart replays the log behind the checkpoint and writes none of the rows before it again. So the
history index is written up to the snapshot, and all rows are synced, before the file is there.
"""

from tallystick_core import Kernel, Snapshot

from tallystick_node.applying.history_index import History
from tallystick_node.environment import Environment
from tallystick_node.limits import CHECKPOINT_SIZE_FACTOR, WRITE_TURNS
from tallystick_node.storage import Store


class SnapshotWriter:
    """Says when a checkpoint is due, and has it written. `applied` belongs to who applies."""

    def __init__(
        self,
        kernel: Kernel,
        store: Store,
        history: History,
        checkpoint_every_bytes: int,
        machine: Environment,
    ) -> None:
        """Make it.

        Args:
            kernel: whose state.
            store: where it goes.
            history: the index, which has to reach it.
            checkpoint_every_bytes: log applied between two checkpoints, at least.
            machine: for a worker.
        """
        self._kernel = kernel
        self._store = store
        self._history = history
        self._every_bytes = checkpoint_every_bytes
        self._log_bytes = checkpoint_every_bytes * store.turn // WRITE_TURNS
        self._state_bytes = store.checkpoint_bytes
        self._is_writing = False
        self._worker = machine.worker("saver")

    def applied(self, index: int, size_bytes: int) -> None:
        """An entry was applied; begins a checkpoint if one is due."""
        self._log_bytes += size_bytes
        due_bytes = max(self._every_bytes, CHECKPOINT_SIZE_FACTOR * self._state_bytes)
        if self._log_bytes >= due_bytes and not self._is_writing:
            self._begin(index)

    async def stop(self, index: int) -> None:
        """Returns once there is a checkpoint from which a start is quick. Ends the history index.

        Args:
            index: of the last entry that was applied.
        """
        self._begin(index)
        await self._history.stop()
        await self._worker.stop()

    def _begin(self, index: int) -> None:
        self._is_writing = True
        log_bytes, self._log_bytes = self._log_bytes, 0
        self._store.note_applied(index)
        snapshot = self._kernel.snapshot()
        # Once the index on disk reaches it.
        self._history.flush(lambda: self._worker.put(self._write, index, snapshot, log_bytes))

    def _write(self, index: int, snapshot: Snapshot, log_bytes: int) -> None:
        if log_bytes > self._state_bytes:  # else replaying takes no longer than writing
            state = snapshot.checkpoint(index)
            self._state_bytes = len(state)
            self._store.write_checkpoint(index, state)
        self._is_writing = False
