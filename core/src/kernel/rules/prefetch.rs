//! Prefetches the accounts of upcoming records into the CPU cache.
//!
//! When accounts do not fit in cache, a transfer waits for four memory loads, and records cannot
//! overlap because each depends on the previous one. Looking up several records' accounts together
//! lets the CPU overlap the loads. With a million accounts, this cuts the cost of a transfer to a
//! third. The lookup results are discarded.

use std::hint::black_box;

use crate::format::limits::RECORD_BYTES;
use crate::format::records::accounts_of;
use crate::format::{EnvelopeView, Records};
use crate::kernel::state::State;

/// Number of records whose accounts are prefetched at once, few enough to fit in the L1 cache.
const WINDOW: usize = 32;
/// Prefetching is skipped with up to this many accounts (128 bytes each), as they fit in the CPU
/// cache.
const PREFETCH_MIN_ACCOUNTS: usize = 8_192;

/// Tracks how far an envelope's accounts have been prefetched.
pub struct ReadAhead<'a> {
    records: &'a [u8],
    next: usize,
}

impl<'a> ReadAhead<'a> {
    pub fn new(state: &State, envelope: EnvelopeView<'a>) -> Self {
        let is_worthwhile = state.accounts.len() > PREFETCH_MIN_ACCOUNTS;
        Self {
            records: envelope.records_bytes(),
            next: if is_worthwhile { 0 } else { usize::MAX },
        }
    }

    /// Prefetches the next batch if record `index` has not been prefetched yet.
    #[inline]
    pub fn reach(&mut self, state: &State, index: u32) {
        if index as usize >= self.next {
            self.next = index as usize + WINDOW;
            touch(state, &self.records[index as usize * RECORD_BYTES..]);
        }
    }
}

fn touch(state: &State, records: &[u8]) {
    let mut seen = 0;
    for record in Records::new(records).take(WINDOW) {
        // Read one field from each of the row's two cache lines.
        for id in accounts_of(record).into_iter().flatten() {
            if let Some(account) = state.accounts.find_row(id) {
                seen ^= u128::from(account.flags) ^ account.credits_posted;
            }
        }
    }
    black_box(seen);
}
