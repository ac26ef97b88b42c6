"""Reads the operators' keys and the units' issuers from the present state.

Operators and auditors can already find all of it among the operators' envelopes. Reading the state
instead needs no old log, and gives a result that a client can compare between nodes.
"""

from tallystick_core import Kernel

from tallystick_ledger.ids import LedgerId, node_principal
from tallystick_ledger.limits import ID_BYTES
from tallystick_ledger.state_rows import KeyStatus, NodeRow, PrincipalRow, Table
from tallystick_node.applying.signatories import keys_of
from tallystick_node.limits import MAX_PAGE_RECORDS
from tallystick_proto.v1 import ledger_pb2 as pb


def read_powers(kernel: Kernel, ledger_id: LedgerId) -> pb.Powers:
    """Returns the rows in an order that is the same on every node."""
    joined = kernel.operators()
    operators = sorted(joined[at : at + ID_BYTES] for at in range(0, len(joined), ID_BYTES))
    raft_ids = (NodeRow.decode(row).raft_id for row in NodeRow.split(kernel.nodes()))
    keys = (key for each in operators for key in keys_of(kernel, each))
    return pb.Powers(
        keys=b"".join(each.encode() for each in keys if each.status is KeyStatus.ACTIVE),
        operators=kernel.rows(Table.PRINCIPAL, b"".join(operators)),
        nodes=[_invitation(kernel, ledger_id, each) for each in raft_ids],
        units=kernel.rows(Table.UNIT, kernel.units(MAX_PAGE_RECORDS)),
    )


def _invitation(kernel: Kernel, ledger_id: LedgerId, raft_id: int) -> pb.InvitedNode:
    principal = node_principal(ledger_id, raft_id)
    invited_at = PrincipalRow.decode(kernel.rows(Table.PRINCIPAL, principal)).registered_at
    keys = [each.key for each in keys_of(kernel, principal)]
    return pb.InvitedNode(raft_id=raft_id, invited_at=invited_at, ledger_keys=keys)
