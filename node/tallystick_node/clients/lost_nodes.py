"""Tracks nodes that operators have declared lost, so a rules upgrade can proceed.

A leader upgrades the rules only after every peer has recently reported that it supports the new
version. A node that has lost its disk never will, so a quorum of active operators can declare it
lost, for one version. A node that still responds is waited for regardless.

Declarations are kept in memory only. The client that performs the upgrade sends them to the leader
again.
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
from tallystick_node.writing.verify import signature_is_valid

_APPROVAL_BYTES: Final = KEY_BYTES + SIGNATURE_BYTES


@dataclass
class LostNodes:
    """The nodes that operators have declared lost, for each rules version."""

    ledger_id: LedgerId
    membership: Membership
    raft_id: int
    _named: dict[int, frozenset[int]] = field(default_factory=dict)

    def for_version(self, version: int) -> frozenset[int]:
        """Returns the nodes that an upgrade to rules `version` need not wait for."""
        return self._named.get(version, frozenset())

    def name(
        self,
        kernel: Kernel,
        version: int,
        raft_ids: Collection[int],
        approvals: Sequence[bytes],
    ) -> str:
        """Declares nodes lost if a quorum of operators approves. Safe on any thread.

        `version` is the rules version to upgrade to. Each approval is an operator's public key and
        signature (96 bytes). Returns the reason for rejection, or "" if accepted.
        """
        lost = frozenset(raft_ids)
        if not lost or not lost <= self.membership.others(self.raft_id).keys():
            return "the lost nodes must be members of this ledger, other than this node"
        if not self.membership.can_lose(lost):
            return "the remaining nodes would not form a majority"
        if version > MAX_U16 or any(len(each) != _APPROVAL_BYTES for each in approvals):
            return "the rules version is out of range, or an approval has an invalid length"
        message = lost_bytes(self.ledger_id, version, lost)
        found = {each[:KEY_BYTES]: each[KEY_BYTES:] for each in approvals}
        signers, quorum = (
            {_find_active_operator(kernel, key) for key in found},
            kernel.status().operator_quorum,
        )
        if len(signers) < quorum:
            return f"not enough approvals: {quorum} operators must sign"
        if None in signers or not all(
            signature_is_valid(key, message, signature) for key, signature in found.items()
        ):
            return (
                "invalid approval: it is not from an active operator, or was not signed for "
                "these nodes"
            )
        # A union, so that replaying an older declaration revokes nothing.
        self._named[version] = self.for_version(version) | lost
        return ""


def _find_active_operator(kernel: Kernel, key: bytes) -> PrincipalId | None:
    """Returns the principal of an active operator key, or None for any other key."""
    found = kernel.row(Table.KEY, key)
    row = None if found is None else KeyRow.decode(found)
    can_sign = row is not None and row.scope is Scope.OPERATE and row.status is KeyStatus.ACTIVE
    return row.principal if row is not None and can_sign else None
