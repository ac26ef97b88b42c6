//! Rules for delegating and revoking SPEND keys: DELEGATE and KILL.

use super::input::{require, Input, Outcome};
use crate::format::limits::MAX_ANCESTORS;
use crate::format::records::{Delegate, Kill};
use crate::format::{signed_by, Code, Key32};
use crate::kernel::rows::Slot;
use crate::kernel::state::State;

const NO_KEY: Key32 = [0; 32];

pub fn delegate(state: &mut State, input: &Input<'_>) -> Outcome {
    let Delegate { key, parent } = input.read()?;
    require(key != parent, Code::BadField)?;
    input.check_signer(state, &signed_by::DELEGATE)?;
    let slot = input.own_spend_key(state, key)?;
    let above = if parent == NO_KEY {
        Vec::new()
    } else {
        let parent = input.own_spend_key(state, parent)?;
        state.chain_of(parent).collect()
    };
    let line = state.line_of(slot);
    if input.is_spend(state) {
        let current = state.keys.get(line).parent;
        let own = state.line_of(input.key);
        let is_under = state.chain_of(slot).skip(1).any(|line| line == own);
        require(is_under && above.contains(&current), Code::ScopeDenied)?;
    }
    require(!above.contains(&line), Code::DelegationInvalid)?;
    // Without a parent, the subtree cannot exceed the depth limit.
    let is_low =
        above.is_empty() || above.len() + height(state, input.principal, line) <= MAX_ANCESTORS;
    require(is_low, Code::DelegationInvalid)?;

    state.key_mut(line).parent = above.first().copied().unwrap_or(Slot::MAX);
    Ok(())
}

/// Returns the depth of the delegation tree below `line`.
fn height(state: &State, principal: Slot, line: Slot) -> usize {
    let places = state.spend_keys(principal).filter_map(|key| {
        let mut chain = state.chain_of(key);
        chain.position(|above| above == line)
    });
    places.max().unwrap_or(0)
}

/// Executes KILL, which revokes a SPEND key and all keys delegated from it.
pub fn kill(state: &mut State, input: &Input<'_>) -> Outcome {
    let Kill { key } = input.read()?;
    input.check_signer(state, &signed_by::KILL)?;
    let slot = input.own_spend_key(state, key)?;
    input.check_is_above_or_owner(state, slot)?;
    let line = state.line_of(slot);
    let is_doomed = |&key: &Slot| !state.keys.get(key).revoked && state.is_within(key, line);
    let doomed: Vec<Slot> = state
        .spend_keys(input.principal)
        .filter(is_doomed)
        .collect();
    require(!doomed.is_empty(), Code::KeyState)?;

    for key in doomed {
        state.revoke_key(key, input.sequence, input.t);
    }
    Ok(())
}
