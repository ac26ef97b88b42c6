"""Compares restore decisions with the operators that a replay of the log finds in office."""

from collections.abc import Iterator, Sequence

from tallystick_core import Kernel, block_header

from tallystick_ledger.errors import ProofError
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.governance import restore
from tallystick_ledger.governance.membership import Membership
from tallystick_ledger.governance.operator_proof import Signatories
from tallystick_ledger.governance.restore import ProvedDecision, Restoration
from tallystick_ledger.limits import MAX_U64
from tallystick_ledger.proofs.signed_notes import Note
from tallystick_node.applying.signatories import read_signatories


class Offices:
    """Notes during a replay who was in office at each decision's restore point, and at its time.

    The two differ only if the ledger went on as if it had not been restored. A replay from a
    snapshot knows nothing about points and times before the snapshot.

    Attributes:
        latest: The operators and voters at the end, once the replay has finished.
        membership: The nodes at the end, likewise.
        end_ns: The log's time at the end, likewise.
    """

    def __init__(self, kernel: Kernel, genesis: Genesis, decisions: Sequence[Restoration]) -> None:
        self.genesis, self._kernel, start = genesis, kernel, kernel.status()
        self.latest, self.end_ns = self._read(), start.min_next_timestamp_ns
        self.membership = Membership.from_rows(genesis, kernel.nodes())
        self._at_point: dict[Restoration, tuple[Signatories, int]] = {}
        self._at_time: dict[Restoration, Signatories] = {}
        self._pending = {
            each
            for each in decisions
            if each.size >= start.tree_size or each.time_ns >= start.min_next_timestamp_ns
        }

    def before_block(self, tree_size: int, block: bytes) -> None:
        if self._pending:
            self._note(tree_size, block_header(block).timestamp_ns)

    def finish(self, tree_size: int) -> None:
        self._note(tree_size, MAX_U64)
        self.latest, self.end_ns = self._read(), self._kernel.status().min_next_timestamp_ns
        self.membership = Membership.from_rows(self.genesis, self._kernel.nodes())

    def has_passed(self, note: Note) -> bool:
        """Returns whether the replay has passed a decision's restore point."""
        return Restoration.parse(note.text) in self._at_point

    def check_at_points(self, notes: Sequence[Note]) -> None:
        """Raises `ProofError` unless each decision agrees with the state at its restore point."""
        for note, decided in self._on_their_own(notes):
            if decided in self._at_point:
                present, last_sequence = self._at_point[decided]
                if decided.last_sequence != last_sequence:
                    raise ProofError(
                        f"a restore decision names record {decided.last_sequence:,}, but its log "
                        f"ends with record {last_sequence:,}"
                    )
                restore.check_in_office(note, self.genesis, present)

    def check_at_times(self, notes: Sequence[Note]) -> None:
        """Raises `ProofError` if a decision's signers had left office at the time that it names.

        That time is from an operator's clock. A clock that was far ahead can fail this check, so
        it must not stand in the way of every later audit and restore.
        """
        for note, decided in self._on_their_own(notes):
            later = self._at_time.get(decided)
            if later is not None and restore.missing_in_office(note, self.genesis, later):
                raise ProofError(
                    f"the operators who decided to go back to record {decided.last_sequence:,} "
                    "had left office by then"
                )

    def check_later(self, note: Note) -> None:
        """Raises `ProofError` if revoked keys of the genesis decided about a point after the end.

        A revocation is permanent, so they were not in office there either.
        """
        if isinstance(note, ProvedDecision) or self.has_passed(note):
            return
        signers = restore.signers_among(note, self.genesis, self.latest.operators)
        if len(signers) < self.genesis.operator_quorum and restore.missing_in_office(
            note, self.genesis, self.latest
        ):
            raise ProofError("the operators who signed a restore decision had left office before")

    def _read(self) -> Signatories:
        return read_signatories(self._kernel, self.genesis)

    def _note(self, tree_size: int, next_block_ns: int) -> None:
        for each in [x for x in self._pending if x.size <= tree_size]:
            if each.size == tree_size:
                last_sequence = self._kernel.status().next_sequence - 1
                self._at_point[each] = self._read(), last_sequence
            if each.time_ns <= next_block_ns:
                self._at_time[each] = self._read()
                self._pending.remove(each)

    def _on_their_own(self, notes: Sequence[Note]) -> Iterator[tuple[Note, Restoration]]:
        """Yields the decisions that have a proof, or for which no later decision vouches.

        A decision that can be checked vouches for those before it, unless they name a later point
        or time. Earlier releases left unfinished decisions in the file after a raised quorum.
        """
        later: list[Restoration] = []
        for note in reversed(notes):
            own = Restoration.parse(note.text)
            is_vouched_for = any(x.size >= own.size and x.time_ns >= own.time_ns for x in later)
            if isinstance(note, ProvedDecision) or not is_vouched_for:
                yield note, own
            if own in self._at_point:
                later.append(own)
