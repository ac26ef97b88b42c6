//! Enforces the cap on a principal's keys, deleting revoked or expired keys to make room.

use super::input::{require, Input, Outcome};
use crate::format::limits::{
    ENDED_KEYS_FACTOR, LINE_KEYS_DIVISOR, MAX_KEY_SEARCHES, MIN_LINE_KEYS,
};
use crate::format::Code;
use crate::kernel::rows::Slot;
use crate::kernel::state::State;

pub fn check_cap(state: &State, input: &Input<'_>, principal: Slot) -> Outcome {
    let keys = state.key_count(principal);
    require(keys < input.genesis.cap_keys as usize, Code::CapExceeded)
}

/// Checks that a principal may have one more active key.
pub fn check_active_keys(state: &State, input: &Input<'_>, principal: Slot) -> Outcome {
    let (count, cap) = (state.key_count(principal), input.genesis.cap_keys as usize);
    if count < cap {
        return Ok(());
    }
    let keys = state.principals.get(principal).keys.iter();
    let ended = keys.filter(|slot| !state.keys.get(**slot).is_active(input.t));
    require(count - ended.count() < cap, Code::CapExceeded)
}

/// Checks that a principal may add a key. Returns an old key to prune, if needed.
///
/// At most one key is pruned, which bounds the cost of a record. From rules version 2, ended keys
/// do not count against an OWNER's additions, so other keys cannot lock the owner out. From version
/// 3, each rotation chain gets only a share of the cap, so one key cannot starve the others.
pub fn room_for_key(
    state: &mut State,
    input: &Input<'_>,
    principal: Slot,
    is_by_owner: bool,
) -> Result<Option<Slot>, Code> {
    let (rules, cap) = (&state.rules, input.genesis.cap_keys as usize);
    let count = state.key_count(principal);
    if !rules.keys_end_for_good || !(is_by_owner || rules.keys_are_forgotten) {
        require(count < cap, Code::CapExceeded)?;
        return Ok(None);
    }
    if is_by_owner {
        check_active_keys(state, input, principal)?;
    }
    let keys = &state.principals.get(principal).keys;
    let factor = ENDED_KEYS_FACTOR - usize::from(!is_by_owner);
    let (cap_of_all, cap_of_line) = (
        cap.saturating_mul(factor),
        (cap / LINE_KEYS_DIVISOR).max(MIN_LINE_KEYS),
    );
    let own = state.line_of(input.key);
    let line = keys.iter().copied();
    let line = line.filter(|&slot| !is_by_owner && state.line_of(slot) == own);
    let line: Vec<Slot> = line.collect();
    if count < cap_of_all && line.len() < cap_of_line {
        return Ok(None);
    }
    require(rules.keys_are_forgotten, Code::CapExceeded)?;
    // Counted even if the envelope is rolled back.
    let searches = state.key_searches.entry(principal).or_default();
    require(*searches < MAX_KEY_SEARCHES, Code::CapExceeded)?;
    *searches += 1;
    let (spare, first) = state.prunable_keys(principal, input.t);
    let is_kept = |slot: &&Slot| spare.binary_search(slot).is_err();
    let has_room =
        count - spare.len() < cap_of_all && line.iter().filter(is_kept).count() < cap_of_line;
    require(has_room, Code::CapExceeded)?;
    Ok(first)
}
