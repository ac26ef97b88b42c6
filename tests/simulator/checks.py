"""Invariants that are checked continuously in every simulation.

* After a node syncs its log: it has voted at most once per term, and its term and commit index
  never decrease.
* After a node applies an entry: all nodes apply the same entry at that index, and it has been
  durable on a majority since it was first applied.
* An elected leader uses the newest membership that it knows to be committed.
* No node accuses another or exits unless the scene allows it.

The final checks are in customers.py and `Simulation.recover`.
"""

import hashlib
from collections.abc import Mapping
from typing import TYPE_CHECKING, Final, NoReturn

from tallystick_node.consensus.actions import AlarmKind
from tallystick_node.storage.row_encoding import EntryMeta, StateRow, index_key
from tallystick_node.storage.segment_chain import SEALED_KEY, SealedRow

if TYPE_CHECKING:
    from tests.simulator.node import SimNode
    from tests.simulator.simulation import Simulation


_ACCUSATIONS: Final = frozenset({AlarmKind.BAD_BLOCK.value, "refused frame"})
_BROKEN: Final = ("AdmissionError", "DamagedLogError", "PanicException", "UnreadableIndexError")


def _sealed(node: "SimNode") -> int:
    """Returns the last entry that is certain to be in segments after a crash now."""
    row = node.disk.durable("default", SEALED_KEY)
    return 0 if row is None else SealedRow.decode(row).last


class Violation(AssertionError):  # noqa: N818 - what was found, not what went wrong
    """An invariant was violated."""


class Checks:
    """The invariant checks of one simulation."""

    def __init__(self, simulation: "Simulation") -> None:
        self._simulation = simulation
        self._history: dict[int, tuple[int, bytes]] = {}  # term and digest by index
        self._votes: dict[tuple[int, int], int] = {}  # by node and term
        self._states: dict[int, StateRow] = {}

    def fail(self, what: str) -> NoReturn:
        """Fails the simulation, even if the node catches the error."""
        error = Violation(what)
        self._simulation.trace.say("", f"VIOLATION: {what}")
        self._simulation.loop.fail(error)
        raise error

    def applied(self, node: "SimNode", index: int, term: int) -> None:
        """Checks an entry that a node has applied."""
        row = EntryMeta.from_entry(node.running.store.entries(index, index + 1)[0]).encode()
        meta = EntryMeta.decode(row)
        if meta.term != term:
            self.fail(f"{node} applied entry {index} of term {term}, and has one of {meta.term}")
        found = (term, row)
        known = self._history.setdefault(index, found)
        if known != found:
            self.fail(f"{node} applied another entry {index} than others did")
        if known is found:
            self._require_majority(node.membership.deciding(index), index, row)

    def _require_majority(self, deciding: list[frozenset[int]], index: int, row: bytes) -> None:
        key = index_key(index)
        nodes = self._simulation.nodes.values()
        having = {
            node.raft_id
            for node in nodes
            if node.disk.durable("meta", key) == row or _sealed(node) >= index
        }
        if not any(2 * len(having & voters) > len(voters) for voters in deciding):
            count, all_count = len(having & deciding[-1]), len(deciding[-1])
            self.fail(f"entry {index} is applied, and durable on {count} of {all_count} disks")

    def _elected(self, who: str) -> None:
        node = next(node for node in self._simulation.nodes.values() if node.name == who)
        consensus = node.running.replica._consensus
        if 0 < consensus._chain.next_change <= consensus._writes.commit_index:
            self.fail(f"{node} leads by members that it knows to be replaced")

    def logged(self, who: str, event: Mapping[str, object]) -> None:
        """Checks an event that a node has logged."""
        if event["event"] == "leadership" and event["leading"]:
            self._elected(who)
        if event["event"] == "alarm" and event["kind"] in _ACCUSATIONS:
            self.complained(f"{who} accuses an honest node: {event['detail']}")
        if event["event"] == "alarm" and str(event["detail"]).startswith(_BROKEN):
            self.complained(f"{who} failed a request: {event['detail']}")

    def complained(self, what: str) -> None:
        """Fails if a node exits or accuses another, unless the scene allows it."""
        if not any(each in what for each in self._simulation.may_complain):
            self.fail(what)

    def synced(self, node: "SimNode", state: StateRow) -> None:
        """Checks the state that a node has made durable."""
        before = self._states.get(node.raft_id)
        self._states[node.raft_id] = state
        now = state.hard_state
        if before is not None:
            if now.term < before.hard_state.term:
                self.fail(f"{node} went back from term {before.hard_state.term} to {now.term}")
            if now.commit < before.hard_state.commit:
                self.fail(f"{node} forgot that {before.hard_state.commit} was committed")
        if now.vote:
            vote = self._votes.setdefault((node.raft_id, now.term), now.vote)
            if vote != now.vote:
                self.fail(f"{node} voted for {vote} and for {now.vote} in term {now.term}")

    def was_put_back(self, node: "SimNode") -> None:
        """Notes that a node's disk was rolled back, so its state may go backwards."""
        self._states.pop(node.raft_id, None)

    def was_restored(self) -> None:
        """Notes a restore from backup, after which the log has different indexes and terms."""
        self._history.clear()
        self._votes.clear()
        self._states.clear()

    def digest(self) -> bytes:
        """A digest of all applied entries."""
        return hashlib.sha256(repr(sorted(self._history.items())).encode()).digest()

    @property
    def last_index(self) -> int:
        """The index of the last entry that any node has applied."""
        return max(self._history, default=0)
