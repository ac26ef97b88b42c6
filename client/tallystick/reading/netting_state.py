"""The state of a deferred unit's netting."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final, TypeVar

from tallystick.errors import ProtocolError
from tallystick_ledger.errors import LedgerError
from tallystick_ledger.ids import AccountId, Amount, SequenceNumber
from tallystick_ledger.limits import ID_BYTES
from tallystick_ledger.netting import Position
from tallystick_ledger.state_rows import (
    DeferredUnitRow,
    MemberRow,
    PairRow,
    Row,
    WindowRow,
    WindowStatus,
)
from tallystick_proto.v1 import ledger_pb2

_POSITION_BYTES: Final = 3 * ID_BYTES
_FIGURES: Final = 4
_Row = TypeVar("_Row", bound=Row)


@dataclass(frozen=True, slots=True)
class NettingState:
    """A deferred unit's netting windows, members and positions.

    Includes only what the key is allowed to read.

    Attributes:
        unit: The deferred unit, with its settlement unit and open window.
        windows: The retained settled windows, and the one that awaits settlement.
        members: The unit's members.
        closed: The net positions in the window that awaits settlement, sorted by account.
        open: The current net positions in the open window.
        pairs: What the requested account paid to and received from each counterparty in both
            windows.
        closed_gross: The total debt in the window that awaits settlement, or 0 if there is none.
        closed_moved: The amount that settling that window will transfer.
        open_gross: The total debt in the open window.
        open_moved: The amount that settling it would transfer now. For members, these four totals
            cover only their own debts. The issuer and auditors see all debts.
        next_sequence: The next sequence number at the time of the read.
    """

    unit: DeferredUnitRow
    windows: tuple[WindowRow, ...]
    members: tuple[MemberRow, ...]
    closed: tuple[Position, ...]
    open: tuple[Position, ...]
    pairs: tuple[PairRow, ...]
    closed_gross: int
    closed_moved: int
    open_gross: int
    open_moved: int
    next_sequence: SequenceNumber

    @property
    def waiting(self) -> WindowRow | None:
        """The netting window that is closed but not yet settled, or None."""
        closed = (row for row in self.windows if row.status is WindowStatus.CLOSED)
        return next(closed, None)


def decode_netting(answer: ledger_pb2.GetNettingResponse) -> NettingState | None:
    """Converts a `GetNetting` response, or returns None if the unit was not found.

    Raises:
        ProtocolError: The response is invalid.
    """
    if not answer.unit:
        return None
    try:
        gross_and_moved = [_u128(part) for part in _split_chunks(answer.figures, ID_BYTES)]
        figures = gross_and_moved or [0] * _FIGURES
        closed_gross, closed_moved, open_gross, open_moved = figures
        return NettingState(
            DeferredUnitRow.decode(answer.unit),
            _decode_rows(WindowRow, answer.windows),
            _decode_rows(MemberRow, answer.members),
            tuple(map(_decode_position, _split_chunks(answer.closed, _POSITION_BYTES))),
            tuple(map(_decode_position, _split_chunks(answer.open, _POSITION_BYTES))),
            _decode_rows(PairRow, answer.pairs),
            closed_gross,
            closed_moved,
            open_gross,
            open_moved,
            SequenceNumber(answer.next_sequence),
        )
    except (LedgerError, ValueError) as error:
        raise ProtocolError(f"Invalid netting response from a node: {error}") from error


def _decode_rows(row_type: type[_Row], data: bytes) -> tuple[_Row, ...]:
    return tuple(row_type.decode(part) for part in _split_chunks(data, row_type.LAYOUT.size))


def _decode_position(data: bytes) -> Position:
    account, owes, due = _split_chunks(data, ID_BYTES)
    return Position(AccountId(account), Amount(_u128(owes)), Amount(_u128(due)))


def _split_chunks(data: bytes, size: int) -> Iterator[bytes]:
    if len(data) % size:
        raise ValueError(
            f"the response's length {len(data)} is not a multiple of the row size {size}"
        )
    return (data[start : start + size] for start in range(0, len(data), size))


def _u128(data: bytes) -> int:
    return int.from_bytes(data, "little")


def position_of(positions: Sequence[Position], account: AccountId) -> Position:
    """Returns an account's netting position, or a zero position if it has none."""
    found = (position for position in positions if position.account == account)
    return next(found, Position(account, Amount(0), Amount(0)))
