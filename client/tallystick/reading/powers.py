"""Who has power over the whole ledger: its operators, their keys, and the units' issuers."""

from collections.abc import Mapping
from dataclasses import dataclass, field

from tallystick.reading.row_codec import decode_present_rows
from tallystick_ledger.ids import PrincipalId
from tallystick_ledger.records import Scope
from tallystick_ledger.state_rows import KeyRow, PrincipalRow, UnitRow
from tallystick_proto.v1 import ledger_pb2


@dataclass(frozen=True, slots=True)
class Powers:
    """The keys and issuers that have power over the whole ledger.

    Attributes:
        quorum: The number of operators that must sign a proposal.
        keys: The OPERATE, AUDIT and REGISTER keys that are neither revoked nor expired, oldest
            first. A former operator can still have AUDIT and REGISTER keys.
        units: The first 1,000 units with their issuers, in the order of their symbols.
        node_keys: By Raft ID, the present and former ledger keys of each node.
        joined_with: By Raft ID, the operator that took office directly before that node was
            invited, as `tallystick node admit` arranges it. This is only a hint, because the last
            signer of two pending requests chooses their order.
        ever_in_office: The present and former operators.
    """

    quorum: int
    keys: tuple[KeyRow, ...]
    units: tuple[UnitRow, ...]
    node_keys: Mapping[int, tuple[bytes, ...]] = field(hash=False)
    joined_with: Mapping[int, PrincipalId] = field(hash=False)
    ever_in_office: frozenset[PrincipalId]

    @property
    def operators(self) -> frozenset[PrincipalId]:
        """The operators in office: those that have an OPERATE key."""
        return frozenset(each.principal for each in self.keys if each.scope is Scope.OPERATE)


def decode_powers(response: ledger_pb2.GetOrdersResponse, now_ns: int) -> Powers:
    """Decodes a response that has `powers`, or raises `ProtocolError`."""
    rows = response.powers
    keys = [x for x in decode_present_rows(KeyRow, rows.keys) if not 0 < x.until_ns <= now_ns]
    # `node admit` puts the operator's PRINCIPAL record directly before the node's invitation.
    operators = [*decode_present_rows(PrincipalRow, rows.operators)]
    operator_before = {x.registered_at + 1: x.principal for x in operators if x.registered_at}
    invited_at = ((each.raft_id, each.invited_at) for each in rows.nodes)
    return Powers(
        response.operator_quorum,
        tuple(sorted(keys, key=lambda each: (each.registered_at, each.key))),
        tuple(decode_present_rows(UnitRow, rows.units)),
        {each.raft_id: tuple(each.ledger_keys) for each in rows.nodes},
        {x: operator_before[at] for x, at in invited_at if at in operator_before},
        frozenset(each.principal for each in operators),
    )
