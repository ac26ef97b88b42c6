"""Restore epochs, which keep nodes from before a restore from backup apart from those after it.

Operators can restore a ledger from a backup onto new nodes
(tallystick_ledger/governance/restore.py). If disks that were thought lost turn up later, the old
nodes could form a majority of the old cluster and fork the ledger.

Every hello therefore carries the sender's restore epoch, and a node talks only to peers with the
same restorations. It rejects all others and sends them the signed restorations, and both raise an
alarm. A node that receives those writes `REPLACED` and exits, provided that:

1. The latest restoration has the required signatures, according to both itself and this node's
   own state. Neither a single peer nor a revoked key can shut a node down.
2. This node started after the restoration, with a log that ends before it. A live cluster ignores a
   restoration, since someone may be testing a backup with copies of the nodes' keys.

If that live cluster were idle, each node would still exit at its next restart. A leader that
ignores a restoration therefore advances log time past it (`given_up_ns`, writing/tick_proposer.py).
"""

from pathlib import Path
from typing import Final

from tallystick_ledger.errors import ProofError
from tallystick_ledger.governance.membership import Membership
from tallystick_ledger.governance.node_recovery import SignedRecovery
from tallystick_ledger.governance.operator_proof import Signatories
from tallystick_ledger.governance.restore import (
    Restoration,
    check_all_signatures,
    check_in_office,
    check_signatures,
    encode_all,
    missing_in_office,
    parse_all,
)
from tallystick_ledger.governance.restore_terms import list_signers
from tallystick_ledger.proofs.signed_notes import Note
from tallystick_node.directory_sync import replace_file
from tallystick_node.errors import ReplacedError, WrongStoreError
from tallystick_node.peers.health_probes import HealthProbe
from tallystick_node.peers.identity import RESTORED_FILE, NodeIdentity
from tallystick_node.peers.node_recovery import Operators
from tallystick_node.peers.wire import Hello, PeerRefusalError, Refusal

REPLACED_FILE: Final = "REPLACED"


class RestoreEpoch:
    """This node's restore epoch, which identifies the restores from backup that it has gone
    through, and the checks against its peers' epochs.

    Attributes:
        hello: The hello that this node presents to peers.
        given_up_ns: The time of the latest restoration that excluded this live node, or 0.
    """

    def __init__(
        self,
        identity: NodeIdentity,
        start: HealthProbe,
        membership: Membership,
        operators: Operators,
    ) -> None:
        """Records the node's clock, log time (`start`) and membership at startup."""
        self.given_up_ns = 0
        self._membership, self._operators = membership, operators
        self.hello = Hello(identity.restore_epoch, identity.raft_id, identity.incarnation)
        self._identity = identity
        self._start = start

    def change_members(self, membership: Membership) -> None:
        self._membership = membership

    def refusal(self) -> PeerRefusalError:
        """Returns the rejection for a peer from a different ledger or restore epoch."""
        if not self._identity.restorations:
            return PeerRefusalError(Refusal.WRONG_LEDGER, "this node belongs to a different ledger")
        return PeerRefusalError(Refusal.RESTORED, encode_all(self._identity.restorations))

    def is_replaced(self, shown: str) -> bool:
        """Returns whether a peer's restore decisions show that this node was superseded, and
        records that if so.
        """
        identity, start = self._identity, self._start
        try:
            notes = parse_all(shown)
            latest = check_all_signatures(notes, identity.genesis)[-1]
            is_authorized = self._is_authorized(notes[-1])
        except (ValueError, IndexError):
            return False
        own = [note.text for note in identity.restorations]
        is_later = len(notes) > len(own) and [note.text for note in notes[: len(own)]] == own
        if not is_later or not is_authorized:
            return False
        if not start.log_time_ns <= latest.time_ns < start.clock_ns:
            self.given_up_ns = max(latest.time_ns, self.given_up_ns)
            return False
        mark_replaced(identity, shown)
        return True

    def _is_authorized(self, note: Note) -> bool:
        """Returns whether the newest operators that this node knows of have signed a decision.

        The decision's own proof counts for nothing, since it may list invented voters.
        """
        identity, operators = self._identity, self._operators
        if identity.raft_id not in self._membership.members:
            return False  # a joining node's state may still have the founders in office
        for own in reversed(identity.restorations):
            known = check_signatures(own, identity.genesis)
            if known.proved and self._start.log_time_ns < known.restoration.time_ns:
                if missing_in_office(note, identity.genesis, known.proved):
                    return False
                break
        decision = check_signatures(note, identity.genesis)
        return not decision.lacking(operators.office_of, operators.quorum(), self._membership)


def mark_replaced(identity: NodeIdentity, shown: str) -> None:
    """Writes the REPLACED file, which prevents the node from starting again.

    `shown` is the text of the restorations that supersede the node.
    """
    directory = identity.certificate_path.parent.parent  # the certificate is in `identity/`
    replace_file(directory / REPLACED_FILE, shown.encode())


def check_replaced(directory: Path) -> None:
    """Raises ReplacedError if a restore from backup has superseded this node."""
    if (directory / REPLACED_FILE).exists():
        raise ReplacedError(
            "operators have restored this ledger from a backup, without this node. Keep its "
            f"directory: it may have records that the restored ledger lacks (see {REPLACED_FILE})"
        )


def check_not_absent(identity: NodeIdentity, recovery: bytes | None) -> None:
    """Raises WrongStoreError if this node was absent from the restore, and was not recovered."""
    if all(identity.raft_id not in each.absent for each in identity.node_lists):
        return
    restored_ns = Restoration.parse(identity.restorations[-1].text).time_ns
    if not recovery or SignedRecovery.decode(recovery).recovery.until_ns < restored_ns:
        raise WrongStoreError(
            f"node {identity.raft_id} was absent when the ledger was restored. Move this directory "
            "aside, and bring the node back with `tallystick node recover`"
        )


def check_restoration_signatures(
    identity: NodeIdentity, present: Signatories, membership: Membership, next_sequence: int
) -> None:
    """Raises WrongStoreError if a new restore decision is not that of the `present` operators.

    Applies only until the first record after the restoration, as the operators may change after
    that.
    """
    for latest in identity.restorations[-1:]:
        if next_sequence == Restoration.parse(latest.text).last_sequence + 1:
            try:
                check_in_office(latest, identity.genesis, present)
                for nodes in identity.node_lists:
                    if not nodes.fits(membership):
                        raise ProofError("its list of absent nodes does not fit the membership")
                    if present.missing_operators(list_signers(latest, nodes, present.operators)):
                        raise ProofError("no quorum has signed its list of absent nodes")
            except ProofError as error:
                raise WrongStoreError(f"cannot use {RESTORED_FILE}: {error}") from error
