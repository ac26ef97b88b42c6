//! The in-memory row for operator proposals.

use super::table::Slot;
use crate::format::Hash32;

/// An operator proposal that is waiting for a quorum of signatures.
///
/// Keyed by the sequence number of its first signature.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Order {
    pub timestamp_ns: u64,
    pub digest: Hash32,
    /// The operators that have signed so far, in signing order.
    pub signers: Vec<Slot>,
}
