"""The exceptions that a node raises.

NodeError
├── ConfigError                a setting is missing, unknown or out of range
├── StartRefusedError          the node cannot start safely
│   ├── NotInitialisedError    the directory is empty or wiped: use `node recover`
│   ├── AlreadyInitialisedError
│   ├── WrongStoreError        the data belongs to another ledger, node or incarnation
│   ├── DraftRulesError        the ledger uses draft rules, which no release supports
│   ├── TemporaryStartError    a later start may succeed unchanged: the store is locked, say
│   │   └── AddressTakenError  a listen address is in use or not local (.address)
│   ├── RefusedByPeerError     a peer knows this node with a different incarnation
│   ├── ReplacedError          the ledger was restored from a backup without this node
│   ├── JoiningError           the join file is corrupt, expired or for another node
│   ├── RecoveryRefusedError   the recovery of a node that lost its directory was rejected
│   └── DamagedLogError        acknowledged data is missing or corrupt (.index)
│       ├── UnreadableIndexError a restart rebuilds the index (also a TemporaryStartError)
│       ├── DamagedSegmentError  a running node fetches it from a peer (admin/scrubber.py)
│       └── ArchiveUnavailableError  old log cannot be read now (also a TemporaryStartError)
│           ├── ArchiveBusyError     it responds, but other reads have taken the time
│           ├── HistoryLostError     an operator has declared that log lost
│           └── ArchiveNeededError   this thread must not wait for it (archive_jobs.py)
├── UnauthenticatedError       the caller is not authenticated (clients/access.py)
├── DeniedError                the caller is not authorized (clients/access.py)
├── AuditLogError              the audit log cannot be written (reading/audit_log.py)
├── AdmissionError             the core failed while checking a message (writing/verify.py)
└── ReplicaError               a transient failure: a retry may succeed
    ├── NotLeaderError         (.leader_id, 0 when unknown)
    ├── ProposalRefusedError   too much is uncommitted
    └── NoQuorumError          no quorum responded in time

A failure to apply or store the log is not recoverable: `fatal_errors.fatal` ends the process.
"""

from pathlib import Path


class NodeError(Exception):
    """Base class for all node errors."""


class ConfigError(NodeError):
    """A setting is missing, unknown or out of range."""


class StartRefusedError(NodeError):
    """The node cannot start safely."""


class NotInitialisedError(StartRefusedError):
    """The directory has not been initialized as a node."""


class AlreadyInitialisedError(StartRefusedError):
    """The directory already contains a node."""


class WrongStoreError(StartRefusedError):
    """The directory's data belongs to a different ledger, node or incarnation."""


class DraftRulesError(StartRefusedError):
    """The ledger uses a draft rules version that this release cannot run."""


class TemporaryStartError(StartRefusedError):
    """The node cannot start now, but the cause may pass without any change to the node."""


class AddressTakenError(TemporaryStartError):
    """The configured listen `address` is already in use or is not local to this machine."""

    def __init__(self, setting: str, address: str) -> None:
        also = (
            ""
            if setting in {"listen_links", "listen_metrics"}
            else ", and in [nodes] of every node"
        )
        super().__init__(
            f"cannot listen on {address} ({setting}): the address is in use or is not local to "
            f"this machine. To use another, change it in node.toml{also}"
        )
        self.address = address


class RefusedByPeerError(StartRefusedError):
    """A peer knows this Raft id with a different incarnation, so Raft state was lost."""


class ReplacedError(StartRefusedError):
    """The node was superseded by a restoration of the ledger from a backup."""


class RemovedError(StartRefusedError):
    def __init__(self, raft_id: int) -> None:
        super().__init__(
            f"operators have removed node {raft_id} from the ledger; its directory is no longer "
            "needed"
        )


class JoiningError(StartRefusedError):
    """A join file is corrupt, expired, not yet approved or for a different node."""


class RecoveryRefusedError(StartRefusedError):
    """A node recovery was rejected: a peer is unreachable or the approval is invalid."""


class DamagedLogError(StartRefusedError):
    """Acknowledged log data is missing or corrupt.

    Attributes:
        index: The affected log index, or 0 if no single entry is affected.
    """

    def __init__(self, message: str, index: int = 0) -> None:
        super().__init__(message)
        self.index = index


class UnreadableIndexError(DamagedLogError, TemporaryStartError):
    """An index that is derived from the log cannot be read."""


class DamagedSegmentError(DamagedLogError):
    """The segment file that starts at log index `first` is missing or corrupt."""

    def __init__(self, message: str, index: int, first: int) -> None:
        super().__init__(message, index)
        self.first = first


class ArchiveUnavailableError(DamagedLogError, TemporaryStartError):
    """The archive is unreachable, slow or damaged."""


class ArchiveBusyError(ArchiveUnavailableError):
    """A read has timed out while the archive served other reads. This raises no alarm."""


class HistoryLostError(ArchiveUnavailableError):
    """A read needs a file of the archive that was declared lost."""


class ArchiveNeededError(ArchiveUnavailableError):
    """A read needs the archive, and can be repeated as an `ArchiveJob`."""


class AccessError(NodeError):
    """A read is denied. `metadata` has its reason code for the client, if there is one."""

    def __init__(self, message: str, metadata: tuple[tuple[str, str], ...] = ()) -> None:
        super().__init__(message)
        self.metadata = metadata


class UnauthenticatedError(AccessError):
    """A read has no valid token from an active key."""


class DeniedError(AccessError):
    """The caller is authenticated, but its key never permits this request."""


class AuditLogError(NodeError):
    """The audit log cannot be written, so this node rejects reads with AUDIT keys."""


class AdmissionError(NodeError):
    """The native core failed while checking a client's message."""


class ReplicaError(NodeError):
    """Base class for transient Raft failures, after which a retry may succeed."""


class NotLeaderError(ReplicaError):
    """This node is not the leader. `leader_id` is the leader's Raft id, or 0 if unknown."""

    def __init__(self, leader_id: int) -> None:
        super().__init__(f"not the leader; the leader is {leader_id or 'unknown'}")
        self.leader_id = leader_id


class ProposalRefusedError(ReplicaError):
    """The leader dropped a proposal, usually for backpressure. Retry after a commit."""


class NoQuorumError(ReplicaError):
    """A quorum did not confirm the leader in time for a linearizable read."""


def describe_failed_start(error: NodeError, directory: Path) -> str:
    """Returns the error's message, and how to recover if files of the node are damaged."""
    message = str(error).rstrip(".")
    if isinstance(error, ConfigError):
        return f"{message} (the key backup has a copy of the settings)"
    is_damage = isinstance(error, NotInitialisedError | WrongStoreError | DamagedLogError)
    if isinstance(error, TemporaryStartError) or not is_damage:
        return message
    return (
        f"{message}. If the key backup has the damaged file, copy it back. If nothing else helps, "
        f"move the directory aside, and run `tallystick node recover {directory}`, or without a "
        "majority of other nodes `tallystick restore`"
    )
