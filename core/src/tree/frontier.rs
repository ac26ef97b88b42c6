//! The right edge of an append-only Merkle tree.
//!
//! A tree of `n` leaves consists of one complete subtree for each set bit of `n`, largest first.
//! Their roots form the *frontier*. Appending merges equal-sized neighbours, like the carry in a
//! binary counter.

use super::hash::{empty_root, fold_level, node_hash};
use crate::format::Hash32;

/// Subtrees of 256, 65,536, … leaves are reported, to be stored for building proofs.
const LEVEL_BITS: u32 = 8;

/// A complete subtree of `256^level` leaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Subtree {
    /// At least 1.
    pub level: u8,
    /// Position among the subtrees of this level, from 0.
    pub index: u64,
    pub root: Hash32,
}

/// The subtree roots needed to append to a Merkle tree and compute its root.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Frontier {
    size: u64,
    /// One root for each set bit of `size`, largest subtree first.
    roots: Vec<Hash32>,
}

impl Frontier {
    pub fn new() -> Self {
        Self::default()
    }

    /// Restores a frontier. Returns `None` unless there is one root per set bit of `size`.
    pub fn from_parts(size: u64, roots: Vec<Hash32>) -> Option<Self> {
        (roots.len() == size.count_ones() as usize).then_some(Self { size, roots })
    }

    /// Returns the number of leaves.
    pub fn size(&self) -> u64 {
        self.size
    }

    /// Returns the subtree roots, largest first.
    pub fn roots(&self) -> &[Hash32] {
        &self.roots
    }

    /// Appends leaf hashes and adds each subtree that they complete to `completed`.
    pub fn extend(&mut self, leaf_hashes: Vec<Hash32>, completed: &mut Vec<Subtree>) {
        let count = leaf_hashes.len() as u64;
        // `nodes` holds the new complete subtrees at this height; `single` those left unpaired.
        let (mut nodes, mut single) = (leaf_hashes, Vec::new());
        for height in 0..u64::BITS {
            if nodes.is_empty() {
                break;
            }
            let before = self.size >> height;
            if height > 0 && height % LEVEL_BITS == 0 {
                let level = (height / LEVEL_BITS) as u8; // at most 7
                let subtrees = (before..).zip(&nodes);
                completed.extend(subtrees.map(|(index, &root)| Subtree { level, index, root }));
            }
            if before % 2 == 1 {
                nodes.splice(..0, self.roots.pop());
            }
            if nodes.len() % 2 == 1 {
                single.extend(nodes.pop());
            }
            fold_level(&mut nodes);
        }
        self.roots.extend(single.into_iter().rev());
        self.size += count;
    }

    pub fn root(&self) -> Hash32 {
        let mut from_right = self.roots.iter().rev();
        let Some(&last) = from_right.next() else {
            return empty_root();
        };
        from_right.fold(last, |right, left| node_hash(left, &right))
    }
}
