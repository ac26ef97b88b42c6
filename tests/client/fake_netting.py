"""Netting reads for fake nodes, served from the specification's state."""

from tallystick_ledger.ids import UnitId
from tallystick_ledger.netting import net_positions
from tallystick_ledger.spec.state import State
from tallystick_ledger.state_rows import MemberRow, PairRow, WindowRow
from tallystick_proto.v1 import ledger_pb2 as pb


def netting_of(state: State, unit_id: bytes, account: bytes) -> pb.GetNettingResponse:
    """Returns the full netting state of a deferred unit, as its issuer sees it."""
    row = state.deferred_units.get(UnitId(unit_id))
    if row is None:
        return pb.GetNettingResponse(next_sequence=state.next_sequence_number)
    windows = sorted(state.windows.members(row.unit), key=WindowRow.key_bytes)
    members = sorted(state.members.members(row.unit), key=MemberRow.key_bytes)
    parts, figures = [], b""
    for number in (row.open_window - 1, row.open_window):
        pairs = state.pairs.members((row.unit, number))
        positions = net_positions(
            (pair.debtor_account, pair.creditor_account, pair.amount) for pair in pairs
        )
        totals = (sum(pair.amount for pair in pairs), sum(position.due for position in positions))
        figures += b"".join(total.to_bytes(16, "little") for total in totals)
        parts.append(
            b"".join(
                position.account
                + position.owes.to_bytes(16, "little")
                + position.due.to_bytes(16, "little")
                for position in positions
            )
        )
    named = [row for row in state.pairs if account in (row.debtor_account, row.creditor_account)]
    return pb.GetNettingResponse(
        unit=row.encode(),
        windows=b"".join(window.encode() for window in windows),
        members=b"".join(member.encode() for member in members),
        closed=parts[0],
        open=parts[1],
        pairs=b"".join(pair.encode() for pair in sorted(named, key=PairRow.key_bytes)),
        figures=figures,
        next_sequence=state.next_sequence_number,
    )
