"""Planted faults in which the consensus shell acknowledges or releases what it must not."""

from collections.abc import Iterable, Sequence

import pytest
from tallystick_core import Ready
from tests.simulator.faults.planting import planted
from tests.simulator.scenes import elections

from tallystick_node.consensus import raft_driver
from tallystick_node.consensus.block_continuity import ChainTracker
from tallystick_node.consensus.raft_driver import Consensus


@planted(says="durable on . of 3 disks", seeds=6)
def peers_are_told_before_the_sync(patch: pytest.MonkeyPatch) -> None:
    write = Consensus._write

    def write_and_tell(self: Consensus, ready: Ready) -> None:
        write(self, ready)
        self._send(ready.messages_after_persist)

    patch.setattr(Consensus, "_write", write_and_tell)


@planted(says="gap in the log", seeds=6)
def committed_entries_are_skipped(patch: pytest.MonkeyPatch) -> None:
    commit = Consensus._commit

    def commit_last(self: Consensus, committed: Sequence[tuple[int, int, bytes]]) -> None:
        commit(self, committed[-1:])

    patch.setattr(Consensus, "_commit", commit_last)


@planted(says="accuses", scene=elections.a_former_leader_leads_again)
def a_replaced_suffix_is_not_forgotten(patch: pytest.MonkeyPatch) -> None:
    class Stubborn(ChainTracker):
        def extend(self, entries: Iterable[tuple[int, int, bytes]]) -> int:
            before = self.tip
            dropped_bytes = super().extend(entries)
            self.tip = max(before, self.tip, key=lambda tip: tip.next_sequence)
            return dropped_bytes

    patch.setattr(raft_driver, "ChainTracker", Stubborn)
