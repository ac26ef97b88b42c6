"""The steps by which nodes and TLS authorities of the ledger changed, and what proves them.

A step is a MEMBERS or AUTHORITY that took effect. Applying a block notes its steps; the
cosignatures that prove one come later (reading/membership_proofs.py), and cannot be made again once
the nodes that gave them have gone. In the default family:

| key | value |
|---|---|
| `step` ‖ sequence number | log index of the block, size of the log tree behind it |
| `proof` ‖ sequence number | the receipt of the step |
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from rocksdict import WriteBatch

from tallystick_node.fatal_errors import fatal
from tallystick_node.storage.database import Database
from tallystick_node.storage.rows import KEY_BYTES, index_key, index_of_key

_STEP: Final = b"step"
_PROOF: Final = b"proof"


@dataclass(frozen=True, slots=True)
class MembershipChange:
    """A change of who runs the ledger.

    Attributes:
        sequence: of its record.
        index: log index of its block.
        size: envelopes in the log behind that block.
    """

    sequence: int
    index: int
    size: int


class MembershipChangeRows:
    """Those of a store. `put_steps` belongs to the apply thread, `write_proof` to one other."""

    def __init__(self, database: Database) -> None:
        self._database = database
        self._steps = list(_read_steps(database))
        self._proved_count = sum(self.proof_of(step) is not None for step in self._steps)

    @property
    def steps(self) -> Sequence[MembershipChange]:
        """All that were applied, in order."""
        return self._steps

    @property
    def proved_steps(self) -> Sequence[MembershipChange]:
        """Those that have a proof; they are proved in order."""
        return self._steps[: self._proved_count]

    def proved_until(self, index: int) -> int:
        """Up to which log index, at most this one, it can be proved who the nodes are."""
        unproved = self._steps[self._proved_count :]
        return min(index, unproved[0].index - 1) if unproved else index

    def put_steps(self, batch: WriteBatch, steps: Sequence[MembershipChange]) -> None:
        """Adds the steps of a block to a batch; a replay brings those again that are there."""
        last = self._steps[-1].sequence if self._steps else 0
        for step in steps:
            if step.sequence > last:
                batch.put(
                    _STEP + index_key(step.sequence), index_key(step.index) + index_key(step.size)
                )
                self._steps.append(step)

    def proof_of(self, step: MembershipChange) -> str | None:
        """The receipt of a step; None if there is none yet."""
        text: bytes | None = self._database.rows.get(_PROOF + index_key(step.sequence))
        return None if text is None else text.decode()

    def write_proof(self, receipt: str) -> None:
        """Keeps the receipt of the first step that has none, durably. Fatal if that fails."""
        key = _PROOF + index_key(self._steps[self._proved_count].sequence)
        try:
            batch = self._database.batch()
            batch.put(key, receipt.encode())
            self._database.write(batch)
            self._database.sync()
        except BaseException as error:  # noqa: BLE001 - nothing that fails here may be survived
            fatal("steps: write", error)
        self._proved_count += 1


def _read_steps(database: Database) -> Iterator[MembershipChange]:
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
