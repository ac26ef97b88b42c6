//! Merkle inclusion proofs (RFC 9162 sections 2.1.3.1 and 2.1.3.2).

use super::hash::{fold_level, node_hash};
use crate::format::Hash32;

/// Returns the inclusion proof for each index, or `None` if one is out of range.
///
/// `level` holds the leaf hashes. Each proof starts with the nearest sibling.
pub fn inclusion_paths(mut level: Vec<Hash32>, indices: &[usize]) -> Option<Vec<Vec<Hash32>>> {
    if indices.iter().any(|&index| index >= level.len()) {
        return None;
    }
    let mut paths = vec![Vec::new(); indices.len()];
    let mut height = 0;
    while level.len() > 1 {
        for (path, index) in paths.iter_mut().zip(indices) {
            // An odd last node moves up without a sibling.
            path.extend(level.get(index >> height ^ 1));
        }
        fold_level(&mut level);
        height += 1;
    }
    Some(paths)
}

pub fn verify_inclusion(
    leaf_hash: &Hash32,
    index: u64,
    size: u64,
    path: &[Hash32],
    root: &Hash32,
) -> bool {
    if index >= size {
        return false;
    }
    let (mut node, mut last) = (index, size - 1);
    let mut hash = *leaf_hash;
    for sibling in path {
        if last == 0 {
            return false;
        }
        if node % 2 == 1 || node == last {
            hash = node_hash(sibling, &hash);
            while node % 2 == 0 && node != 0 {
                node >>= 1;
                last >>= 1;
            }
        } else {
            hash = node_hash(&hash, sibling);
        }
        node >>= 1;
        last >>= 1;
    }
    last == 0 && hash == *root
}
