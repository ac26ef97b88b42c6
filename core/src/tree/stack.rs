//! An incremental Merkle tree whose last leaf can be removed again.
//!
//! It stores the roots of all complete subtrees, so a change and a root computation each take at
//! most one hash per level. The root is cached.

use std::sync::OnceLock;

use super::hash::{empty_root, node_hash};
use crate::format::Hash32;

/// A Merkle tree that supports pushing and popping leaves in O(log n).
#[derive(Debug, Clone, Default)]
pub struct LeafStack {
    /// The roots of all complete subtrees, by height.
    levels: Vec<Vec<Hash32>>,
    /// The cached root, cleared by every change.
    root: OnceLock<Hash32>,
}

impl LeafStack {
    pub fn push(&mut self, leaf: Hash32) {
        self.root.take();
        let mut node = leaf;
        for level in 0.. {
            if level == self.levels.len() {
                self.levels.push(Vec::new());
            }
            let nodes = &mut self.levels[level];
            let left = nodes.last().copied().filter(|_| nodes.len() % 2 == 1);
            nodes.push(node);
            let Some(left) = left else {
                return;
            };
            node = node_hash(&left, &node);
        }
    }

    pub fn pop(&mut self) {
        self.root.take();
        for nodes in &mut self.levels {
            let has_parent = nodes.len() % 2 == 0;
            nodes.pop();
            if !has_parent {
                return;
            }
        }
    }

    pub fn root(&self) -> Hash32 {
        *self.root.get_or_init(|| self.fold())
    }

    fn fold(&self) -> Hash32 {
        let alone = self.levels.iter().filter(|nodes| nodes.len() % 2 == 1);
        let alone = alone.filter_map(|nodes| nodes.last().copied());
        let root = alone.reduce(|right, left| node_hash(&left, &right));
        root.unwrap_or_else(empty_root)
    }
}
