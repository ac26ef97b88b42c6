//! Collects entries for the account history index while blocks are applied.
//!
//! Every account change goes through `State::account_mut` or `State::insert_account`, which add the
//! posting, so new rules need no extra code. `rules/affected_accounts.rs` covers records that
//! change no account. When collection is off, it costs one branch. See `crate::history`.

use crate::history::{
    posting, posting_tag, search_postings, slots_between, Chunk, Search, MAX_CHUNK_RECORDS,
};
use crate::kernel::rows::Slot;

/// Collects a history index entry ("posting") for each account that a record affects.
#[derive(Default)]
pub struct Gather {
    /// Whether postings are collected for the current block.
    is_on: bool,
    plan: Option<Plan>,
    /// The sequence number that posting offsets are relative to.
    first_sequence: u64,
    /// Offset of the current envelope's first record from `first_sequence`.
    envelope_place: u32,
    /// Offset of the current record from `first_sequence`.
    place: u32,
    tag: u8,
    postings: Vec<u64>,
}

/// The sequence number at which history collection starts, and how entries are divided into chunks.
struct Plan {
    /// The first sequence number to collect postings for.
    since: u64,
    chunk_first: u64,
    chunk_records: u64,
}

impl Gather {
    /// Starts collecting at sequence number `since`, discarding any earlier postings.
    pub fn start(&mut self, chunk_first: u64, since: u64, chunk_records: u64) {
        self.plan = Some(Plan {
            since,
            chunk_first,
            chunk_records: chunk_records.clamp(1, MAX_CHUNK_RECORDS),
        });
        self.first_sequence = since;
        self.postings = Vec::new();
    }

    /// Returns the first sequence number covered, or `None` if collection is off.
    pub fn first_sequence(&self) -> Option<u64> {
        self.plan.as_ref().map(|_| self.first_sequence)
    }

    pub fn is_full(&self, next_sequence: u64) -> bool {
        self.plan.as_ref().is_some_and(|plan| {
            next_sequence.saturating_sub(plan.chunk_first) >= plan.chunk_records
        })
    }

    /// Removes and returns the history entries before `next_sequence`, or `None` if that range has
    /// no records.
    pub fn take(&mut self, next_sequence: u64) -> Option<Chunk> {
        let is_complete = self.is_full(next_sequence);
        let plan = self.plan.as_mut()?;
        if next_sequence <= self.first_sequence {
            return None;
        }
        let chunk = Chunk {
            first_sequence: self.first_sequence,
            end_sequence: next_sequence,
            is_complete,
            postings: std::mem::take(&mut self.postings),
        };
        self.first_sequence = next_sequence;
        if is_complete {
            plan.chunk_first = next_sequence;
        }
        Some(chunk)
    }

    /// Adds the matching postings of the account in `slot` to `search`.
    pub fn search(&self, slot: Slot, search: &mut Search) {
        search_postings(&self.postings, self.first_sequence, slot, search);
    }

    /// Returns the account slot of each posting from `low` to `high` (exclusive), or `None` if
    /// some of those postings are not here.
    pub fn slots_between(&self, low: u64, high: u64) -> Option<Vec<Slot>> {
        let first = self.first_sequence().filter(|&first| first <= low)?;
        Some(slots_between(&self.postings, first, low, high))
    }

    pub fn begin_block(&mut self, first_sequence: u64) {
        self.is_on = self
            .plan
            .as_ref()
            .is_some_and(|plan| first_sequence >= plan.since);
    }

    #[inline]
    pub fn begin_envelope(&mut self, first_sequence: u64) {
        if self.is_on {
            // The cast is safe: chunks are small enough for offsets to fit in 24 bits.
            self.envelope_place = (first_sequence - self.first_sequence) as u32;
        }
    }

    /// Assigns subsequent history entries to record `index` of the envelope, and gives them `tag`.
    #[inline]
    pub fn at(&mut self, index: u32, tag: u8) {
        self.place = self.envelope_place.wrapping_add(index);
        self.tag = tag;
    }

    /// Assigns subsequent history entries to the expiries that are processed just before record
    /// `index`.
    pub fn at_sweep(&mut self, index: u32) {
        self.at(index, posting_tag::SWEPT);
    }

    /// Adds a posting that links the account in `slot` to the current record.
    #[inline]
    pub fn touch(&mut self, slot: Slot) {
        if self.is_on {
            let posting = posting(slot, self.place, self.tag);
            // Skip repeats: a capture changes the same two accounts several times.
            let is_known = self
                .postings
                .iter()
                .rev()
                .take(2)
                .any(|&last| last == posting);
            if !is_known {
                self.postings.push(posting);
            }
        }
    }

    pub fn is_on(&self) -> bool {
        self.is_on
    }

    pub fn len(&self) -> usize {
        self.postings.len()
    }

    /// Keeps only the first `len` postings, for rollback.
    pub fn truncate(&mut self, len: usize) {
        self.postings.truncate(len);
    }
}
