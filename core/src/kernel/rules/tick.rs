//! The rule for TICK.

use super::input::{Input, Outcome};
use crate::format::records::Tick;
use crate::format::signed_by;
use crate::kernel::state::State;

/// Executes TICK, a no-op that advances log time so that expiries are processed.
pub fn tick(state: &State, input: &Input<'_>) -> Outcome {
    input.read::<Tick>()?;
    input.check_signer(state, &signed_by::TICK)
}
