"""Stores the positions of membership changes and their signed proofs.

A change (a *step*) is a successful MEMBERS or AUTHORITY record, and is stored when its block is
applied. The cosignatures that prove it come later (reading/membership_proofs.py), and cannot be
recreated once the signing nodes are gone. In the default column family:

| key | value |
|---|---|
| `step` ‖ sequence number | log index of the block, size of the log tree after it |
| `proof` ‖ sequence number | the signed receipt for the change |
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from rocksdict import WriteBatch

from tallystick_node.fatal_errors import fatal
from tallystick_node.storage.database import Database
from tallystick_node.storage.row_encoding import KEY_BYTES, index_key, index_of_key

_STEP: Final = b"step"
_PROOF: Final = b"proof"


@dataclass(frozen=True, slots=True)
class MembershipChange:
    """The location of a MEMBERS or AUTHORITY record: its position, its block's log index and the
    tree size after that block.
    """

    sequence: int
    index: int
    size: int


class MembershipChangeRows:
    """Reads and writes membership changes and their proofs.

    Call `put_changes` only on the apply thread, and `write_proof` on a single other thread.
    """

    def __init__(self, database: Database) -> None:
        self._database = database
        self._steps = list(_read_changes(database))
        self._proved_count = sum(self.read_proof(step) is not None for step in self._steps)

    @property
    def steps(self) -> Sequence[MembershipChange]:
        """All applied membership changes, oldest first."""
        return self._steps

    @property
    def proved_changes(self) -> Sequence[MembershipChange]:
        """The membership changes that have a proof. Changes are proved in order."""
        return self._steps[: self._proved_count]

    def proved_until(self, index: int) -> int:
        """Returns `index`, capped at the entry before the first unproved change."""
        unproved = self._steps[self._proved_count :]
        return min(index, unproved[0].index - 1) if unproved else index

    def put_changes(self, batch: WriteBatch, steps: Sequence[MembershipChange]) -> None:
        """Adds a block's membership changes to a batch, skipping those already stored before a
        replay.
        """
        last = self._steps[-1].sequence if self._steps else 0
        for step in steps:
            if step.sequence > last:
                batch.put(
                    _STEP + index_key(step.sequence), index_key(step.index) + index_key(step.size)
                )
                self._steps.append(step)

    def put_proved_changes(
        self, batch: WriteBatch, changes: Sequence[tuple[MembershipChange, str | None]]
    ) -> None:
        """Adds all changes since the genesis to a batch, with their proofs up to the first gap."""
        self.put_changes(batch, [step for step, _ in changes])
        for step, proof in changes[self._proved_count :]:
            if proof is None:
                break
            batch.put(_PROOF + index_key(step.sequence), proof.encode())
            self._proved_count += 1

    def read_proof(self, step: MembershipChange) -> str | None:
        text: bytes | None = self._database.rows.get(_PROOF + index_key(step.sequence))
        return None if text is None else text.decode()

    def write_proof(self, receipt: str) -> None:
        """Durably stores the proof of the oldest unproved change. A failure is fatal."""
        key = _PROOF + index_key(self._steps[self._proved_count].sequence)
        try:
            batch = self._database.batch()
            batch.put(key, receipt.encode())
            self._database.write(batch)
            self._database.sync()
        except BaseException as error:  # noqa: BLE001 - any failure here is fatal
            fatal("steps: write", error)
        self._proved_count += 1


def _read_changes(database: Database) -> Iterator[MembershipChange]:
    cursor = database.rows.iter()
    cursor.seek(_STEP)
    while cursor.valid() and cursor.key().startswith(_STEP):
        place = cursor.value()
        yield MembershipChange(
            index_of_key(cursor.key()[len(_STEP) :]),
            index_of_key(place[:KEY_BYTES]),
            index_of_key(place[KEY_BYTES:]),
        )
        cursor.next()
