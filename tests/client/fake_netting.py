"""Netting reads for fake nodes, served from the specification's state."""

from tallystick_ledger.ids import UnitId
from tallystick_ledger.netting import net_positions
from tallystick_ledger.spec.state import State
from tallystick_ledger.state_rows import MemberRow, PairRow, WindowRow
from tallystick_node.clients.access import Reader
from tallystick_proto.v1 import ledger_pb2 as pb


def netting_of(
    state: State, unit_id: bytes, account: bytes, reader: Reader
) -> pb.GetNettingResponse:
    """Returns the part of a deferred unit's netting state that the reader may see."""
    row = state.deferred_units.get(UnitId(unit_id))
    if row is None:
        return pb.GetNettingResponse(next_sequence=state.next_sequence_number)
    sees_all = reader.is_auditor or reader.principal == state.units[row.unit].issuer
    visible = {x.account for x in state.accounts if sees_all or x.owner == reader.principal}
    windows = sorted(state.windows.members(row.unit), key=WindowRow.key_bytes)
    members = sorted(state.members.members(row.unit), key=MemberRow.key_bytes)
    members = [each for each in members if each.account in visible]
    if not members and not sees_all:
        return pb.GetNettingResponse(unit=row.encode(), next_sequence=state.next_sequence_number)
    parts, figures = [], b""
    for number in (row.open_window - 1, row.open_window):
        pairs = state.pairs.members((row.unit, number))
        positions = net_positions(
            (pair.debtor_account, pair.creditor_account, pair.amount) for pair in pairs
        )
        positions = [each for each in positions if each.account in visible]
        totals = (
            sum(x.amount for x in pairs if visible & {x.debtor_account, x.creditor_account}),
            sum(each.due if sees_all else each.due + each.owes for each in positions),
        )
        figures += b"".join(total.to_bytes(16, "little") for total in totals)
        parts.append(
            b"".join(
                position.account
                + position.owes.to_bytes(16, "little")
                + position.due.to_bytes(16, "little")
                for position in positions
            )
        )
    named = [x for x in state.pairs if account in visible & {x.debtor_account, x.creditor_account}]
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
