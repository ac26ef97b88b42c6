"""Errors of a node.

NodeError
├── ConfigError                a setting is missing, unknown or out of range
├── StartRefusedError          the node must not start in this state
│   ├── NotInitialisedError    empty or wiped directory: `node recover` brings the node back
│   ├── AlreadyInitialisedError
│   ├── WrongStoreError        belongs to another ledger, node or incarnation
│   ├── DraftRulesError        follows a draft of the rules, which no release continues
│   ├── AddressTakenError      a port is taken, or not this machine's (.address)
│   ├── RefusedByPeerError     a peer knows this node with another incarnation
│   ├── ReplacedError          the ledger was restored from a back-up without this node
│   ├── JoiningError           the file by which it joins a ledger is damaged, old or not its own
│   ├── RecoveryRefusedError   a node that has lost its directory may not come back (now, or so)
│   └── DamagedLogError        acknowledged data is missing or damaged (.index)
├── UnauthenticatedError       who asks is not known (clients/access.py)
├── DeniedError                who asks is known, and may not (clients/access.py)
├── UntracedError              a read with an AUDIT key cannot be noted (reading/audit_log.py)
└── ReplicaError               this attempt failed; another may succeed
    ├── NotLeaderError         (.leader_id, 0 when unknown)
    ├── ProposalRefusedError   too much is uncommitted
    └── NoQuorumError          no majority answered in time

Broken invariants and failed writes are no errors to handle: `failure.fatal` ends the process.
"""


class NodeError(Exception):
    """Root of all errors of this package."""


class ConfigError(NodeError):
    """A setting is missing, unknown or out of range."""


class StartRefusedError(NodeError):
    """The node must not start in this state."""


class NotInitialisedError(StartRefusedError):
    """There is no node in this directory."""


class AlreadyInitialisedError(StartRefusedError):
    """There is a node in this directory already."""


class WrongStoreError(StartRefusedError):
    """What is in the directory belongs to another ledger, node or incarnation."""


class DraftRulesError(StartRefusedError):
    """The ledger follows rules that were still a draft."""


class AddressTakenError(StartRefusedError):
    """A port to listen on is taken, or the address is not this machine's.

    Attributes:
        address: host:port, as configured.
    """

    def __init__(self, setting: str, address: str) -> None:
        also = (
            ""
            if setting in {"listen_links", "listen_metrics"}
            else ", and in [nodes] of every node"
        )
        super().__init__(
            f"cannot listen on {address} ({setting}): it is taken, or no address of this machine; "
            f"to use another, change it in node.toml{also}"
        )
        self.address = address


class RefusedByPeerError(StartRefusedError):
    """A peer knows this id with another incarnation: the directory has forgotten its promises."""


class ReplacedError(StartRefusedError):
    """The ledger was restored from a back-up, and this is a node from before that."""


class RemovedError(StartRefusedError):
    """Operators have removed this node from the ledger, and nobody needs it any more."""

    def __init__(self, raft_id: int) -> None:
        super().__init__(
            f"operators have removed node {raft_id} from the ledger; its directory is not needed"
        )


class JoiningError(StartRefusedError):
    """The file by which a node joins a ledger is damaged, old, or that of another one."""


class RecoveryRefusedError(StartRefusedError):
    """A node that has lost its directory may not come back: not now, or not by these signatures."""


class DamagedLogError(StartRefusedError):
    """Acknowledged data is missing or damaged.

    Attributes:
        index: the log index concerned, 0 when it is not one entry.
    """

    def __init__(self, message: str, index: int = 0) -> None:
        super().__init__(message)
        self.index = index


class UnauthenticatedError(NodeError):
    """Who asks is not known: no token, or not one that is good for this call and state."""


class DeniedError(NodeError):
    """Who asks is known, and may not ask this, whatever the state is."""


class UntracedError(NodeError):
    """This node cannot note who reads now, so it answers no AUDIT key; another node may."""


class ReplicaError(NodeError):
    """This attempt failed; another may succeed."""


class NotLeaderError(ReplicaError):
    """Another node leads, or nobody does.

    Attributes:
        leader_id: Raft id of the leader, 0 when unknown.
    """

    def __init__(self, leader_id: int) -> None:
        super().__init__(f"not the leader; the leader is {leader_id or 'unknown'}")
        self.leader_id = leader_id


class ProposalRefusedError(ReplicaError):
    """Too much is uncommitted: try again after the next commit."""


class NoQuorumError(ReplicaError):
    """No leader or no majority answered in time."""
