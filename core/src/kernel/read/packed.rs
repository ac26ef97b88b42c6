//! Packs a block's results into byte arrays, so that Python need not loop over records.
//!
//! The layouts are documented in `_kernel.pyi`.

use crate::format::limits::RESULT_BYTES;
use crate::kernel::rules::apply::{Applied, EnvelopeOutcome};

pub const ENVELOPE_ENTRY_BYTES: usize = 48;
pub const OUTCOME_BYTES: usize = 32;
pub const ID_ENTRY_BYTES: usize = 40;
pub const SUBTREE_ENTRY_BYTES: usize = 41;

impl Applied {
    /// Returns each nonzero result, prefixed with its record's `u32` index.
    pub fn sparse_results(&self) -> Vec<u8> {
        let mut out = Vec::new();
        if self.plain {
            return out;
        }
        let results = self.results.chunks_exact(RESULT_BYTES);
        for (index, result) in (0_u32..).zip(results) {
            if result != [0; RESULT_BYTES] {
                out.extend_from_slice(&index.to_le_bytes());
                out.extend_from_slice(result);
            }
        }
        out
    }

    /// Returns the number of effects of each envelope, as packed `u32`.
    pub fn effect_counts(&self) -> Vec<u8> {
        let counts = self.envelopes.iter().map(|envelope| envelope.effect_count);
        counts.flat_map(u32::to_le_bytes).collect()
    }

    /// Returns the Merkle leaf hash of each envelope, concatenated.
    pub fn leaf_hashes(&self) -> Vec<u8> {
        let hashes = self.envelopes.iter().map(|envelope| envelope.leaf_hash);
        hashes.flatten().collect()
    }

    /// Returns the level, index and root of each Merkle subtree the block completed.
    pub fn subtrees(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(SUBTREE_ENTRY_BYTES * self.subtrees.len());
        for subtree in &self.subtrees {
            out.push(subtree.level);
            out.extend_from_slice(&subtree.index.to_be_bytes());
            out.extend_from_slice(&subtree.root);
        }
        out
    }

    /// Returns a fixed-size summary of each envelope.
    pub fn envelope_entries(&self) -> Vec<u8> {
        self.envelopes.iter().flat_map(envelope_entry).collect()
    }

    /// Returns each envelope's outcome, encoded as in `SubmitResponse.outcomes`.
    pub fn outcomes(&self) -> Vec<u8> {
        self.envelopes.iter().flat_map(outcome).collect()
    }

    /// Returns a sorted index entry for each envelope ID that the block used.
    pub fn ids(&self) -> Vec<u8> {
        let consumed = self.envelopes.iter().filter(|envelope| envelope.consumed);
        let mut entries: Vec<_> = consumed.map(id_entry).collect();
        entries.sort_unstable();
        entries.into_iter().flatten().collect()
    }
}

fn envelope_entry(envelope: &EnvelopeOutcome) -> [u8; ENVELOPE_ENTRY_BYTES] {
    let mut entry = [0; ENVELOPE_ENTRY_BYTES];
    entry[0..8].copy_from_slice(&envelope.first_sequence.to_le_bytes());
    entry[8..12].copy_from_slice(&envelope.record_count.to_le_bytes());
    entry[12..14].copy_from_slice(&envelope.code.value().to_le_bytes());
    entry[16..24].copy_from_slice(&envelope.original_sequence.to_le_bytes());
    entry[24..32].copy_from_slice(&u64::from(envelope.offset).to_le_bytes());
    entry[32..48].copy_from_slice(&envelope.principal);
    entry
}

fn outcome(envelope: &EnvelopeOutcome) -> [u8; OUTCOME_BYTES] {
    let mut outcome = [0; OUTCOME_BYTES];
    outcome[0..2].copy_from_slice(&envelope.code.value().to_le_bytes());
    outcome[4..8].copy_from_slice(&envelope.record_count.to_le_bytes());
    outcome[8..16].copy_from_slice(&envelope.first_sequence.to_le_bytes());
    outcome[16..24].copy_from_slice(&envelope.timestamp_ns.to_le_bytes());
    outcome
}

fn id_entry(envelope: &EnvelopeOutcome) -> [u8; ID_ENTRY_BYTES] {
    let mut entry = [0; ID_ENTRY_BYTES];
    let id = u128::from_le_bytes(envelope.envelope_id);
    entry[0..16].copy_from_slice(&id.to_be_bytes());
    entry[16..32].copy_from_slice(&envelope.principal);
    entry[32..40].copy_from_slice(&envelope.first_sequence.to_be_bytes());
    entry
}
