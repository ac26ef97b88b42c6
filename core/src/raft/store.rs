//! The in-memory log storage behind raft-rs: all terms, but only recent entries.
//!
//! The caller owns the log on disk. This store keeps what raft-rs needs synchronously:
//!
//! * *runs*: the first index of each term. They grow only at elections, so the term of every index
//!   fits in a few hundred bytes.
//! * the *tail*: the most recent entries. **Invariant: the tail covers (applied, last].** raft-rs
//!   reads that range synchronously. Earlier entries are applied, immutable and on disk.
//! * *wants*: ranges below the tail that a lagging follower needs. The caller reads them from disk
//!   and supplies them through a temporary slot.
//!
//! The log is the ledger and is never compacted. The first index is always 1, and there are no Raft
//! snapshots.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use parking_lot::Mutex;
use raft::eraftpb::{ConfState, Entry, HardState, Snapshot};
use raft::{Error, GetEntriesContext, RaftState, Result, Storage, StorageError};

/// A range of log entries that must be read from disk for a lagging follower.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Want {
    /// First index to read.
    pub low: u64,
    /// Exclusive end of the range. Returning fewer entries is allowed.
    pub high: u64,
}

#[derive(Debug, Default)]
struct Wants {
    /// Unanswered disk reads, as `low` to `high`.
    open: BTreeMap<u64, u64>,
    /// The `low` of each read that `take_wants` has not returned yet.
    fresh: Vec<u64>,
}

/// An implementation of raft-rs's `Storage` that does no I/O.
#[derive(Debug)]
pub struct LogStore {
    hard_state: HardState,
    conf_state: ConfState,
    /// (first index, term) of each term in the log.
    runs: Vec<(u64, u64)>,
    last_index: u64,
    tail: VecDeque<Entry>,
    tail_bytes: u64,
    /// Entries read from disk, held only while they are sent to followers.
    slot: Vec<Entry>,
    /// Behind a mutex because `Storage::entries` takes `&self`. Never contended.
    wants: Mutex<Wants>,
}

/// Returns an entry's size for budgeting: its payload plus a fixed overhead.
fn entry_cost(entry: &Entry) -> u64 {
    entry.data.len() as u64 + 24
}

/// Clones entries up to a total cost of `max`, but always at least one.
fn take_limited<'a>(entries: impl Iterator<Item = &'a Entry>, max: Option<u64>) -> Vec<Entry> {
    let mut used = 0u64;
    let mut taken = Vec::new();
    for entry in entries {
        used = used.saturating_add(entry_cost(entry));
        if !taken.is_empty() && max.is_some_and(|limit| used > limit) {
            break;
        }
        taken.push(entry.clone());
    }
    taken
}

impl LogStore {
    /// Creates a store from the log's term runs and its most recent entries.
    ///
    /// # Errors
    ///
    /// A description of the first inconsistency among the arguments.
    pub fn new(
        hard_state: HardState,
        conf_state: ConfState,
        runs: Vec<(u64, u64)>,
        last_index: u64,
        tail: Vec<Entry>,
    ) -> std::result::Result<Self, String> {
        let ordered = runs.windows(2).all(|w| w[0].0 < w[1].0 && w[0].1 < w[1].1);
        if !ordered || runs.first().is_some_and(|run| run.0 != 1 || run.1 == 0) {
            return Err("term runs must start at index 1 and increase in index and term".into());
        }
        if (last_index == 0) != runs.is_empty() || runs.last().is_some_and(|r| r.0 > last_index) {
            return Err("term runs do not match the last index".into());
        }
        let mut store = Self {
            hard_state,
            conf_state,
            runs,
            last_index,
            tail: VecDeque::with_capacity(tail.len()),
            tail_bytes: 0,
            slot: Vec::new(),
            wants: Mutex::default(),
        };
        let first = last_index + 1 - (tail.len() as u64).min(last_index);
        for (expected, entry) in (first..).zip(tail) {
            if entry.index != expected || store.term_of(expected) != Some(entry.term) {
                return Err(format!(
                    "tail entry ({}, term {}) does not match the log at index \
                         {expected}",
                    entry.index, entry.term
                ));
            }
            store.tail_bytes += entry_cost(&entry);
            store.tail.push_back(entry);
        }
        if store.tail.len() as u64 > last_index {
            return Err("the tail has more entries than the log".into());
        }
        Ok(store)
    }

    /// Returns the term at `index`: 0 for index 0, `None` past the end of the log.
    pub fn term_of(&self, index: u64) -> Option<u64> {
        if index == 0 {
            return Some(0);
        }
        if index > self.last_index {
            return None;
        }
        let after = self.runs.partition_point(|run| run.0 <= index);
        Some(self.runs[after - 1].1)
    }

    /// Returns the highest index up to `index` whose term is at most `term`.
    ///
    /// Equivalent to raft-rs's `find_conflict_by_term`, but searches runs instead of entries.
    pub fn conflict_hint(&self, index: u64, term: u64) -> u64 {
        let index = index.min(self.last_index);
        let beyond = self.runs.partition_point(|run| run.1 <= term);
        match self.runs.get(beyond) {
            Some(run) => index.min(run.0 - 1),
            None => index,
        }
    }

    /// Returns (first index, term) for each term in the log.
    pub fn runs(&self) -> &[(u64, u64)] {
        &self.runs
    }

    pub fn last(&self) -> u64 {
        self.last_index
    }

    /// Returns the first index in memory, or `last() + 1` if there is none.
    pub fn tail_first(&self) -> u64 {
        self.last_index + 1 - self.tail.len() as u64
    }

    /// Returns the total cost of the entries in memory, in bytes.
    pub fn tail_bytes(&self) -> u64 {
        self.tail_bytes
    }

    /// Appends entries, replacing any existing ones from their first index.
    ///
    /// # Panics
    ///
    /// If the entries would leave a gap or start below the tail.
    pub fn append(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first().map(|entry| entry.index) else {
            return;
        };
        assert!(
            self.tail_first() <= first && first <= self.last_index + 1,
            "append at {first} is outside the tail [{}, {}]",
            self.tail_first(),
            self.last_index
        );
        for dropped in self.tail.drain((first - self.tail_first()) as usize..) {
            self.tail_bytes -= entry_cost(&dropped);
        }
        self.last_index = first - 1;
        while self.runs.last().is_some_and(|run| run.0 >= first) {
            self.runs.pop();
        }
        for entry in entries {
            assert_eq!(entry.index, self.last_index + 1, "gap in appended entries");
            if self.runs.last().is_none_or(|run| run.1 != entry.term) {
                self.runs.push((entry.index, entry.term));
            }
            self.last_index = entry.index;
            self.tail_bytes += entry_cost(entry);
            self.tail.push_back(entry.clone());
        }
    }

    /// Replaces an entry's payload with an equal buffer, so that the old one can be freed.
    pub fn rehome(&mut self, index: u64, payload: Bytes) {
        let first = self.tail_first();
        if let Some(entry) = index
            .checked_sub(first)
            .and_then(|at| self.tail.get_mut(at as usize))
        {
            debug_assert_eq!(entry.data, payload);
            entry.data = payload;
        }
    }

    /// Evicts entries up to `index` while over `keep_bytes`. Returns the first index kept.
    ///
    /// `index` must not exceed the applied index.
    pub fn trim(&mut self, index: u64, keep_bytes: u64) -> u64 {
        while self.tail_bytes > keep_bytes {
            match self.tail.front() {
                Some(entry) if entry.index <= index => {
                    self.tail_bytes -= entry_cost(entry);
                    self.tail.pop_front();
                }
                _ => break,
            }
        }
        self.tail_first()
    }

    /// Returns the disk reads requested since the last call.
    ///
    /// Each stays open, and is not returned again, until [`LogStore::close_want`].
    pub fn take_wants(&mut self) -> Vec<Want> {
        let wants = self.wants.get_mut();
        let fresh = std::mem::take(&mut wants.fresh);
        fresh
            .into_iter()
            .filter_map(|low| wants.open.get(&low).map(|high| Want { low, high: *high }))
            .collect()
    }

    pub fn open_wants(&self) -> usize {
        self.wants.lock().open.len()
    }

    pub fn close_want(&mut self, low: u64) {
        let wants = self.wants.get_mut();
        wants.open.remove(&low);
        wants.fresh.retain(|fresh| *fresh != low);
    }

    pub fn clear_wants(&mut self) {
        *self.wants.get_mut() = Wants::default();
    }

    /// Makes entries read from disk available to raft-rs, replacing any earlier ones.
    pub fn set_slot(&mut self, entries: Vec<Entry>) {
        self.slot = entries;
    }

    fn note_want(&self, low: u64, high: u64) {
        let mut wants = self.wants.lock();
        if let std::collections::btree_map::Entry::Vacant(vacant) = wants.open.entry(low) {
            vacant.insert(high);
            wants.fresh.push(low);
        }
    }
}

impl Storage for LogStore {
    fn initial_state(&self) -> Result<RaftState> {
        Ok(RaftState::new(
            self.hard_state.clone(),
            self.conf_state.clone(),
        ))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> Result<Vec<Entry>> {
        let max_size = max_size.into();
        let first = self.tail_first();
        if low >= first {
            let range = (low - first) as usize..(high - first) as usize;
            return Ok(take_limited(self.tail.range(range), max_size));
        }
        if !context.can_async() {
            // Unreachable while the tail covers (applied, last]. raft-rs panics on this error.
            return Err(Error::Store(StorageError::Unavailable));
        }
        let slot_first = self.slot.first().map_or(u64::MAX, |entry| entry.index);
        if let Some(skip) = low.checked_sub(slot_first) {
            let count = (high - low) as usize;
            let found = take_limited(self.slot.iter().skip(skip as usize).take(count), max_size);
            if !found.is_empty() {
                return Ok(found);
            }
        }
        self.note_want(low, high.min(first));
        Err(Error::Store(StorageError::LogTemporarilyUnavailable))
    }

    fn term(&self, index: u64) -> Result<u64> {
        self.term_of(index)
            .ok_or(Error::Store(StorageError::Unavailable))
    }

    fn first_index(&self) -> Result<u64> {
        Ok(1)
    }

    fn last_index(&self) -> Result<u64> {
        Ok(self.last_index)
    }

    fn snapshot(&self, _request_index: u64, _to: u64) -> Result<Snapshot> {
        Err(Error::Store(StorageError::SnapshotTemporarilyUnavailable))
    }
}

#[cfg(test)]
#[path = "store_tests.rs"]
mod tests;
