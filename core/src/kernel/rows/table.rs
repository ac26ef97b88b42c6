//! A hash-indexed table with stable row slots.
//!
//! A row keeps its slot for life, so tables refer to each other by slot (4 bytes, no hashing) and
//! only external input is looked up by ID. The index stores only slots and compares keys in the row
//! itself, which the caller is about to read anyway. That takes 5 bytes per entry instead of 33, so
//! more of the index stays in cache.
//!
//! The index is sharded and each shard resizes separately. Resizing reads every key, and no single
//! block should pay for ten million of them.
//!
//! Clients partly control IDs, so the hash is seeded per process. No kernel output depends on index
//! order.

use std::hash::BuildHasher;
use std::ops::Range;

use hashbrown::{DefaultHashBuilder, HashTable};

use super::checked_math::broken;
use super::slab::Slab;
pub use super::slab::Slot;
use crate::format::{Id16, Key32};

/// Number of hash index shards, a power of two.
const SHARD_COUNT: usize = 64;

/// A key type that a table can hash. Ordered keys must sort in the same order as their bytes.
pub trait TableKey: Copy + Eq {
    fn hash_with(&self, hasher: &DefaultHashBuilder) -> u64;
}

/// Converts an ID to an integer, which is faster to hash.
#[inline]
pub fn as_integer(id: &Id16) -> u128 {
    u128::from_ne_bytes(*id)
}

impl TableKey for Id16 {
    #[inline]
    fn hash_with(&self, hasher: &DefaultHashBuilder) -> u64 {
        hasher.hash_one(as_integer(self))
    }
}

impl TableKey for Key32 {
    #[inline]
    fn hash_with(&self, hasher: &DefaultHashBuilder) -> u64 {
        let (low, high) = self.split_at(16);
        let half = |bytes: &[u8]| bytes.try_into().map_or(0, u128::from_ne_bytes);
        hasher.hash_one((half(low), half(high)))
    }
}

pub trait Row: Clone {
    type Key: TableKey;

    fn key(&self) -> Self::Key;
}

/// Implements [`Row`] for a type whose key is one of its fields.
macro_rules! keyed {
    ($row:ty, $field:ident: $key:ty) => {
        impl Row for $row {
            type Key = $key;

            #[inline]
            fn key(&self) -> $key {
                self.$field
            }
        }
    };
}
pub(super) use keyed;

#[derive(Clone)]
pub struct Table<R: Row> {
    rows: Slab<R>,
    shards: Vec<HashTable<Slot>>,
    hasher: DefaultHashBuilder,
}

impl<R: Row> Default for Table<R> {
    fn default() -> Self {
        Self {
            rows: Slab::default(),
            shards: vec![HashTable::new(); SHARD_COUNT],
            hasher: DefaultHashBuilder::default(),
        }
    }
}

impl<R: Row> Table<R> {
    /// Returns an empty table whose index takes about `row_count` rows without resizing.
    pub fn with_capacity(row_count: usize) -> Self {
        let shard = |_| HashTable::with_capacity(row_count / SHARD_COUNT);
        Self {
            shards: (0..SHARD_COUNT).map(shard).collect(),
            ..Self::default()
        }
    }

    pub fn len(&self) -> usize {
        self.rows.len()
    }

    #[inline]
    pub fn find(&self, key: R::Key) -> Option<Slot> {
        let hash = key.hash_with(&self.hasher);
        self.shards[shard_of(hash)]
            .find(hash, |&slot| self.get(slot).key() == key)
            .copied()
    }

    pub fn find_row(&self, key: R::Key) -> Option<&R> {
        self.find(key).map(|slot| self.get(slot))
    }

    /// Returns the row in `slot`, which must be in use.
    #[inline]
    pub fn get(&self, slot: Slot) -> &R {
        self.rows.get(slot)
    }

    /// Returns the row in `slot` for modification. Its key must not be changed.
    #[inline]
    pub fn get_mut(&mut self, slot: Slot) -> &mut R {
        self.rows.get_mut(slot)
    }

    pub fn insert(&mut self, row: R) -> Slot {
        let hash = row.key().hash_with(&self.hasher);
        let slot = self.rows.insert(row);
        let (rows, hasher) = (&self.rows, &self.hasher);
        self.shards[shard_of(hash)]
            .insert_unique(hash, slot, |&other| rows.get(other).key().hash_with(hasher));
        slot
    }

    /// Removes a row and frees its slot for reuse.
    pub fn remove(&mut self, slot: Slot) {
        let hash = self.get(slot).key().hash_with(&self.hasher);
        match self.shards[shard_of(hash)].find_entry(hash, |&s| s == slot) {
            Ok(entry) => {
                entry.remove();
                self.rows.remove(slot);
            }
            Err(_) => broken("row to remove not found in its table"),
        }
    }

    /// Iterates over the used slots in storage order, which keeps a scan of a large table in cache.
    pub fn slots(&self) -> impl Iterator<Item = Slot> + '_ {
        self.slots_in(0..self.slot_count())
    }

    /// Returns the number of slots, including free ones.
    pub fn slot_count(&self) -> usize {
        self.rows.slot_count()
    }

    /// Iterates over the used slots within `range`.
    pub fn slots_in(&self, range: Range<usize>) -> impl Iterator<Item = Slot> {
        self.rows.slots_in(range)
    }

    /// Iterates over the rows in arbitrary order.
    pub fn rows(&self) -> impl Iterator<Item = &R> {
        self.slots().map(|slot| self.get(slot))
    }

    /// Returns all rows, sorted by key.
    pub fn sorted(&self) -> Vec<&R>
    where
        R::Key: Ord,
    {
        // Sort a contiguous copy of the keys: comparing them in their rows is three times slower.
        let mut keys: Vec<(R::Key, Slot)> = self
            .slots()
            .map(|slot| (self.get(slot).key(), slot))
            .collect();
        keys.sort_unstable();
        keys.into_iter().map(|(_, slot)| self.get(slot)).collect()
    }
}

/// Selects the index shard, using hash bits that the shard's own table does not use.
#[inline]
fn shard_of(hash: u64) -> usize {
    (hash >> 40) as usize % SHARD_COUNT
}
