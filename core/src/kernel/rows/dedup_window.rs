//! A hash-indexed FIFO queue, used as a sliding deduplication window.
//!
//! It stores recent envelope IDs and idempotency keys, which expire in insertion order. The index
//! maps each key to its queue position and also stores 32 bits of its hash. An unseen key, the
//! common case, is therefore rejected from the index alone, and resizing reads no rows. The index
//! is sharded, so that no single block pays for resizing all of it.

use hashbrown::{DefaultHashBuilder, HashTable};

use super::checked_math::broken;
use super::queue::Queue;
use super::table::TableKey;

/// Number of index shards, a power of two. With 10 million IDs, resizing a shard takes 1 ms.
const SHARD_COUNT: usize = 64;

/// A row that can be stored in a [`Window`].
pub trait Remembered: Clone {
    type Key: TableKey;

    fn key(&self) -> Self::Key;
}

#[derive(Clone, Copy)]
struct Entry {
    hash: u32,
    /// The number of rows inserted before this row, modulo 2^32.
    position: u32,
}

/// Rows in insertion order that can also be looked up by key.
pub struct Window<R: Remembered> {
    rows: Queue<R>,
    /// Number of rows popped from the front so far.
    forgotten: u64,
    shards: Vec<HashTable<Entry>>,
    hasher: DefaultHashBuilder,
}

impl<R: Remembered> Default for Window<R> {
    fn default() -> Self {
        Self {
            rows: Queue::default(),
            forgotten: 0,
            shards: (0..SHARD_COUNT).map(|_| HashTable::new()).collect(),
            hasher: DefaultHashBuilder::default(),
        }
    }
}

/// Spreads a 32-bit hash over the 64 bits that the table uses (Fibonacci hashing).
#[inline]
fn widen(hash: u32) -> u64 {
    u64::from(hash).wrapping_mul(0x9E37_79B9_7F4A_7C15)
}

/// Selects the index shard from the top bits of a hash.
#[inline]
fn shard_of(hash: u32) -> usize {
    (hash >> (u32::BITS - SHARD_COUNT.ilog2())) as usize
}

impl<R: Remembered> Window<R> {
    pub fn len(&self) -> usize {
        self.rows.len()
    }

    /// Returns a copy without the hash index, for a snapshot.
    pub fn rows_only(&self) -> Self {
        Self {
            rows: self.rows.clone(),
            ..Self::default()
        }
    }

    /// Iterates over the rows, oldest first.
    pub fn iter(&self) -> impl Iterator<Item = &R> {
        self.rows.iter()
    }

    pub fn front(&self) -> Option<&R> {
        self.rows.front()
    }

    #[inline]
    pub fn find(&self, key: R::Key) -> Option<&R> {
        let hash = key.hash_with(&self.hasher) as u32;
        self.shards[shard_of(hash)]
            .find(widen(hash), |entry| {
                entry.hash == hash && self.at(entry.position).key() == key
            })
            .map(|entry| self.at(entry.position))
    }

    /// Appends a row whose key is not in the window yet.
    pub fn push(&mut self, row: R) {
        let hash = row.key().hash_with(&self.hasher) as u32;
        let position = self.forgotten.wrapping_add(self.rows.len() as u64) as u32;
        assert!(
            self.rows.len() < u32::MAX as usize,
            "a deduplication window must have fewer than 2^32 rows"
        );
        self.rows.push_back(row);
        let entry = Entry { hash, position };
        self.shards[shard_of(hash)].insert_unique(widen(hash), entry, |e| widen(e.hash));
    }

    pub fn pop_front(&mut self) -> Option<R> {
        let position = self.forgotten as u32;
        let row = self.rows.pop_front()?;
        self.forgotten += 1;
        self.unlink(&row, position);
        Some(row)
    }

    /// Removes and returns the newest row, for rollback.
    pub fn pop_back(&mut self) -> Option<R> {
        let row = self.rows.pop_back()?;
        let position = self.forgotten.wrapping_add(self.rows.len() as u64) as u32;
        self.unlink(&row, position);
        Some(row)
    }

    #[inline]
    fn at(&self, position: u32) -> &R {
        let place = position.wrapping_sub(self.forgotten as u32);
        self.rows.get(place as usize)
    }

    fn unlink(&mut self, row: &R, position: u32) {
        let hash = row.key().hash_with(&self.hasher) as u32;
        match self.shards[shard_of(hash)].find_entry(widen(hash), |e| e.position == position) {
            Ok(entry) => {
                entry.remove();
            }
            Err(_) => broken("row not found in its deduplication index"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use std::hash::BuildHasher;

    #[derive(Clone)]
    struct Number(u64);

    impl TableKey for u64 {
        fn hash_with(&self, hasher: &DefaultHashBuilder) -> u64 {
            hasher.hash_one(self)
        }
    }

    impl Remembered for Number {
        type Key = u64;

        fn key(&self) -> u64 {
            self.0
        }
    }

    #[test]
    fn find_returns_only_retained_rows() {
        let mut window = Window::default();
        for n in 0..10_000 {
            window.push(Number(n * 7));
        }
        for _ in 0..4_000 {
            window.pop_front();
        }
        assert_eq!(window.pop_back().map(|row| row.0), Some(9_999 * 7));
        assert_eq!(window.len(), 5_999);
        for n in 0..10_000 {
            let expected = (4_000..9_999).contains(&n);
            assert_eq!(window.find(n * 7).is_some(), expected, "{n}");
            assert!(window.find(n * 7 + 1).is_none());
        }
    }

    #[test]
    fn positions_may_wrap_around() {
        let mut window = Window {
            forgotten: u64::from(u32::MAX) - 5,
            ..Window::default()
        };
        for n in 0..20 {
            window.push(Number(n));
        }
        for n in 0..10 {
            assert_eq!(window.pop_front().map(|row| row.0), Some(n));
        }
        assert!((0..10).all(|n| window.find(n).is_none()));
        assert!((10..20).all(|n| window.find(n).is_some()));
    }
}
