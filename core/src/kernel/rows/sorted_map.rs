//! A chunked, copy-on-write ordered map that is cheap to clone.
//!
//! It stands in for `BTreeMap` in tables that grow with the population, because a snapshot clones
//! them under the kernel's lock. After a clone, the first write to a chunk copies it.

use std::mem::replace;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

/// A chunk is split in half when it reaches this number of rows.
const SPLIT_ROWS: usize = 128;

/// A nonempty, sorted run of rows.
#[derive(Debug, Clone)]
struct Chunk<K, V> {
    /// Separates this chunk's keys from the smaller keys of earlier chunks. Unused in the first.
    lower_bound: K,
    rows: Arc<Vec<(K, V)>>,
}

/// An ordered map whose clones share chunks until they are modified.
#[derive(Debug, Clone)]
pub struct SortedMap<K, V> {
    chunks: Vec<Chunk<K, V>>,
    len: usize,
}

impl<K, V> Default for SortedMap<K, V> {
    fn default() -> Self {
        Self {
            chunks: Vec::new(),
            len: 0,
        }
    }
}

impl<K: Ord + Copy, V: Clone> SortedMap<K, V> {
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns the chunk for `key`, and the result of a binary search in that chunk.
    fn search(&self, key: &K) -> (usize, Result<usize, usize>) {
        let Some((_, later)) = self.chunks.split_first() else {
            return (0, Err(0));
        };
        let chunk = later.partition_point(|chunk| chunk.lower_bound <= *key);
        let rows = &self.chunks[chunk].rows;
        (chunk, rows.binary_search_by(|row| row.0.cmp(key)))
    }

    fn rows_mut(&mut self, chunk: usize) -> &mut Vec<(K, V)> {
        Arc::make_mut(&mut self.chunks[chunk].rows)
    }

    pub fn contains_key(&self, key: &K) -> bool {
        self.search(key).1.is_ok()
    }

    pub fn get_key_value(&self, key: &K) -> Option<(&K, &V)> {
        let (chunk, found) = self.search(key);
        let at = found.ok()?;
        let (key, value) = &self.chunks[chunk].rows[at];
        Some((key, value))
    }

    pub fn get(&self, key: &K) -> Option<&V> {
        self.get_key_value(key).map(|(_, value)| value)
    }

    pub fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let (chunk, found) = self.search(key);
        let at = found.ok()?;
        Some(&mut self.rows_mut(chunk)[at].1)
    }

    pub fn first_key_value(&self) -> Option<(&K, &V)> {
        self.iter().next()
    }

    /// Sets the value of `key`, and returns its previous value.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        match self.search(&key) {
            (chunk, Ok(at)) => return Some(replace(&mut self.rows_mut(chunk)[at].1, value)),
            _ if self.chunks.is_empty() => self.insert_chunk(0, vec![(key, value)]),
            (chunk, Err(at)) => {
                let rows = self.rows_mut(chunk);
                rows.insert(at, (key, value));
                if rows.len() == SPLIT_ROWS {
                    let upper_half = rows.split_off(SPLIT_ROWS / 2);
                    rows.shrink_to_fit();
                    self.insert_chunk(chunk + 1, upper_half);
                }
            }
        }
        self.len += 1;
        None
    }

    fn insert_chunk(&mut self, at: usize, rows: Vec<(K, V)>) {
        let (lower_bound, rows) = (rows[0].0, Arc::new(rows));
        self.chunks.insert(at, Chunk { lower_bound, rows });
    }

    pub fn remove(&mut self, key: &K) -> Option<V> {
        let (chunk, found) = self.search(key);
        let at = found.ok()?;
        let rows = self.rows_mut(chunk);
        let (_, value) = rows.remove(at);
        if rows.is_empty() {
            self.chunks.remove(chunk);
        } else if rows.len() < rows.capacity() / 4 {
            rows.shrink_to_fit();
        }
        self.len -= 1;
        Some(value)
    }

    /// Iterates over the rows whose keys are within `bounds`, in key order.
    pub fn range(&self, bounds: impl RangeBounds<K>) -> impl Iterator<Item = (&K, &V)> {
        let (chunk, skipped) = match bounds.start_bound().map(|key| self.search(key)) {
            Bound::Unbounded => (0, 0),
            Bound::Excluded((chunk, Ok(at))) => (chunk, at + 1),
            Bound::Included((chunk, Ok(at) | Err(at))) | Bound::Excluded((chunk, Err(at))) => {
                (chunk, at)
            }
        };
        self.chunks[chunk..]
            .iter()
            .flat_map(|chunk| chunk.rows.iter())
            .skip(skipped)
            .map(|(key, value)| (key, value))
            .take_while(move |(key, _)| bounds.contains(key))
    }

    pub fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.range(..)
    }

    pub fn keys(&self) -> impl Iterator<Item = &K> {
        self.iter().map(|(key, _)| key)
    }

    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use rand_chacha::ChaCha8Rng;
    use rand_core::{RngCore, SeedableRng};

    use super::*;

    #[test]
    fn map_and_clones_match_btreemap() {
        let mut random = ChaCha8Rng::seed_from_u64(1);
        let (mut map, mut expected) = (SortedMap::default(), BTreeMap::new());
        let mut copies = Vec::new();
        for step in 0..60_000_u32 {
            // The map grows, shrinks to empty and grows again.
            let grows = step / 20_000 != 1;
            let key = random.next_u32() % 1_000;
            if grows && step % 4 != 0 {
                assert_eq!(map.insert(key, step), expected.insert(key, step));
            } else {
                assert_eq!(map.remove(&key), expected.remove(&key));
            }
            let key = random.next_u32() % 1_000;
            assert_eq!(map.get(&key), expected.get(&key));
            let set = |value: &mut u32| replace(value, step);
            assert_eq!(map.get_mut(&key).map(set), expected.get_mut(&key).map(set));
            assert_eq!(map.len(), expected.len());
            assert_eq!(map.first_key_value(), expected.first_key_value());
            let after = (Bound::Excluded(key), Bound::Included(key + 9));
            assert!(map.range(after).eq(expected.range(after)));
            assert!(map.range(key..key + 9).eq(expected.range(key..key + 9)));
            if step % 1_000 == 999 {
                copies.push((map.clone(), expected.clone()));
            }
        }
        assert!(copies.iter().any(|(map, _)| map.chunks.len() > 4));
        assert!(copies.iter().any(|(map, _)| map.chunks.is_empty()));
        for (map, expected) in copies {
            assert!(map.iter().eq(&expected));
        }
    }

    #[test]
    fn a_write_after_a_clone_copies_one_chunk() {
        let (mut map, value) = (SortedMap::default(), Arc::new(()));
        for key in (0..10_000).rev() {
            map.insert(key, Arc::clone(&value));
        }
        let before = Arc::strong_count(&value);
        let copy = map.clone();
        assert_eq!(Arc::strong_count(&value), before);
        map.remove(&5_000);
        assert!(Arc::strong_count(&value) < before + SPLIT_ROWS);
        assert!((0..10_000).all(|key| copy.contains_key(&key)));
    }
}
