"""Positions in the log that stay meaningful when the ledger is restored from a backup.

A restore discards the end of the log, and its sequence numbers are used again. A cursor therefore
also names its *restore epoch*: the time of the latest restore decision, or 0. The decisions after
that epoch say which records have survived. Source: format.md section 18.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, Self

from tallystick.errors import ConnectionFailed, InvalidArgument, LedgerRestored, ProtocolError
from tallystick_ledger.errors import ProofError
from tallystick_ledger.governance.restore import Restoration, parse_all
from tallystick_ledger.ids import LedgerId
from tallystick_ledger.limits import MAX_U64

# The next sequence number, the epoch, the last record that all restores kept, the previous epoch,
# the last record that was kept of that epoch, and the ledger.
_FORMAT: Final = re.compile(r"([0-9]{1,20})(-[0-9]{1,20}){4}-([0-9a-f]{8}|any)")
_LEDGER_BYTES: Final = 4
_ANY_LEDGER: Final = "any"


class Cursor(str):
    """A position between two records of a ledger. It is a string, so store it as text.

    A cursor is valid for any account of its ledger, and does not expire.
    """

    __slots__ = ()

    def __new__(cls, text: str) -> Self:
        """Validates a stored cursor.

        Raises:
            InvalidArgument: The text is not a cursor.
        """
        found = _FORMAT.fullmatch(str(text))
        if found is None or not 1 <= int(found[1]) <= MAX_U64:
            raise InvalidArgument(
                f"Invalid cursor: {text!r}.",
                advice="Pass the cursor of an earlier page, or None to start at the first record.",
            )
        return super().__new__(cls, text)

    @classmethod
    def at(cls, next_sequence: int, epoch: int = 0) -> Self:
        """Returns the cursor just before a record, by its sequence number in a restore epoch."""
        return cls(f"{next_sequence}-{epoch}-0-0-0-{_ANY_LEDGER}")

    @property
    def next_sequence(self) -> int:
        """The sequence number of the first record after the cursor."""
        return int(self.partition("-")[0])

    @property
    def epoch(self) -> int:
        """The time of the latest restore decision in Unix nanoseconds, or 0 if there was none."""
        return int(self.split("-")[1])

    def moved_to(self, next_sequence: int) -> "Cursor":
        """Returns the cursor just before another record of the same restore epoch."""
        return Cursor(f"{next_sequence}-{self.partition('-')[2]}")


def kept_by_all_restores(cursor: Cursor) -> int:
    """Returns the last record that all restores up to the cursor's epoch have kept, or 0."""
    return int(cursor.split("-")[2])


def parse_cursor(text: str | None, ledger_id: LedgerId) -> Cursor:
    """Returns a caller's cursor, or the ledger's start for None.

    Raises:
        InvalidArgument: The text is not a cursor of this ledger.
    """
    cursor = Cursor.at(1) if text is None else Cursor(text)
    if cursor.split("-")[-1] not in (_ANY_LEDGER, ledger_id[:_LEDGER_BYTES].hex()):
        raise InvalidArgument(
            f"The cursor {cursor} belongs to another ledger than {ledger_id.hex()}.",
            advice="Use that ledger's profile, or start again without a cursor.",
        )
    return cursor


@dataclass(frozen=True, slots=True)
class Restore:
    """The combined effect of the restores since some epoch.

    Attributes:
        epoch: The time of the latest restore decision, in Unix nanoseconds.
        last_sequence: The last record that is certainly unchanged. Later numbers are used again.
    """

    epoch: int
    last_sequence: int


def combine(decisions: Sequence[Restoration], epoch: int, kept: int = 0) -> Restore | None:
    """Combines the decisions that follow an epoch's own.

    `kept` is the last record that all restores up to `epoch` have kept, if that is known.
    """
    epochs = [0, *(each.time_ns for each in decisions)]
    if epoch not in epochs:  # from a backup that predates the epoch, or else from a stale replica
        shared = min([kept, *(each.last_sequence for each in decisions)])
        return Restore(epochs[-1], shared) if epochs[-1] > epoch else None
    later = decisions[epochs.index(epoch) :]
    return Restore(epochs[-1], min(each.last_sequence for each in later)) if later else None


class RestoreHistory:
    """The restore decisions that a node has reported.

    Attributes:
        encoded: The decisions as the node sent them.
        decisions: The decisions, oldest first.
        start: The cursor before the first record, in the node's restore epoch.
    """

    def __init__(self, encoded: bytes, ledger_id: LedgerId) -> None:
        """Parses the decisions, without verifying their signatures.

        Raises:
            ProtocolError: A decision is malformed.
        """
        try:
            notes = parse_all(encoded.decode())
            self.decisions = [Restoration.parse(note.text) for note in notes]
        except (ProofError, UnicodeDecodeError) as error:
            raise ProtocolError(f"A node returned an invalid restore decision: {error}.") from error
        self.encoded = encoded
        total = combine(self.decisions, 0) or Restore(0, 0)
        ledger = ledger_id[:_LEDGER_BYTES].hex()
        previous = self.decisions[-2].time_ns if len(self.decisions) > 1 else 0
        kept = self.decisions[-1].last_sequence if self.decisions else 0
        self.start = Cursor(f"1-{total.epoch}-{total.last_sequence}-{previous}-{kept}-{ledger}")

    def check(self, cursor: Cursor) -> None:
        """Requires that the node has every record before the cursor.

        Raises:
            LedgerRestored: A restore has discarded some of those records.
            ConnectionFailed: The node has missed a restore.
        """
        decisions, kept = self.decisions, kept_by_all_restores(cursor)
        previous, kept_of_previous = map(int, cursor.split("-")[3:5])
        if previous in (epochs := [each.time_ns for each in decisions[:-1]]):
            decisions, kept = decisions[epochs.index(previous) + 1 :], kept_of_previous
        restore = combine(decisions, cursor.epoch, kept)
        if restore is None and cursor.epoch != self.start.epoch:
            raise ConnectionFailed(
                "A node still has the ledger as it was before the latest restore.",
                advice="Stop that node, or remove it from the endpoints.",
            )
        if restore is not None and restore.last_sequence + 1 < cursor.next_sequence:
            raise LedgerRestored(
                "",
                "",
                last_sequence=restore.last_sequence,
                lost=0,
                decisions=self.encoded.decode(),
                cursor=self.start.moved_to(restore.last_sequence + 1),
            )
