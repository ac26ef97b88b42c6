"""Nodes that the operators call lost for good, so that newer rules need not wait for them.

A leader changes its ledger over only when every other node has said lately that it knows the new
rules. A node whose disk is gone never will. So a quorum of the operators in office can name it, for
one version. A node that answers is not lost, whatever they say: it is waited for.

This is kept in memory. Whoever changes the ledger over says it to the leader again.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from typing import Final

from tallystick_core import Kernel

from tallystick_ledger.governance.membership import Membership
from tallystick_ledger.ids import LedgerId, PrincipalId
from tallystick_ledger.limits import KEY_BYTES, MAX_U16, SIGNATURE_BYTES
from tallystick_ledger.records import Scope
from tallystick_ledger.records.upgrade import lost_bytes
from tallystick_ledger.state_rows import KeyRow, KeyStatus, Table
from tallystick_node.writing.verify import signature_holds

_APPROVAL_BYTES: Final = KEY_BYTES + SIGNATURE_BYTES


@dataclass
class LostNodes:
    """What one node has heard of lost ones.

    Attributes:
        ledger_id: Of the ledger.
        membership: The nodes.
        raft_id: This node.
    """

    ledger_id: LedgerId
    membership: Membership
    raft_id: int
    _named: dict[int, frozenset[int]] = field(default_factory=dict)

    def of(self, version: int) -> frozenset[int]:
        """The nodes that a change to this version need not wait for."""
        return self._named.get(version, frozenset())

    def name(
        self,
        kernel: Kernel,
        version: int,
        raft_ids: Collection[int],
        approvals: Sequence[bytes],
    ) -> str:
        """Takes the operators' word; may run on any thread.

        Args:
            kernel: Knows the operators.
            version: Of the rules.
            raft_ids: The lost nodes.
            approvals: Key and signature of each operator, 96 bytes.

        Returns:
            Why it does not count; nothing if it does.
        """
        lost = frozenset(raft_ids)
        if not lost or not lost <= self.membership.others(self.raft_id).keys():
            return "the lost ones have to be other nodes of this ledger"
        if not self.membership.can_lose(lost):
            return "without these nodes there is no majority"
        if version > MAX_U16 or any(len(each) != _APPROVAL_BYTES for each in approvals):
            return "the version or an approval has a wrong size"
        message = lost_bytes(self.ledger_id, version, lost)
        found = {each[:KEY_BYTES]: each[KEY_BYTES:] for each in approvals}
        signers, quorum = {_operator(kernel, key) for key in found}, kernel.status().operator_quorum
        if len(signers) < quorum:
            return f"it takes {quorum} operators"
        if None in signers or not all(
            signature_holds(key, message, signature) for key, signature in found.items()
        ):
            return "an approval is not by an operator in office, or not over these nodes"
        # Whoever sends an older word again takes nothing back.
        self._named[version] = self.of(version) | lost
        return ""


def _operator(kernel: Kernel, key: bytes) -> PrincipalId | None:
    """The operator whose key it is, if it can sign."""
    found = kernel.row(Table.KEY, key)
    row = None if found is None else KeyRow.decode(found)
    can_sign = row is not None and row.scope is Scope.OPERATE and row.status is KeyStatus.ACTIVE
    return row.principal if row is not None and can_sign else None
