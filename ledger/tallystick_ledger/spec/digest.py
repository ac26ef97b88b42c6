"""Computes the state digest over all state rows. Source: format.md section 10."""

from collections.abc import Iterator

from tallystick_ledger import state_rows
from tallystick_ledger.spec.state import State
from tallystick_ledger.spec.tables import Table
from tallystick_ledger.state_rows import LedgerRow, Row


def rows(state: State) -> Iterator[Row]:
    """Yields every row that the state digest covers."""
    yield LedgerRow(state.next_sequence_number, state.min_timestamp_ns)
    for table in vars(state).values():
        if isinstance(table, Table):
            yield from table
    yield from filter(None, (state.change_over, state.third_version))


def digest(state: State) -> bytes:
    """Returns the 32-byte state digest, which is equal on all nodes with the same log."""
    return state_rows.digest(state.ledger_id, rows(state))
