//! In-memory rows for pending key recoveries.

use std::collections::BTreeMap;

use super::deadline_queue::Schedule;
use super::sorted_map::SortedMap;
use super::table::Slot;
use crate::format::{Id16, Key32};

/// A pending replacement of a principal's owner key, which can still be vetoed.
#[derive(Debug, Clone, Copy)]
pub struct Recovery {
    pub principal: Slot,
    pub key: Key32,
    /// The recovery key that started the recovery.
    pub recovery_key: Slot,
    /// Sequence number of the RECOVER record.
    pub begun_at: u64,
    pub due_ns: u64,
}

/// The pending key recoveries (at most one per principal) and their indexes.
#[derive(Default)]
pub struct Recoveries {
    /// Recoveries by principal ID.
    pub rows: SortedMap<Id16, Recovery>,
    pub by_key: BTreeMap<Key32, Id16>,
    /// Recoveries by the time at which they take effect.
    pub due: Schedule,
}

impl Recoveries {
    pub fn rows_only(&self) -> Self {
        Self {
            rows: self.rows.clone(),
            ..Self::default()
        }
    }

    pub fn len(&self) -> usize {
        self.rows.len()
    }

    /// Returns when the next recovery takes effect, or `NEVER`.
    #[inline]
    pub fn next_ns(&self) -> u64 {
        self.due.next_ns()
    }
}
