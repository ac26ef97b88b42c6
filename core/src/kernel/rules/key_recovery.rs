//! Rules for key recovery: RECOVER and VETO.

use super::input::{require, Input, Outcome};
use super::key::check_principal;
use super::key_pruning::check_cap;
use crate::format::limits::RECOVERY_RANGE_NS;
use crate::format::records::{Recover, Veto};
use crate::format::{signed_by, Code};
use crate::kernel::rows::Recovery;
use crate::kernel::state::State;

/// Executes RECOVER, which schedules a new OWNER key to replace all existing ones.
pub fn recover(state: &mut State, input: &Input<'_>) -> Outcome {
    let Recover {
        key,
        principal,
        delay_ns,
        ..
    } = input.read()?;
    require(RECOVERY_RANGE_NS.contains(&delay_ns), Code::BadField)?;
    input.check_signer(state, &signed_by::RECOVER)?;
    check_principal(state, input, principal)?;
    require(!state.knows_key(key), Code::KeyExists)?;
    let is_pending = state.recovery_of(input.principal).is_some();
    require(!is_pending, Code::RecoveryPending)?;
    if !state.rules.keys_end_for_good {
        check_cap(state, input, input.principal)?;
    }

    state.put_recovery(
        input.principal,
        Some(Recovery {
            principal: input.principal,
            key,
            recovery_key: input.key,
            begun_at: input.sequence,
            due_ns: input.t.saturating_add(delay_ns),
        }),
    );
    Ok(())
}

/// Executes VETO, which cancels a pending recovery and revokes its recovery key.
pub fn veto(state: &mut State, input: &Input<'_>) -> Outcome {
    let asked: Veto = input.read()?;
    input.check_signer(state, &signed_by::VETO)?;
    let row = *state
        .recovery_of(input.principal)
        .filter(|row| row.key == asked.key && row.due_ns > input.t)
        .ok_or(Code::RecoveryNotFound)?;

    state.put_recovery(input.principal, None);
    state.revoke_key(row.recovery_key, input.sequence, input.t);
    Ok(())
}
