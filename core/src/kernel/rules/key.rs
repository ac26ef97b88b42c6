//! The rule for KEY, which adds, revokes, rotates or renews a key.

use super::input::{require, Input, Outcome};
use super::key_pruning::{check_active_keys, room_for_key};
use super::proposal::agree;
use crate::format::{records, signed_by, Code, Id16, Key32, KeyOperation, Scope};
use crate::kernel::rows::{Key, Slot};
use crate::kernel::state::State;

/// Executes KEY, which adds, revokes, rotates or renews a key.
pub fn key(state: &mut State, input: &Input<'_>) -> Outcome {
    let asked: records::Key = input.read()?;
    match asked.operation.ok_or(Code::BadField)? {
        KeyOperation::Add => add(state, input, &asked),
        KeyOperation::Revoke => revoke(state, input, &asked),
        KeyOperation::Rotate => rotate(state, input, &asked),
        KeyOperation::Renew => renew(state, input, &asked),
    }
}

pub fn check_principal(state: &State, input: &Input<'_>, principal: Id16) -> Outcome {
    let own = state.principals.get(input.principal).id;
    require(principal == own, Code::PrincipalMismatch)
}

/// Returns whether keys of this scope are managed through operator proposals.
fn is_of_operators(scope: Scope) -> bool {
    matches!(scope, Scope::Audit | Scope::Register | Scope::Operate)
}

/// Returns the principal whose keys change: the signer's, or another operator's.
fn decided_for(state: &State, input: &Input<'_>, principal: Id16) -> Result<Slot, Code> {
    let signs_orders = state.keys.get(input.key).scope == Scope::Operate;
    if !(signs_orders && state.rules.operators_agree) {
        check_principal(state, input, principal)?;
        return Ok(input.principal);
    }
    let named = state.principals.find(principal);
    let operator = named.filter(|&slot| state.is_operator(slot));
    operator.ok_or(Code::PrincipalMismatch)
}

fn new_key(input: &Input<'_>, key: Key32, scope: Scope, until_ns: u64) -> Key {
    Key {
        key,
        principal: input.principal,
        scope,
        revoked: false,
        is_confined: false,
        registered_at: input.sequence,
        until_ns,
        revoked_at: 0,
        line: Slot::MAX,
        parent: Slot::MAX,
    }
}

fn add(state: &mut State, input: &Input<'_>, asked: &records::Key) -> Outcome {
    let scope = Scope::from_number(asked.scope.into()).ok_or(Code::BadField)?;
    let until_ns = asked.until_ns;
    let signers = match scope {
        Scope::Node => return Err(Code::BadField),
        Scope::Register | Scope::Operate if !state.rules.operators_agree => {
            return Err(Code::BadField);
        }
        scope if is_of_operators(scope) => &signed_by::KEY_ADD_BY_AN_ORDER,
        _ => &signed_by::KEY_ADD_OF_OTHER_SCOPES,
    };
    input.check_signer(state, signers)?;
    let principal = decided_for(state, input, asked.principal)?;
    require(!state.knows_key(asked.key), Code::KeyExists)?;
    let is_in_time = until_ns == 0 || (until_ns > input.t && scope != Scope::Operate);
    require(is_in_time, Code::ExpiryInvalid)?;
    let old = room_for_key(state, input, principal, true)?;
    if is_of_operators(scope) && !agree(state, input)? {
        return Ok(());
    }

    if let Some(slot) = old {
        state.forget_key(slot);
    }
    state.insert_key(Key {
        principal,
        ..new_key(input, asked.key, scope, until_ns)
    });
    Ok(())
}

fn revoke(state: &mut State, input: &Input<'_>, asked: &records::Key) -> Outcome {
    require(asked.scope == 0, Code::BadField)?;
    let is_bare = asked.until_ns == 0 && asked.possession == [0; 64];
    require(is_bare, Code::ReservedNonzero)?;
    let key = asked.key;
    let revokes_itself = key == *input.signer;
    let scopes = if revokes_itself {
        &signed_by::KEY_REVOKE_OF_THE_SIGNING_KEY
    } else {
        &signed_by::KEY_REVOKE_OF_ANOTHER_KEY
    };
    input.check_signer(state, scopes)?;
    let principal = decided_for(state, input, asked.principal)?;
    let slot = state.keys.find(key).ok_or(Code::KeyNotFound)?;
    let row = *state.keys.get(slot);
    require(row.principal == principal, Code::KeyNotFound)?;
    // Always true: an operator's principal has no keys of other scopes.
    let is_operator = state.keys.get(input.key).scope == Scope::Operate;
    let may_revoke = !is_operator || is_of_operators(row.scope);
    require(may_revoke, Code::ScopeDenied)?;
    let doomed = goes_with(state, input, slot);
    require(!doomed.is_empty(), Code::KeyState)?;
    let began_pending = row.scope == Scope::Recovery && state.is_recovering_by(slot);
    require(!began_pending, Code::RecoveryPending)?;
    if row.scope == Scope::Owner {
        require(
            has_other_owner_key(state, input, &doomed),
            Code::LastOwnerKey,
        )?;
    }
    if row.scope == Scope::Operate {
        let left = state.operators_without(slot).len();
        let is_enough = left >= state.quorum_of(input.genesis);
        require(is_enough, Code::LastOwnerKey)?;
    }
    if is_operator && !agree(state, input)? {
        return Ok(());
    }

    for slot in doomed {
        state.revoke_key(slot, input.sequence, input.t);
    }
    if row.scope == Scope::Operate && state.rules.signatures_are_revocable {
        state.void_signatures(principal);
    }
    Ok(())
}

/// Returns the keys to revoke: `revoked` and the keys that replaced it by rotation, unless already
/// revoked.
///
/// Successors are included from rules version 2. A key that revokes one of its own predecessors is
/// not revoked.
fn goes_with(state: &State, input: &Input<'_>, revoked: Slot) -> Vec<Slot> {
    let mut keys = vec![revoked];
    if state.rules.keys_end_for_good {
        let grown = state.newer_keys(revoked);
        keys.extend(grown.filter(|&slot| slot != input.key));
    }
    keys.retain(|&slot| !state.keys.get(slot).revoked);
    keys
}

fn has_other_owner_key(state: &State, input: &Input<'_>, doomed: &[Slot]) -> bool {
    let keys = &state.principals.get(input.principal).keys;
    keys.iter().any(|slot| {
        let key = state.keys.get(*slot);
        key.scope == Scope::Owner && key.is_active(input.t) && !doomed.contains(slot)
    })
}

fn rotate(state: &mut State, input: &Input<'_>, asked: &records::Key) -> Outcome {
    let until_ns = asked.until_ns;
    require(asked.scope == 0, Code::BadField)?;
    let ends_for_good = state.rules.keys_end_for_good;
    let signers = if ends_for_good {
        &signed_by::KEY_ROTATE
    } else {
        &signed_by::KEY_ROTATE_IN_VERSION_1
    };
    input.check_signer(state, signers)?;
    check_principal(state, input, asked.principal)?;
    require(!state.knows_key(asked.key), Code::KeyExists)?;
    // Unlike in ADD, the deadline may equal this record's time.
    require(until_ns == 0 || until_ns >= input.t, Code::ExpiryInvalid)?;
    let Key {
        scope,
        until_ns: end_ns,
        ..
    } = *state.keys.get(input.key);
    let was_replaced = ends_for_good && state.newer_keys(input.key).next().is_some();
    require(!was_replaced, Code::KeyState)?;
    let old = room_for_key(state, input, input.principal, scope == Scope::Owner)?;

    if let Some(slot) = old {
        state.forget_key(slot);
    }
    let line = if ends_for_good || scope == Scope::Spend {
        state.line_of(input.key)
    } else {
        Slot::MAX
    };
    let end_ns = if ends_for_good { end_ns } else { 0 };
    state.insert_key(Key {
        line,
        ..new_key(input, asked.key, scope, end_ns)
    });
    if until_ns == 0 {
        state.revoke_key(input.key, input.sequence, input.t);
        return Ok(());
    }
    let replaced = state.key_mut(input.key);
    if replaced.until_ns == 0 || until_ns < replaced.until_ns {
        replaced.until_ns = until_ns;
    }
    Ok(())
}

/// Postpones the expiry of a key, which may already have expired.
fn renew(state: &mut State, input: &Input<'_>, asked: &records::Key) -> Outcome {
    require(
        state.rules.keys_are_renewed && asked.scope == 0,
        Code::BadField,
    )?;
    require(asked.possession == [0; 64], Code::ReservedNonzero)?;
    input.check_signer(state, &signed_by::KEY_RENEW)?;
    let principal = decided_for(state, input, asked.principal)?;
    let slot = state.keys.find(asked.key).ok_or(Code::KeyNotFound)?;
    let row = *state.keys.get(slot);
    require(row.principal == principal, Code::KeyNotFound)?;
    let was_replaced = state.newer_keys(slot).next().is_some();
    require(!row.revoked && !was_replaced, Code::KeyState)?;
    let is_postponed = row.until_ns != 0 && row.until_ns <= asked.until_ns;
    require(
        is_postponed && asked.until_ns > input.t,
        Code::ExpiryInvalid,
    )?;
    if !row.is_active(input.t) {
        check_active_keys(state, input, principal)?;
    }
    let is_operator = state.keys.get(input.key).scope == Scope::Operate;
    if is_operator && !agree(state, input)? {
        return Ok(());
    }

    state.key_mut(slot).until_ns = asked.until_ns;
    Ok(())
}
