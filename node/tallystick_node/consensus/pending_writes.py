"""What the core wants to have on disk, and the messages that wait for it.

Messages that promise durability leave once everything before them is durable. A new commit index
alone is worth no write: it goes along with the next entries. It never stays behind them, because a
node that joins or leaves relies on that (membership.py, guard 5). Only a commit that changes who
votes is written at once: then the node that is gone can be switched off soon.
"""

from collections import deque
from dataclasses import dataclass
from itertools import starmap

from tallystick_core import Ready

from tallystick_node.consensus.actions import Persist
from tallystick_node.storage.rows import HardState, LogEntry

Messages = list[tuple[int, bool, bytes]]


@dataclass(slots=True)
class Write:
    """A Ready that is not known to be durable.

    Attributes:
        number: of the Ready.
        needs_write: whether there is anything to write for it.
        commit_index: what is known to be committed once it is durable; only if it is written.
        messages: what may leave then.
    """

    number: int
    needs_write: bool
    commit_index: int
    messages: Messages


class Writes:
    """Those of one node.

    Attributes:
        commit_index: newest that is known.
        durable_commit_index: what a restart now would find.
    """

    def __init__(self, commit_index: int) -> None:
        """Make it, for a node that has found this commit index on its disk."""
        self.commit_index = self.durable_commit_index = commit_index
        self._state: HardState | None = None
        self._waiting: deque[Write] = deque()

    def add(self, ready: Ready, change: int) -> Persist | None:
        """Take the next Ready; returns what is to be written now, if anything is.

        Args:
            ready: of the core.
            change: the first entry not applied that may change who votes; 0 if there is none.
        """
        hard_state = ready.hard_state
        if hard_state is not None:
            self._state = HardState(*hard_state)
            self.commit_index = hard_state[2]
        number, entries, state = ready.number, ready.entries, self._state
        is_urgent = 0 < change <= self.commit_index and state is not None
        needs_write = bool(entries) or ready.must_sync or is_urgent
        messages = ready.messages_after_persist
        self._waiting.append(Write(number, needs_write, self.commit_index, messages))
        if not needs_write:
            return None
        self._state = None
        return Persist(number, tuple(starmap(LogEntry, entries)), state)

    def finish(self, number: int) -> list[Write]:
        """Everything up to a Ready is durable; returns all that may be reported now."""
        waiting = self._waiting
        done: list[Write] = []
        while waiting and (waiting[0].number <= number or not waiting[0].needs_write):
            done.append(waiting.popleft())
            if done[-1].needs_write:
                self.durable_commit_index = done[-1].commit_index
        return done
