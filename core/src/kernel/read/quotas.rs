//! Queries on the per-principal quotas that traffic fills.

use crate::admission::REVOKER_RESERVE_DIVISOR;
use crate::format::limits::ID_FUTURE_TOLERANCE_NS;
use crate::format::{Id16, Key32};
use crate::kernel::rows::Principal;
use crate::kernel::rules::kernel::Kernel;

/// One value for each quota: recent envelopes, idempotency keys and open holds.
pub type PerQuota<T> = [T; 3];

/// Number of principals in one step of a search, which holds the kernel's lock.
const SEARCH_STEP: usize = 16_384;
/// Expired rows are worth a block of their own once their table has 1/N of one principal's quota.
const CROWDED_DIVISOR: u32 = 4;

fn usage(row: &Principal) -> PerQuota<u32> {
    [row.live_id_count, row.reference_count, row.pin_count]
}

impl Kernel {
    /// Returns the limits that apply to a key that cannot revoke others.
    pub fn quota_limits(&self) -> PerQuota<u32> {
        let genesis = &self.genesis;
        [
            genesis.cap_live_ids - genesis.cap_live_ids / REVOKER_RESERVE_DIVISOR,
            self.state.remembering(genesis).cap,
            genesis.cap_open_holds,
        ]
    }

    /// Returns a principal's usage, and the number of open holds in which it is the payee.
    pub fn quota_usage(&self, principal: Id16) -> (PerQuota<u32>, u32) {
        let row = self.state.principals.find_row(principal);
        row.map(|row| (usage(row), row.incoming_hold_count))
            .unwrap_or_default()
    }

    /// Updates the highest usage of each quota, and its principal, from one part of the principals.
    ///
    /// Returns whether another step must follow.
    pub fn search_quotas(&self, step: usize, highest: &mut PerQuota<(u32, Id16)>) -> bool {
        let principals = &self.state.principals;
        let end = (step + 1) * SEARCH_STEP;
        for slot in principals.slots_in(step * SEARCH_STEP..end) {
            let row = principals.get(slot);
            for (highest, used) in highest.iter_mut().zip(usage(row)) {
                if used > highest.0 {
                    *highest = (used, row.id);
                }
            }
        }
        end < principals.slot_count()
    }

    /// Returns whether a block at `now_ns` would prune rows that may keep a principal from writing.
    ///
    /// The envelopes of `node_key`, which signs that block, do not count, so such blocks come to an
    /// end. They also stop long before the node's own quota is full.
    pub fn would_free_quota(&self, node_key: Key32, now_ns: u64) -> bool {
        let (state, genesis) = (&self.state, &self.genesis);
        let is_crowded = |count: usize, cap: u32| count > (cap / CROWDED_DIVISOR) as usize;
        let key = state.keys.find_row(node_key);
        let own = key.map_or(0, |key| state.principals.get(key.principal).live_id_count) as usize;
        let retention = state.remembering(genesis);
        let lifetime_ns = genesis
            .max_lifetime_ns
            .saturating_add(ID_FUTURE_TOLERANCE_NS);
        let age_ns = |since_ns: u64| now_ns.saturating_sub(since_ns);
        let frees_ids = is_crowded(state.live_ids.len() - own, genesis.cap_live_ids)
            && state
                .live_ids
                .front()
                .is_some_and(|row| age_ns(row.block_timestamp_ns) > lifetime_ns);
        let frees_keys = is_crowded(state.references.len(), retention.cap)
            && state
                .references
                .front()
                .is_some_and(|row| age_ns(row.timestamp_ns) > retention.at(now_ns));
        (frees_ids || frees_keys) && own <= genesis.cap_live_ids as usize / 2
    }
}
