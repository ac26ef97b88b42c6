//! A chunked, copy-on-write FIFO queue that is cheap to clone.
//!
//! Rows are stored in reference-counted chunks. After a clone, the first write to a chunk copies
//! it.

use std::collections::VecDeque;
use std::sync::Arc;

/// Number of rows per copy-on-write chunk. A power of two.
const CHUNK_ROWS: usize = 1_024;

/// A FIFO queue whose clones share chunks until they are modified.
///
/// All chunks except the last are full.
#[derive(Clone)]
pub struct Queue<R> {
    chunks: VecDeque<Arc<Vec<R>>>,
    /// Number of rows already popped from the first chunk.
    gone: usize,
    len: usize,
}

impl<R> Default for Queue<R> {
    fn default() -> Self {
        Self {
            chunks: VecDeque::new(),
            gone: 0,
            len: 0,
        }
    }
}

impl<R: Clone> Queue<R> {
    pub fn len(&self) -> usize {
        self.len
    }

    /// Iterates over the rows, oldest first.
    pub fn iter(&self) -> impl Iterator<Item = &R> {
        let rows = self.chunks.iter().flat_map(|chunk| chunk.iter());
        rows.skip(self.gone)
    }

    pub fn front(&self) -> Option<&R> {
        (self.len > 0).then(|| self.get(0))
    }

    /// Returns the row at index `place`, counted from the front.
    #[inline]
    pub fn get(&self, place: usize) -> &R {
        let place = self.gone + place;
        &self.chunks[place / CHUNK_ROWS][place % CHUNK_ROWS]
    }

    pub fn push_back(&mut self, row: R) {
        match self.chunks.back_mut() {
            Some(last) if last.len() < CHUNK_ROWS => Arc::make_mut(last).push(row),
            _ => {
                let mut rows = Vec::with_capacity(CHUNK_ROWS);
                rows.push(row);
                self.chunks.push_back(Arc::new(rows));
            }
        }
        self.len += 1;
    }

    pub fn pop_front(&mut self) -> Option<R> {
        let row = self.front()?.clone();
        self.gone += 1;
        self.len -= 1;
        self.drop_empty();
        Some(row)
    }

    pub fn pop_back(&mut self) -> Option<R> {
        if self.len == 0 {
            return None;
        }
        let last = self.chunks.back_mut()?;
        let row = Arc::make_mut(last).pop();
        self.len -= 1;
        if last.is_empty() {
            self.chunks.pop_back();
        }
        self.drop_empty();
        row
    }

    /// Frees the first chunk once all of its rows have been popped.
    fn drop_empty(&mut self) {
        let first = self.chunks.front().map_or(0, |chunk| chunk.len());
        if self.gone == first {
            self.chunks.pop_front();
            self.gone = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Compares a queue and its clones with a `VecDeque`.
    #[test]
    fn queue_and_clones_match_vecdeque() {
        let mut queue = Queue::default();
        let mut expected = VecDeque::new();
        let mut copies = Vec::new();
        for step in 0..40_000_u64 {
            // The queue grows, shrinks to empty and grows again.
            let grows = step / 9_000 % 2 == 0;
            match step * step % 7 {
                0 => assert_eq!(queue.pop_back(), expected.pop_back()),
                1 if grows && step % 2 == 0 => assert_eq!(queue.pop_front(), expected.pop_front()),
                _ if grows => {
                    queue.push_back(step);
                    expected.push_back(step);
                }
                _ => assert_eq!(queue.pop_front(), expected.pop_front()),
            }
            assert_eq!(queue.len(), expected.len());
            assert_eq!(queue.front(), expected.front());
            if step % 5_000 == 0 {
                copies.push((queue.clone(), expected.clone()));
            }
        }
        copies.push((queue, expected));
        assert!(copies.iter().any(|(queue, _)| queue.len() > 2 * CHUNK_ROWS));
        for (queue, expected) in copies {
            assert!(queue.iter().eq(expected.iter()));
            assert!((0..queue.len()).all(|place| *queue.get(place) == expected[place]));
        }
    }
}
