//! Rules for cluster administration: NODE, MEMBERS, QUORUM and AUTHORITY.
//!
//! Operators approve the desired membership. The leader then reaches it through membership changes
//! of one node at a time.

use super::input::{require, Input, Outcome};
use super::proposal::agree;
use crate::format::limits::{MAX_AUTHORITIES, MAX_KNOWN_NODES, MAX_LIVING_NODES};
use crate::format::limits::{MAX_NODES, MAX_OPERATORS};
use crate::format::records::{Authority, Members, Node, Quorum};
use crate::format::rows::{NodeRow, QuorumRow};
use crate::format::{
    array_at, signed_by, AuthorityOperation, Code, Head, Key32, NodeOperation, NodeRole,
    Possession, PrincipalType, Scope,
};
use crate::kernel::rows::{Key, Slot};
use crate::kernel::state::nodes::keys_of;
use crate::kernel::state::State;
use crate::verify::{key_is_acceptable, verify_strict, Item};

const DETAILS_CONTS: u16 = 5;

/// A node's keys, proofs of possession and addresses from a NODE's CONT records.
struct Details {
    keys: [u8; 96],
    ledger_possession: [u8; 64],
    cosigner_possession: [u8; 64],
    addresses: [u8; 296],
}

/// Executes NODE, a proposal to invite, change, promote or remove a node.
pub fn node(state: &mut State, input: &Input<'_>) -> Outcome {
    require(state.rules.nodes_change, Code::UnknownKind)?;
    let asked = Node::of(input.record);
    input.check_flags::<Node>()?;
    let operation = asked.operation.ok_or(Code::BadField)?;
    let details = details_of(input, operation)?;
    let role = NodeRole::from_number(asked.role.into());
    let is_role = if operation == NodeOperation::Invite {
        matches!(role, Some(NodeRole::Learner | NodeRole::Voter))
    } else {
        asked.role == 0
    };
    require(is_role && asked.raft_id > 0, Code::BadField)?;
    input.check_signer(state, &signed_by::NODE)?;
    let row = match (operation, &details) {
        (NodeOperation::Promote, _) => promote(state, found(state, asked.raft_id)?)?,
        (_, None) => remove(state, found(state, asked.raft_id)?)?,
        (NodeOperation::Invite, Some(details)) => {
            let wish = role.unwrap_or(NodeRole::Learner);
            invite(state, input, asked.raft_id, details, wish)?
        }
        (_, Some(details)) => change(state, input, asked.raft_id, details)?,
    };
    if agree(state, input)? {
        let ordered_at = input.sequence;
        put(state, input, NodeRow { ordered_at, ..row });
    }
    Ok(())
}

fn found(state: &State, raft_id: u16) -> Result<&NodeRow, Code> {
    state.nodes.get(&raft_id.into()).ok_or(Code::NodeNotFound)
}

/// Validates a NODE's format and parses its details, if the operation has any.
fn details_of(input: &Input<'_>, operation: NodeOperation) -> Result<Option<Details>, Code> {
    let has_details = matches!(operation, NodeOperation::Invite | NodeOperation::Change);
    let conts = if has_details { DETAILS_CONTS } else { 0 };
    require(input.record.cont_count() == conts, Code::ContNotAllowed)?;
    input.check_reserved::<Node>()?;
    if !has_details {
        return Ok(None);
    }
    let content = input.cont_content();
    let addresses: [u8; 296] = array_at(&content, 224);
    require(are_addresses(&addresses), Code::BadField)?;
    Ok(Some(Details {
        keys: array_at(&content, 0),
        ledger_possession: array_at(&content, 96),
        cosigner_possession: array_at(&content, 160),
        addresses,
    }))
}

/// Returns whether the field holds two or more space-separated ASCII addresses.
fn are_addresses(field: &[u8]) -> bool {
    let length = field.iter().rposition(|&byte| byte != 0);
    let text = &field[..length.map_or(0, |last| last + 1)];
    let is_word = |word: &[u8]| !word.is_empty() && word.iter().all(u8::is_ascii_graphic);
    let mut words = text.split(|&byte| byte == b' ');
    words.clone().count() > 1 && words.all(is_word)
}

fn invite(
    state: &State,
    input: &Input<'_>,
    raft_id: u16,
    details: &Details,
    wish: NodeRole,
) -> Result<NodeRow, Code> {
    require(found(state, raft_id).is_err(), Code::NodeExists)?;
    check_new(state, raft_id, details)?;
    check_proofs(input, raft_id, details)?;
    let gone = count(state, |row| row.role == NodeRole::Gone);
    let known = state.nodes.len();
    let has_room = known - gone < MAX_LIVING_NODES && known < MAX_KNOWN_NODES;
    require(has_room, Code::CapExceeded)?;
    check_voters(state, wish)?;
    Ok(NodeRow {
        raft_id: raft_id.into(),
        ordered_at: 0,
        number: 0,
        role: NodeRole::Invited,
        wish,
        keys: details.keys,
        next_keys: details.keys,
        addresses: details.addresses,
    })
}

fn change(
    state: &State,
    input: &Input<'_>,
    raft_id: u16,
    details: &Details,
) -> Result<NodeRow, Code> {
    let old = found(state, raft_id)?;
    check_new(state, raft_id, details)?;
    require(old.wish != NodeRole::Gone, Code::NodeState)?;
    check_proofs(input, raft_id, details)?;
    let principal = input.genesis.node_principal(raft_id);
    let principal = state.principals.find_row(principal);
    let keys = principal.map_or(0, |principal| principal.keys.len());
    require(keys < input.genesis.cap_keys as usize, Code::CapExceeded)?;
    let is_invited = old.role == NodeRole::Invited;
    Ok(NodeRow {
        keys: if is_invited { details.keys } else { old.keys },
        next_keys: details.keys,
        addresses: details.addresses,
        ..old.clone()
    })
}

fn promote(state: &State, old: &NodeRow) -> Result<NodeRow, Code> {
    require(old.wish == NodeRole::Learner, Code::NodeState)?;
    check_voters(state, NodeRole::Voter)?;
    Ok(NodeRow {
        wish: NodeRole::Voter,
        ..old.clone()
    })
}

fn remove(state: &State, old: &NodeRow) -> Result<NodeRow, Code> {
    let is_last = old.wish == NodeRole::Voter && desired_voter_count(state) == 1;
    let may_go = old.wish != NodeRole::Gone && !is_last;
    require(may_go, Code::NodeState)?;
    let is_invited = old.role == NodeRole::Invited;
    Ok(NodeRow {
        role: if is_invited { NodeRole::Gone } else { old.role },
        wish: NodeRole::Gone,
        next_keys: old.keys,
        ..old.clone()
    })
}

/// Checks that no one else uses or has ever used the node's new keys.
fn check_new(state: &State, raft_id: u16, details: &Details) -> Outcome {
    let keys = keys_of(&details.keys);
    let mut others = state.nodes.values();
    let is_taken =
        others.any(|row| row.raft_id != u64::from(raft_id) && row.has_any_of(&details.keys));
    require(!is_taken, Code::NodeExists)?;
    let own = found(state, raft_id);
    let is_own = own.is_ok_and(|row| row.ledger_keys().any(|key| key == keys[1]));
    require(is_own || !state.knows_key(keys[1]), Code::KeyExists)
}

/// Verifies the proofs of possession for the node's envelope-signing and checkpoint-signing keys.
fn check_proofs(input: &Input<'_>, raft_id: u16, details: &Details) -> Outcome {
    let keys = keys_of(&details.keys);
    let is_proved = |key: &Key32, proof: &[u8; 64]| {
        let possession = Possession {
            key,
            proof,
            principal: input.genesis.node_principal(raft_id),
        };
        let message = possession.message(&input.genesis.ledger_id);
        let item = Item {
            key,
            signature: proof,
            prefix: &message,
            body: &[],
        };
        key_is_acceptable(key) && verify_strict(&item)
    };
    let are_proved = is_proved(&keys[1], &details.ledger_possession)
        && is_proved(&keys[2], &details.cosigner_possession);
    require(are_proved, Code::NodeUnproved)
}

fn count(state: &State, is: impl Fn(&NodeRow) -> bool) -> usize {
    state.nodes.values().filter(|row| is(row)).count()
}

fn desired_voter_count(state: &State) -> usize {
    count(state, |row| row.wish == NodeRole::Voter)
}

fn check_voters(state: &State, wish: NodeRole) -> Outcome {
    let has_room = wish != NodeRole::Voter || desired_voter_count(state) < MAX_NODES;
    require(has_room, Code::CapExceeded)
}

/// Executes MEMBERS, which makes one approved Raft membership change take effect.
pub fn members(state: &mut State, input: &Input<'_>) -> Outcome {
    require(state.rules.nodes_change, Code::UnknownKind)?;
    let asked: Members = input.read()?;
    let role = asked.role.filter(|&role| role != NodeRole::Invited);
    let role = role.ok_or(Code::BadField)?;
    input.check_signer(state, &signed_by::MEMBERS)?;
    let old = found(state, asked.raft_id)?;
    let signer = state.principals.get(input.principal).id;
    let may_sign = state.nodes.values().any(|row| {
        // The cast is safe: Raft IDs come from 16-bit record fields.
        row.role == NodeRole::Voter && input.genesis.node_principal(row.raft_id as u16) == signer
    });
    require(may_sign && state.block_record_count == 1, Code::NodeState)?;
    // An invited node becomes a learner first. New keys take effect with this record.
    let next_role = match old.role {
        NodeRole::Invited => NodeRole::Learner,
        _ => old.wish,
    };
    let is_step = (role == old.role || role == next_role) && asked.keys == old.next_keys;
    let changes = role != old.role || asked.keys != old.keys;
    let number = state.nodes.values().map(|row| u64::from(row.number)).max();
    let is_next = number.is_some_and(|number| u64::from(asked.number) == number + 1);
    require(is_step && changes && is_next, Code::NodeState)?;
    let others = count(state, |row| {
        row.role == NodeRole::Voter && row.raft_id != old.raft_id
    });
    let voters = others + usize::from(role == NodeRole::Voter);
    require((1..=MAX_NODES).contains(&voters), Code::NodeState)?;

    let row = NodeRow {
        number: asked.number,
        role,
        keys: asked.keys,
        ..old.clone()
    };
    put(state, input, row);
    Ok(())
}

/// Stores a node's row and updates its principal and ledger keys to match.
fn put(state: &mut State, input: &Input<'_>, row: NodeRow) {
    let id = input.genesis.node_principal(row.raft_id as u16);
    let found = state.principals.find(id);
    let principal =
        found.unwrap_or_else(|| state.insert_principal(id, PrincipalType::Node, input.sequence));
    let valid: Vec<Key32> = row.ledger_keys().collect();
    for slot in state.principals.get(principal).keys.clone() {
        let key = state.keys.get(slot);
        if !key.revoked && !valid.contains(&key.key) {
            state.revoke_key(slot, input.sequence, input.t);
        }
    }
    for key in valid {
        if state.keys.find(key).is_none() {
            state.insert_key(Key {
                key,
                principal,
                scope: Scope::Node,
                revoked: false,
                is_confined: false,
                registered_at: input.sequence,
                until_ns: 0,
                revoked_at: 0,
                line: Slot::MAX,
                parent: Slot::MAX,
            });
        }
    }
    state.put_node(row);
}

/// Executes QUORUM, a proposal to change the number of approvals required.
pub fn quorum(state: &mut State, input: &Input<'_>) -> Outcome {
    require(state.rules.nodes_change, Code::UnknownKind)?;
    let asked: Quorum = input.read()?;
    let quorum = usize::from(asked.quorum);
    require((1..=MAX_OPERATORS).contains(&quorum), Code::BadField)?;
    input.check_signer(state, &signed_by::QUORUM)?;
    let operators = state.operators_without(Slot::MAX).len();
    require(quorum <= operators, Code::LastOwnerKey)?;
    if agree(state, input)? {
        state.put_quorum(QuorumRow {
            quorum: asked.quorum.into(),
            since: input.sequence,
        });
    }
    Ok(())
}

/// Executes AUTHORITY, a proposal to add or remove a TLS certificate authority.
pub fn authority(state: &mut State, input: &Input<'_>) -> Outcome {
    require(state.rules.nodes_change, Code::UnknownKind)?;
    let asked: Authority = input.read()?;
    let adds = asked.operation.ok_or(Code::BadField)? == AuthorityOperation::Add;
    input.check_signer(state, &signed_by::AUTHORITY)?;
    let is_there = state.authorities.contains_key(&asked.certificate_hash);
    require(adds != is_there, Code::AuthorityState)?;
    let has_room = !adds || state.authorities.len() < MAX_AUTHORITIES;
    require(has_room, Code::CapExceeded)?;
    if agree(state, input)? {
        state.put_authority(asked.certificate_hash, adds.then_some(input.sequence));
    }
    Ok(())
}
