//! A priority queue of rows, ordered by deadline.

use std::collections::BTreeMap;

use super::table::Slot;
use crate::format::Id16;

/// The deadline of an empty schedule, later than any log time.
pub const NEVER: u64 = u64::MAX;

/// Row slots ordered by deadline, with the earliest cached as every record checks it.
pub struct Schedule {
    rows: BTreeMap<(u64, Id16), Slot>,
    next_ns: u64,
}

impl Default for Schedule {
    fn default() -> Self {
        Self {
            rows: BTreeMap::new(),
            next_ns: NEVER,
        }
    }
}

impl Schedule {
    pub fn len(&self) -> usize {
        self.rows.len()
    }

    #[inline]
    pub fn next_ns(&self) -> u64 {
        self.next_ns
    }

    pub fn first(&self) -> Option<Slot> {
        self.rows.first_key_value().map(|(_, &slot)| slot)
    }

    pub fn last_ns(&self) -> Option<u64> {
        let last = self.rows.last_key_value();
        last.map(|((moment_ns, _), _)| *moment_ns)
    }

    /// Returns whether the count and the first and last deadlines match `moments`.
    pub fn is_of(&self, moments: impl Iterator<Item = u64>) -> bool {
        let moments: Vec<u64> = moments.collect();
        let first = moments.iter().copied().min().unwrap_or(NEVER);
        self.len() == moments.len()
            && self.next_ns == first
            && self.last_ns() == moments.iter().copied().max()
    }

    pub fn insert(&mut self, moment_ns: u64, id: Id16, slot: Slot) {
        self.rows.insert((moment_ns, id), slot);
        self.next_ns = self.next_ns.min(moment_ns);
    }

    pub fn remove(&mut self, moment_ns: u64, id: Id16) {
        self.rows.remove(&(moment_ns, id));
        if moment_ns == self.next_ns {
            let first = self.rows.first_key_value();
            self.next_ns = first.map_or(NEVER, |((moment_ns, _), _)| *moment_ns);
        }
    }
}
