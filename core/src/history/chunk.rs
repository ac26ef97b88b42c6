//! In-memory chunks of the history index. Each entry ("posting") links an account to a record.
//!
//! A posting is 8 bytes and identifies its account by its permanent slot in the kernel's table.
//! Sorting such integers takes a few nanoseconds each, and each account's ID is looked up only once
//! per chunk.

use super::pack::{Packer, Page};
use super::search::Search;
use crate::format::Id16;
use crate::kernel::Slot;

/// Maximum records per chunk. Record offsets fit in 24 bits even if a chunk overshoots by one
/// block.
pub const MAX_CHUNK_RECORDS: u64 = 1 << 23;
/// Bits sorted per radix sort pass, chosen so that the counters fit in L1 cache.
const DIGIT_BITS: u32 = 11;
/// Number of index entries that a search scans before it checks its result limit again.
const PIECE: usize = 16_384;
const SLOT_SHIFT: u32 = 32;
const PLACE_SHIFT: u32 = 8;

/// Packs an account's slot, a record's offset in the chunk and a filter tag into one `u64` index
/// entry.
#[inline]
pub fn posting(slot: Slot, place: u32, tag: u8) -> u64 {
    u64::from(slot) << SLOT_SHIFT | u64::from(place << PLACE_SHIFT | u32::from(tag))
}

#[inline]
fn slot_of(posting: u64) -> Slot {
    (posting >> SLOT_SHIFT) as Slot
}

/// The history index entries for a contiguous range of sequence numbers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Chunk {
    pub first_sequence: u64,
    /// Sequence number just past the end of the chunk.
    pub end_sequence: u64,
    /// Whether the chunk is complete. If false, later records will add more entries to it.
    pub is_complete: bool,
    /// The packed postings in log order. An (account, record) pair may be repeated.
    pub postings: Vec<u64>,
}

impl Chunk {
    /// Returns the postings sorted by account slot, using a stable radix sort.
    fn sorted(&self) -> Vec<u64> {
        let (mut from, mut to) = (self.postings.clone(), vec![0; self.postings.len()]);
        let highest = self.postings.iter().copied().map(slot_of).max();
        let used_bits = u32::BITS - highest.unwrap_or(0).leading_zeros();
        for pass in 0..used_bits.div_ceil(DIGIT_BITS) {
            let shift = SLOT_SHIFT + pass * DIGIT_BITS;
            let digit = |posting: u64| (posting >> shift) as usize & ((1 << DIGIT_BITS) - 1);
            let mut next = [0_u32; 1 << DIGIT_BITS];
            for &posting in &from {
                next[digit(posting)] += 1;
            }
            let mut before = 0;
            for count in &mut next {
                before += std::mem::replace(count, before);
            }
            for &posting in &from {
                let at = &mut next[digit(posting)];
                to[*at as usize] = posting;
                *at += 1;
            }
            std::mem::swap(&mut from, &mut to);
        }
        from
    }

    pub fn groups(&self) -> Groups {
        let postings = self.sorted();
        let (mut slots, mut ends) = (Vec::new(), Vec::new());
        for group in postings.chunk_by(|a, b| slot_of(*a) == slot_of(*b)) {
            slots.push(slot_of(group[0]));
            ends.push(ends.last().unwrap_or(&0) + group.len());
        }
        Groups {
            first_sequence: self.first_sequence,
            postings,
            slots,
            ends,
        }
    }

    /// Adds the matching postings of the account in `slot` to `search`.
    pub fn search(&self, slot: Slot, search: &mut Search) {
        search_postings(&self.postings, self.first_sequence, slot, search);
    }
}

/// A chunk's postings, grouped by account.
pub struct Groups {
    first_sequence: u64,
    postings: Vec<u64>,
    slots: Vec<Slot>,
    /// End index in `postings` of each account's group.
    ends: Vec<usize>,
}

impl Groups {
    /// Returns the account slot of each group, in ascending order.
    pub fn slots(&self) -> &[Slot] {
        &self.slots
    }

    /// Encodes the grouped entries as index pages. `ids` holds the account ID for each of
    /// `slots()`.
    pub fn pack(&self, ids: &[Id16]) -> Vec<Page> {
        let number = |id: &Id16| u128::from_be_bytes(*id);
        // IDs are hashes, so their first 8 bytes almost always decide the order, in half the
        // memory.
        let mut accounts: Vec<(u64, u32)> = ids
            .iter()
            .map(|id| (number(id) >> 64) as u64)
            .zip(0..)
            .collect();
        accounts.sort_unstable_by(|a, b| {
            let whole = |group: u32| number(&ids[group as usize]);
            a.0.cmp(&b.0).then_with(|| whole(a.1).cmp(&whole(b.1)))
        });
        let mut packer = Packer::new(self.first_sequence);
        for (_, group) in accounts {
            let group = group as usize;
            packer.begin(ids[group]);
            let start = group.checked_sub(1).map_or(0, |before| self.ends[before]);
            let postings = &self.postings[start..self.ends[group]];
            each(postings, self.first_sequence, |sequence, tag| {
                packer.push(sequence, tag);
            });
        }
        packer.finish()
    }
}

#[inline]
fn place_of(posting: u64) -> u32 {
    posting as u32 >> PLACE_SHIFT
}

/// Calls `call` once per record in `postings`, with its sequence number and the union of its tags.
fn each(postings: &[u64], first_sequence: u64, mut call: impl FnMut(u64, u8)) {
    for same in postings.chunk_by(|a, b| place_of(*a) == place_of(*b)) {
        let tag = same.iter().fold(0, |tag, &posting| tag | posting as u8);
        call(first_sequence + u64::from(place_of(same[0])), tag);
    }
}

/// Returns the postings of the records from `low` to `high` (exclusive).
fn between(postings: &[u64], first_sequence: u64, low: u64, high: u64) -> &[u64] {
    let before = |sequence: u64| {
        let place = sequence.saturating_sub(first_sequence);
        postings.partition_point(|&posting| u64::from(place_of(posting)) < place)
    };
    &postings[before(low.min(high))..before(high)]
}

/// Returns the account slot of each posting of the records from `low` to `high` (exclusive).
pub fn slots_between(postings: &[u64], first_sequence: u64, low: u64, high: u64) -> Vec<Slot> {
    let range = between(postings, first_sequence, low, high);
    range.iter().copied().map(slot_of).collect()
}

pub fn search_postings(postings: &[u64], first_sequence: u64, slot: Slot, search: &mut Search) {
    let range = between(postings, first_sequence, search.low(), search.high());
    let in_order = |piece: &[u64]| {
        let own = piece.iter().filter(|&&posting| slot_of(posting) == slot);
        let (own, mut found): (Vec<u64>, _) = (own.copied().collect(), Vec::new());
        each(&own, first_sequence, |sequence, tag| {
            found.push((sequence, tag))
        });
        found
    };
    // Scan in batches, so that a search of a busy account can stop early.
    let (mut start, mut end) = (0, range.len());
    while start < end && !search.is_full() {
        if search.is_newest_first() {
            let from = piece_start(range, start, end);
            let found = in_order(&range[from..end]);
            let found = found.into_iter().rev();
            found.for_each(|(sequence, tag)| search.add(sequence, tag));
            end = from;
        } else {
            let to = piece_end(range, start, end);
            let found = in_order(&range[start..to]);
            let found = found.into_iter();
            found.for_each(|(sequence, tag)| search.add(sequence, tag));
            start = to;
        }
    }
}

/// Returns where the last batch of about `PIECE` entries in `start..end` starts, without splitting
/// a record's entries.
fn piece_start(range: &[u64], start: usize, end: usize) -> usize {
    let Some(from) = end.checked_sub(PIECE).filter(|&from| from > start) else {
        return start;
    };
    let place = place_of(range[from]);
    start + range[start..from].partition_point(|&posting| place_of(posting) < place)
}

/// Returns where the first batch of about `PIECE` entries in `start..end` ends, without splitting a
/// record's entries.
fn piece_end(range: &[u64], start: usize, end: usize) -> usize {
    let to = start + PIECE;
    if to >= end {
        return end;
    }
    let place = place_of(range[to]);
    to + range[to..end].partition_point(|&posting| place_of(posting) <= place)
}
