//! In-memory rows for deduplication: recent envelope IDs and idempotency keys.

use std::hash::BuildHasher;

use hashbrown::DefaultHashBuilder;

use super::dedup_window::Remembered;
use super::table::{as_integer, Slot, TableKey};
use crate::format::{Group, Hash32, Id16};

/// A recently used envelope ID, kept to detect duplicates.
#[derive(Debug, Clone, Copy)]
pub struct LiveId {
    pub first_sequence: u64,
    pub principal: Slot,
    pub record_count: u32,
    pub block_timestamp_ns: u64,
    pub envelope_id: Id16,
    pub header_digest: Hash32,
}

/// A recently used idempotency key (a reference with the UNIQUE flag).
#[derive(Debug, Clone, Copy)]
pub struct Reference {
    pub sequence: u64,
    pub timestamp_ns: u64,
    pub reference: Id16,
    pub principal: Slot,
    pub group: Group,
}

/// Key of a [`LiveId`]: principal and envelope ID.
impl TableKey for (Slot, Id16) {
    #[inline]
    fn hash_with(&self, hasher: &DefaultHashBuilder) -> u64 {
        hasher.hash_one((self.0, as_integer(&self.1)))
    }
}

/// Key of a [`Reference`]: principal, record group and reference.
impl TableKey for (Slot, Group, Id16) {
    #[inline]
    fn hash_with(&self, hasher: &DefaultHashBuilder) -> u64 {
        hasher.hash_one((self.0, self.1, as_integer(&self.2)))
    }
}

impl Remembered for LiveId {
    type Key = (Slot, Id16);

    #[inline]
    fn key(&self) -> (Slot, Id16) {
        (self.principal, self.envelope_id)
    }
}

impl Remembered for Reference {
    type Key = (Slot, Group, Id16);

    #[inline]
    fn key(&self) -> (Slot, Group, Id16) {
        (self.principal, self.group, self.reference)
    }
}
