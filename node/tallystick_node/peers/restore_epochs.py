"""Keeps nodes from before a restoration out of the ledger that goes on, and ends them.

Theory of operation
-------------------
Operators can let a ledger go on from a back-up, with new nodes
(tallystick_ledger/governance/restore.py). Then a disk that was thought lost turns up, and somebody
starts the old node. With others like it, it could be a majority of the old ledger and go on by
itself.

Each hello carries the sender's lineage, so a node talks only to those that have lived through the
same restorations. To all others it shows the operators' decision. A node ends, and notes that in
`REPLACED`, if a peer shows it that the ledger has gone on without it, that is, if

1. the decision has the signatures that it takes, by the genesis and by this node's own state: no
   node and no revoked key ends anybody;
2. this node started after the decision, with a log that ended before it. A ledger that lives does
   not care for a decision: somebody may try a back-up out, with copies of the nodes' keys.

If such a ledger was idle, each node would still end at its next restart. So a leader that is shown
a decision which leaves it alone moves log time past that (`given_up_ns`, writing/ticker.py).
"""

from pathlib import Path
from typing import Final

from tallystick_ledger.governance.membership import Membership
from tallystick_ledger.governance.restore import (
    Restoration,
    check,
    check_all,
    encode_all,
    parse_all,
)
from tallystick_ledger.proofs.notes import Note
from tallystick_node.directory_sync import replace_file
from tallystick_node.errors import ReplacedError, WrongStoreError
from tallystick_node.peers.health_probes import HealthProbe
from tallystick_node.peers.identity import RESTORED_FILE, NodeIdentity
from tallystick_node.peers.node_recovery import Operators
from tallystick_node.peers.wire import Hello, PeerRefusalError, Refusal

REPLACED_FILE: Final = "REPLACED"


class RestoreEpoch:
    """What a node has lived through.

    Attributes:
        hello: How it introduces itself.
        given_up_ns: When operators last decided to go on without this node, which lives; or 0.
    """

    def __init__(
        self,
        identity: NodeIdentity,
        start: HealthProbe,
        membership: Membership,
        operators: Operators,
    ) -> None:
        """Makes it.

        Args:
            identity: Of the node.
            start: How it was when it started.
            membership: All nodes then.
            operators: Of the ledger.
        """
        self.given_up_ns = 0
        self._membership, self._operators = membership, operators
        self.hello = Hello(identity.lineage, identity.raft_id, identity.incarnation)
        self._identity = identity
        self._start = start

    def change_members(self, membership: Membership) -> None:
        """Others belong to the ledger from now on."""
        self._membership = membership

    def refusal(self) -> PeerRefusalError:
        """What the node says to one of another lineage."""
        if not self._identity.restorations:
            return PeerRefusalError(Refusal.WRONG_LEDGER, "this node serves another ledger")
        return PeerRefusalError(Refusal.RESTORED, encode_all(self._identity.restorations))

    def is_replaced(self, shown: str) -> bool:
        """Whether the ledger has gone on without this node, as a peer shows; notes it then."""
        identity, start = self._identity, self._start
        try:
            notes = parse_all(shown)
            latest = check_all(notes, identity.genesis)[-1]
        except (ValueError, IndexError):
            return False
        own = [note.text for note in identity.restorations]
        is_later = len(notes) > len(own) and [note.text for note in notes[: len(own)]] == own
        if not is_later or _lacking(notes[-1], identity, self._membership, self._operators):
            return False
        if not start.log_time_ns <= latest.time_ns < start.clock_ns:
            self.given_up_ns = max(latest.time_ns, self.given_up_ns)
            return False
        note_replaced(identity, shown)
        return True


def note_replaced(identity: NodeIdentity, shown: str) -> None:
    """Has a node stay down from now on.

    Args:
        identity: Of the node.
        shown: The restorations without it.
    """
    directory = identity.certificate_path.parent.parent  # the certificate is in `identity/`
    replace_file(directory / REPLACED_FILE, shown.encode())


def check_replaced(directory: Path) -> None:
    """Refuses the directory of a node without which the ledger has gone on.

    Raises:
        ReplacedError: It is one.
    """
    if (directory / REPLACED_FILE).exists():
        raise ReplacedError(
            "the operators have restored this ledger from a back-up, without this node; its "
            f"directory may have records that the ledger lacks: keep it ({REPLACED_FILE})"
        )


def check_decided(
    identity: NodeIdentity, membership: Membership, operators: Operators, next_sequence: int
) -> None:
    """Refuses to let a ledger go on by a restoration that its own operators could not decide.

    They could until its first record; afterwards others may decide.

    Args:
        identity: Of the node.
        membership: All nodes.
        operators: Of the ledger.
        next_sequence: Of the ledger's next record.

    Raises:
        WrongStoreError: Others have signed it.
    """
    if not identity.restorations:
        return
    latest = identity.restorations[-1]
    is_new = next_sequence == Restoration.parse(latest.text).last_sequence + 1
    if is_new and (count := _lacking(latest, identity, membership, operators)):
        raise WrongStoreError(
            f"{RESTORED_FILE} lacks the signatures of operators in office: {count}"
        )


def _lacking(
    note: Note, identity: NodeIdentity, membership: Membership, operators: Operators
) -> int:
    found = check(note, identity.genesis)
    return found.lacking(operators.office_of, operators.quorum(), membership)
