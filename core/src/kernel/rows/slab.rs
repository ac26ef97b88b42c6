//! Copy-on-write row storage with stable slots.
//!
//! Clones share chunks of rows, so cloning millions of rows takes milliseconds. After a clone, the
//! first write to a chunk copies it.

use std::iter::repeat_n;
use std::ops::Range;
use std::sync::Arc;

/// The index of a row, stable until the row is removed.
pub type Slot = u32;

/// Rows per chunk, a power of two. Larger chunks make cloning faster but the first writes after a
/// clone slower.
const CHUNK_ROWS: usize = 64;

#[derive(Clone)]
pub struct Slab<R> {
    /// Unused slots in the last chunk hold a copy of an arbitrary row.
    chunks: Vec<Arc<[R]>>,
    /// Number of slots allocated so far, including freed ones.
    slot_count: usize,
    free: Vec<Slot>,
}

impl<R> Default for Slab<R> {
    fn default() -> Self {
        Self {
            chunks: Vec::new(),
            slot_count: 0,
            free: Vec::new(),
        }
    }
}

impl<R: Clone> Slab<R> {
    pub fn len(&self) -> usize {
        self.slot_count - self.free.len()
    }

    /// Returns the number of slots, including free ones.
    pub fn slot_count(&self) -> usize {
        self.slot_count
    }

    /// Returns the row in `slot`, which must be in use.
    #[inline]
    pub fn get(&self, slot: Slot) -> &R {
        let slot = slot as usize;
        &self.chunks[slot / CHUNK_ROWS][slot % CHUNK_ROWS]
    }

    #[inline]
    pub fn get_mut(&mut self, slot: Slot) -> &mut R {
        let slot = slot as usize;
        &mut Arc::make_mut(&mut self.chunks[slot / CHUNK_ROWS])[slot % CHUNK_ROWS]
    }

    pub fn insert(&mut self, row: R) -> Slot {
        let slot = self.free.pop().unwrap_or_else(|| self.add_slot());
        if self.slot_count > CHUNK_ROWS * self.chunks.len() {
            self.chunks.push(repeat_n(row, CHUNK_ROWS).collect());
        } else {
            *self.get_mut(slot) = row;
        }
        slot
    }

    fn add_slot(&mut self) -> Slot {
        let slot = Slot::try_from(self.slot_count).expect("a table must have fewer than 2^32 rows");
        self.slot_count += 1;
        slot
    }

    /// Frees a used slot for reuse.
    pub fn remove(&mut self, slot: Slot) {
        self.free.push(slot);
    }

    /// Iterates over the used slots within `range`.
    pub fn slots_in(&self, range: Range<usize>) -> impl Iterator<Item = Slot> {
        let range = range.start..range.end.min(self.slot_count);
        let mut is_used = vec![true; range.len()];
        let free = self.free.iter().map(|&slot| slot as usize);
        for slot in free.filter(|slot| range.contains(slot)) {
            is_used[slot - range.start] = false;
        }
        range
            .zip(is_used)
            .filter_map(|(slot, is_used)| is_used.then_some(slot as Slot))
    }
}
