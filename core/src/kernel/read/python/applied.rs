//! The Python class `Applied`.

use pyo3::prelude::*;

use crate::kernel::rules::apply::Applied;

/// The results of applying one block, as packed byte arrays.
#[pyclass(name = "Applied", module = "tallystick_core", frozen, get_all)]
pub struct PyApplied {
    first_sequence: u64,
    timestamp_ns: u64,
    record_count: u32,
    first_leaf: u64,
    envelope_count: usize,
    vouchers_verified: usize,
    plain: bool,
    has_new_nodes: bool,
    sparse_results: Vec<u8>,
    effect_counts: Vec<u8>,
    envelopes: Vec<u8>,
    outcomes: Vec<u8>,
    ids: Vec<u8>,
    leaf_hashes: Vec<u8>,
    subtrees: Vec<u8>,
    results: Vec<u8>,
    effects: Vec<u8>,
    names: Vec<u8>,
}

impl PyApplied {
    pub fn new(applied: Applied, vouchers_verified: usize) -> Self {
        Self {
            first_sequence: applied.first_sequence,
            timestamp_ns: applied.timestamp_ns,
            record_count: applied.record_count,
            first_leaf: applied.first_leaf,
            envelope_count: applied.envelopes.len(),
            vouchers_verified,
            plain: applied.plain,
            has_new_nodes: applied.has_new_nodes,
            sparse_results: applied.sparse_results(),
            effect_counts: applied.effect_counts(),
            envelopes: applied.envelope_entries(),
            outcomes: applied.outcomes(),
            ids: applied.ids(),
            leaf_hashes: applied.leaf_hashes(),
            subtrees: applied.subtrees(),
            results: applied.results,
            effects: applied.effects,
            names: applied.names,
        }
    }
}
