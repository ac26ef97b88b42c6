//! Processes the holds, channels, grants and key recoveries whose deadlines have passed.
//!
//! It depends only on log time (semantics.md section 1).

use super::effect::{Cause, Effects};
use super::{grant, grant_shares};
use crate::format::{GrantStatus, HoldStatus};
use crate::kernel::rows::Slot;
use crate::kernel::state::State;

impl State {
    /// Processes the deadlines at or before time `t`, up to `budget` of them.
    ///
    /// Expires holds, closes channels, ends grants and completes key recoveries, in that order,
    /// decrementing `budget` for each. `sequence` and `index` identify the record that the sweep
    /// precedes.
    pub fn sweep(
        &mut self,
        t: u64,
        (sequence, index): (u64, u32),
        budget: &mut u32,
        effects: &mut Effects,
    ) {
        while *budget > 0 && self.expiries.next_ns() <= t {
            let Some(slot) = self.expiries.first() else {
                break;
            };
            *budget -= 1;
            let hold = *self.holds.get(slot);
            if hold.shares == Slot::MAX {
                let rest = hold.rest();
                self.free_pending((&hold).into(), rest);
                effects.push(self, Cause::Expiry, index, (&hold).into(), rest);
            } else {
                grant_shares::free(self, effects, Cause::Expiry, (index, t), &hold);
            }
            self.end_hold(slot, HoldStatus::Expired, t);
        }
        while *budget > 0 && self.closings.next_ns() <= t {
            let Some(slot) = self.closings.first() else {
                break;
            };
            *budget -= 1;
            let rest = self.close_channel(slot, t);
            let pin = self.channels.get(slot).into();
            effects.push(self, Cause::ChannelClose, index, pin, rest);
        }
        while *budget > 0 && self.grant_expiries.next_ns() <= t {
            let Some(slot) = self.grant_expiries.first() else {
                break;
            };
            *budget -= 1;
            let expired = (GrantStatus::Expired, Cause::GrantReturn);
            grant::end(self, effects, (slot, expired), (index, t));
        }
        if self.recoveries.next_ns() <= t {
            self.sweep_recoveries(t, sequence, budget);
        }
    }
}
