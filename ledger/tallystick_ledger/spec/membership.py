"""The rules for NODE, MEMBERS, QUORUM and AUTHORITY.

Operators set the desired membership by proposal. The leader moves there through configurations that
differ by one node, so the majorities of consecutive configurations always overlap. Source:
semantics.md, "Nodes".
"""

from dataclasses import replace

from tallystick_ledger.codes import Code
from tallystick_ledger.governance.membership import Membership
from tallystick_ledger.ids import SequenceNumber, TimestampNs, node_principal
from tallystick_ledger.limits import (
    MAX_AUTHORITIES,
    MAX_KNOWN_NODES,
    MAX_LIVING_NODES,
    MAX_NODES,
)
from tallystick_ledger.records import (
    Authority,
    AuthorityOperation,
    Members,
    Node,
    NodeDetails,
    NodeKeys,
    NodeOperation,
    NodeRole,
    PrincipalType,
    Quorum,
    Scope,
)
from tallystick_ledger.results import Effect
from tallystick_ledger.signing.keys import is_acceptable_key, is_valid_signature, possession_bytes
from tallystick_ledger.spec import proposals
from tallystick_ledger.spec.key_chains import revoke
from tallystick_ledger.spec.refusal import require, require_row
from tallystick_ledger.spec.signer_checks import RecordContext, check_key_and_scope
from tallystick_ledger.spec.state import State
from tallystick_ledger.state_rows import (
    AuthorityRow,
    KeyRow,
    KeyStatus,
    NodeRow,
    PrincipalRow,
    QuorumRow,
)


def init_node_table(state: State) -> None:
    """Initializes the node table with the genesis nodes as voters.

    Runs before the first block under a rules version that allows membership changes.
    """
    for listed in Membership.from_genesis(state.genesis).members.values():
        keys = NodeKeys(listed.transport_identity, listed.ledger_key, listed.cosigner_key)
        row = NodeRow.new(listed.raft_id, NodeRole.VOTER, keys)
        state.nodes.put(row.raft_id, row)


def node(state: State, place: RecordContext, record: Node) -> list[Effect]:
    """Executes NODE, an operator proposal to invite, update, promote or remove a node.

    Raises:
        Refused: KEY_REVOKED, KEY_EXPIRED, SCOPE_DENIED; the codes of `node_invite`, `node_change`,
            `node_promote` or `node_remove`; CAP_EXCEEDED.
        ApprovalsPending: More operators must sign the proposal.
    """
    check_key_and_scope(state, place, record)
    operation = {
        NodeOperation.INVITE: node_invite,
        NodeOperation.CHANGE: node_change,
        NodeOperation.PROMOTE: node_promote,
        NodeOperation.REMOVE: node_remove,
    }[record.operation]
    row = operation(state, record)
    proposals.record_approval(state, place)

    _store_node(state, place, replace(row, ordered_at=place.sequence_number))
    return []


def node_invite(state: State, record: Node) -> NodeRow:
    """Validates an invitation and returns the new node's row.

    Raises:
        Refused: NODE_EXISTS, even for a removed node; the codes of `_check_new`; NODE_UNPROVED;
            CAP_EXCEEDED for current nodes, all nodes ever, or voters.
    """
    require(record.raft_id not in state.nodes, Code.NODE_EXISTS)
    details = _check_new(state, record)
    _check_proofs(state, record.raft_id, details)
    living = len(state.nodes) - state.nodes.count(NodeRole.GONE)
    has_room = living < MAX_LIVING_NODES and len(state.nodes) < MAX_KNOWN_NODES
    require(has_room, Code.CAP_EXCEEDED)
    wish = record.role or NodeRole.LEARNER
    _check_voters(state, wish)
    return NodeRow(
        raft_id=record.raft_id,
        ordered_at=SequenceNumber(0),
        number=0,
        role=NodeRole.INVITED,
        wish=wish,
        keys=details.keys,
        next_keys=details.keys,
        addresses=details.addresses,
    )


def node_change(state: State, record: Node) -> NodeRow:
    """Validates a node's new keys and addresses and returns its updated row.

    A member's new keys take effect with the next configuration.

    Raises:
        Refused: NODE_NOT_FOUND; the codes of `_check_new`; NODE_STATE if the node is removed or
            being removed; NODE_UNPROVED; CAP_EXCEEDED for the node's ledger keys.
    """
    old = require_row(state.nodes.get(record.raft_id), Code.NODE_NOT_FOUND)
    details = _check_new(state, record)
    require(old.wish is not NodeRole.GONE, Code.NODE_STATE)
    _check_proofs(state, record.raft_id, details)
    principal = node_principal(state.ledger_id, old.raft_id)
    require(state.keys.count(principal) < state.genesis.caps.keys, Code.CAP_EXCEEDED)
    keys = details.keys if old.role is NodeRole.INVITED else old.keys
    return replace(old, keys=keys, next_keys=details.keys, addresses=details.addresses)


def node_promote(state: State, record: Node) -> NodeRow:
    """Returns a learner's row with its desired role set to voter.

    The leader promotes the node once it has caught up.

    Raises:
        Refused: NODE_NOT_FOUND; NODE_STATE unless its desired role is learner; CAP_EXCEEDED for
            voters.
    """
    old = require_row(state.nodes.get(record.raft_id), Code.NODE_NOT_FOUND)
    require(old.wish is NodeRole.LEARNER, Code.NODE_STATE)
    _check_voters(state, NodeRole.VOTER)
    return replace(old, wish=NodeRole.VOTER)


def node_remove(state: State, record: Node) -> NodeRow:
    """Returns a node's row with its desired role set to removed.

    Removal is permanent. A node that is only invited is removed immediately.

    Raises:
        Refused: NODE_NOT_FOUND; NODE_STATE if the node is removed, being removed or the last voter.
    """
    old = require_row(state.nodes.get(record.raft_id), Code.NODE_NOT_FOUND)
    is_last = old.wish is NodeRole.VOTER and _desired_voter_count(state) == 1
    require(old.wish is not NodeRole.GONE and not is_last, Code.NODE_STATE)
    role = NodeRole.GONE if old.role is NodeRole.INVITED else old.role
    return replace(old, role=role, wish=NodeRole.GONE, next_keys=old.keys)


def _check_new(state: State, record: Node) -> NodeDetails:
    """Checks that a NODE record's keys are not used by another node or principal, and returns the
    node's details.

    Raises:
        Refused: NODE_EXISTS if another node ever had one of the keys; KEY_EXISTS if the ledger key
            was ever registered to another principal.
    """
    details = require_row(record.details, Code.CONT_NOT_ALLOWED)  # always present after decoding
    keys = details.keys
    named = {keys.transport_identity, keys.ledger_key, keys.cosigner_key}
    own = state.nodes.get(record.raft_id)
    for other in state.nodes:
        for theirs in (other.keys, other.next_keys):
            known = {theirs.transport_identity, theirs.ledger_key, theirs.cosigner_key}
            require(other is own or not named & known, Code.NODE_EXISTS)
    is_own = own is not None and keys.ledger_key in _ledger_keys(own)
    require(is_own or not state.knows_key(keys.ledger_key), Code.KEY_EXISTS)
    return details


def _check_proofs(state: State, raft_id: int, details: NodeDetails) -> None:
    """Verifies the proofs of possession of a node's ledger key and cosigner key."""
    principal = node_principal(state.ledger_id, raft_id)
    for key, proof in (
        (details.keys.ledger_key, details.ledger_possession),
        (details.keys.cosigner_key, details.cosigner_possession),
    ):
        message = possession_bytes(state.ledger_id, principal, key)
        is_proved = is_acceptable_key(key) and is_valid_signature(key, message, proof)
        require(is_proved, Code.NODE_UNPROVED)


def _desired_voter_count(state: State) -> int:
    return sum(row.wish is NodeRole.VOTER for row in state.nodes)


def _check_voters(state: State, wish: NodeRole) -> None:
    has_room = wish is not NodeRole.VOTER or _desired_voter_count(state) < MAX_NODES
    require(has_room, Code.CAP_EXCEEDED)


def members(state: State, place: RecordContext, record: Members) -> list[Effect]:
    """Executes MEMBERS, which commits one membership change that operators requested.

    Raises:
        Refused: KEY_REVOKED, KEY_EXPIRED, SCOPE_DENIED; NODE_NOT_FOUND; NODE_STATE if the signer is
            not a voter, the block has other records, or this is not the node's next change.
    """
    check_key_and_scope(state, place, record)
    old = require_row(state.nodes.get(record.raft_id), Code.NODE_NOT_FOUND)
    signer = state.nodes.find(place.principal)
    may_sign = signer is not None and signer.role is NodeRole.VOTER
    require(may_sign and state.block_record_count == 1, Code.NODE_STATE)
    number = 1 + max(row.number for row in state.nodes)
    require(record in old.steps(number), Code.NODE_STATE)
    before, after = old.role is NodeRole.VOTER, record.role is NodeRole.VOTER
    voters = state.nodes.count(NodeRole.VOTER) - before + after
    require(1 <= voters <= MAX_NODES, Code.NODE_STATE)

    new = replace(old, number=record.number, role=record.role, keys=record.keys)
    _store_node(state, place, new)
    return []


def _ledger_keys(row: NodeRow) -> set[bytes]:
    """Returns a node's current and next ledger keys, or none if it was removed."""
    gone = row.role is NodeRole.GONE
    return set() if gone else {row.keys.ledger_key, row.next_keys.ledger_key}


def _store_node(state: State, place: RecordContext, row: NodeRow) -> None:
    """Stores a node's row and updates its principal and ledger keys to match."""
    principal, valid = node_principal(state.ledger_id, row.raft_id), _ledger_keys(row)
    if principal not in state.principals:
        registered = PrincipalRow(principal, PrincipalType.NODE, place.sequence_number)
        state.principals.put(principal, registered)
    for old in state.keys.members(principal):
        if old.status is KeyStatus.ACTIVE and old.key not in valid:
            revoke(state, old, place.sequence_number, place.timestamp_ns)
    for key in (row.keys.ledger_key, row.next_keys.ledger_key):
        if key in valid and key not in state.keys:
            new = KeyRow(
                key=key,
                principal=principal,
                scope=Scope.NODE,
                status=KeyStatus.ACTIVE,
                registered_at=place.sequence_number,
                until_ns=TimestampNs(0),
                revoked_at=SequenceNumber(0),
            )
            state.keys.put(key, new)
    state.nodes.put(row.raft_id, row)


def quorum(state: State, place: RecordContext, record: Quorum) -> list[Effect]:
    """Executes QUORUM, an operator proposal to change the operator quorum.

    The new quorum applies from the next record on.

    Raises:
        Refused: KEY_REVOKED, KEY_EXPIRED, SCOPE_DENIED; LAST_OWNER_KEY if there are too few
            operators; CAP_EXCEEDED.
        ApprovalsPending: More operators must sign the proposal.
    """
    check_key_and_scope(state, place, record)
    require(record.quorum <= len(proposals.operators(state)), Code.LAST_OWNER_KEY)
    proposals.record_approval(state, place)

    state.quorum.put(None, QuorumRow(record.quorum, place.sequence_number))
    return []


def authority(state: State, place: RecordContext, record: Authority) -> list[Effect]:
    """Executes AUTHORITY, an operator proposal to add or remove a TLS authority.

    Raises:
        Refused: KEY_REVOKED, KEY_EXPIRED, SCOPE_DENIED; AUTHORITY_STATE if it is already added or
            not found; CAP_EXCEEDED.
        ApprovalsPending: More operators must sign the proposal.
    """
    check_key_and_scope(state, place, record)
    adds = record.operation is AuthorityOperation.ADD
    is_there = record.certificate_hash in state.authorities
    require(adds is not is_there, Code.AUTHORITY_STATE)
    require(not adds or len(state.authorities) < MAX_AUTHORITIES, Code.CAP_EXCEEDED)
    proposals.record_approval(state, place)

    if adds:
        row = AuthorityRow(record.certificate_hash, place.sequence_number)
        state.authorities.put(record.certificate_hash, row)
    else:
        state.authorities.remove(record.certificate_hash)
    return []
