"""The state as rows, and the digest over them. Source: format.md section 10."""

from collections.abc import Iterator

from tallystick_ledger import state_rows
from tallystick_ledger.spec.state import State
from tallystick_ledger.spec.tables import Table
from tallystick_ledger.state_rows import LedgerRow, Row


def rows(state: State) -> Iterator[Row]:
    """Yields all rows of all tables, in no order that matters."""
    yield LedgerRow(state.next_sequence_number, state.min_timestamp_ns)
    for table in vars(state).values():
        if isinstance(table, Table):
            yield from table
    yield from filter(None, (state.change_over, state.third_version))


def digest(state: State) -> bytes:
    """Returns the state digest: 32 bytes that two nodes with one log must agree on."""
    return state_rows.digest(state.ledger_id, rows(state))
