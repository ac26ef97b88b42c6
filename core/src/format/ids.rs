//! Deterministic derivation of object IDs (format.md section 4).

use sha2::{Digest, Sha256};

use super::bytes::{array_at, Hash32, Id16};
use super::limits::OBJECT_PREFIX;

pub fn sha256(bytes: &[u8]) -> Hash32 {
    Sha256::digest(bytes).into()
}

/// Derives the ID of the object created by record `index` of an envelope.
pub fn object_id(ledger_id: &Hash32, principal: &Id16, envelope_id: &Id16, index: u32) -> Id16 {
    let hash = Sha256::new()
        .chain_update(OBJECT_PREFIX)
        .chain_update(ledger_id)
        .chain_update(principal)
        .chain_update(envelope_id)
        .chain_update(index.to_le_bytes())
        .finalize();
    array_at(&hash, 0)
}

pub fn node_principal_index(raft_id: u16) -> u32 {
    65_536 + u32::from(raft_id)
}
