//! Serializes the kernel as a snapshot and restores it.
//!
//! A restarting or joining node starts from a snapshot. Counters, indexes and caches are not
//! stored, but rebuilt from the rows.
//!
//! | size | field |
//! |---|---|
//! | 4 | magic `TSCK` |
//! | 2 | version = 1 |
//! | 2 | rules version = 1 |
//! | 32 | ledger ID |
//! | 8 | applied Raft index, supplied by the caller |
//! | 8 | size of the log's Merkle tree |
//! | 32 × set bits of that size | the tree's frontier, largest subtree first |
//! | 8 | total size of the rows |
//! | … | the rows (format.md section 10) |
//! | 32 | SHA-256 of all of the above |

use sha2::{Digest, Sha256};

use crate::format::limits::RULES_VERSION;
use crate::format::{u16_at, u64_at, Genesis, Hash32, RowError};
use crate::kernel::codec::decode::decode;
use crate::kernel::rules::kernel::Kernel;
use crate::kernel::rules::log_leaf::ResultRoots;
use crate::tree::Frontier;

const MAGIC: &[u8; 4] = b"TSCK";
const VERSION: u16 = 1;
const HASH_BYTES: usize = 32;
/// Size of the fixed part of the snapshot header, which precedes the Merkle subtree roots.
const FIXED_BYTES: usize = 56;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct CheckpointError(pub String);

impl From<RowError> for CheckpointError {
    fn from(RowError(why): RowError) -> Self {
        Self(why)
    }
}

/// The header fields of a serialized snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
#[cfg_attr(
    feature = "python",
    pyo3::pyclass(skip_from_py_object, module = "tallystick_core", frozen, get_all)
)]
pub struct CheckpointInfo {
    pub ledger_id: Hash32,
    pub applied_index: u64,
    pub tree_size: u64,
    pub next_sequence: u64,
    pub min_next_timestamp_ns: u64,
}

/// A snapshot with a verified checksum, split into header fields and rows.
struct Parts<'a> {
    ledger_id: Hash32,
    applied_index: u64,
    frontier: Frontier,
    rows: &'a [u8],
}

fn refuse<T>(why: &str) -> Result<T, CheckpointError> {
    Err(CheckpointError(why.to_owned()))
}

fn hash32(bytes: &[u8]) -> Hash32 {
    let mut hash = [0; HASH_BYTES];
    hash.copy_from_slice(bytes);
    hash
}

impl<'a> Parts<'a> {
    fn parse(bytes: &'a [u8]) -> Result<Self, CheckpointError> {
        if bytes.len() < FIXED_BYTES + HASH_BYTES {
            return refuse("snapshot is truncated");
        }
        let (body, hash) = bytes.split_at(bytes.len() - HASH_BYTES);
        if &body[..4] != MAGIC {
            return refuse("invalid snapshot magic");
        }
        if u16_at(body, 4) != VERSION || u16_at(body, 6) != RULES_VERSION {
            return refuse("unsupported snapshot version");
        }
        if Sha256::digest(body).as_slice() != hash {
            return refuse("snapshot is truncated or corrupt: SHA-256 mismatch");
        }
        let tree_size = u64_at(body, 48);
        let roots_end = FIXED_BYTES + HASH_BYTES * tree_size.count_ones() as usize;
        let Some(roots) = body.get(FIXED_BYTES..roots_end) else {
            return refuse("snapshot's Merkle frontier is truncated");
        };
        let roots = roots.chunks_exact(HASH_BYTES).map(hash32).collect();
        let Some(frontier) = Frontier::from_parts(tree_size, roots) else {
            return refuse("snapshot's Merkle frontier does not match its tree size");
        };
        let Some(length) = body.get(roots_end..roots_end + 8) else {
            return refuse("snapshot rows are truncated");
        };
        let rows = &body[roots_end + 8..];
        if u64_at(length, 0) != rows.len() as u64 {
            return refuse("snapshot rows do not match their declared length");
        }
        Ok(Self {
            ledger_id: hash32(&body[8..40]),
            applied_index: u64_at(body, 40),
            frontier,
            rows,
        })
    }
}

impl Kernel {
    /// Returns a copy of the kernel, to be used only for `checkpoint` and `state_digest`.
    pub fn snapshot(&self) -> Self {
        Self {
            genesis: self.genesis.clone(),
            state: self.state.snapshot(),
            frontier: self.frontier.clone(),
            roots: ResultRoots::default(),
        }
    }

    /// Serializes the kernel. `applied_index` is the last applied Raft log index.
    pub fn checkpoint(&self, applied_index: u64) -> Vec<u8> {
        let mut out = Vec::new();
        self.write_checkpoint(applied_index, &mut |bytes| out.extend_from_slice(bytes));
        out
    }

    /// Returns the size of the serialized snapshot.
    pub fn checkpoint_bytes(&self) -> usize {
        let roots_bytes = HASH_BYTES * self.frontier.roots().len();
        FIXED_BYTES + roots_bytes + size_of::<u64>() + self.state.rows_bytes() + HASH_BYTES
    }

    /// Streams the serialized snapshot to `sink`.
    pub fn write_checkpoint(&self, applied_index: u64, sink: &mut impl FnMut(&[u8])) {
        let mut hash = Sha256::new();
        let mut write = |bytes: &[u8]| {
            hash.update(bytes);
            sink(bytes);
        };
        write(MAGIC);
        write(&VERSION.to_le_bytes());
        write(&RULES_VERSION.to_le_bytes());
        write(&self.genesis.ledger_id);
        write(&applied_index.to_le_bytes());
        write(&self.frontier.size().to_le_bytes());
        for root in self.frontier.roots() {
            write(root);
        }
        write(&(self.state.rows_bytes() as u64).to_le_bytes());
        self.state.write_rows(&mut write);
        sink(&hash.finalize());
    }

    /// Restores a kernel from a serialized snapshot.
    ///
    /// # Errors
    /// [`CheckpointError`] if the snapshot is truncated, corrupt or from another ledger.
    pub fn restore(genesis: Genesis, checkpoint: &[u8]) -> Result<Self, CheckpointError> {
        let parts = Parts::parse(checkpoint)?;
        if parts.ledger_id != genesis.ledger_id {
            return refuse("snapshot belongs to a different ledger");
        }
        Ok(Self {
            state: decode(parts.rows, &genesis)?,
            genesis,
            frontier: parts.frontier,
            roots: ResultRoots::default(),
        })
    }
}

/// Parses a snapshot's header and verifies its checksum without loading the state.
///
/// # Errors
/// [`CheckpointError`] if the snapshot is truncated or corrupt.
pub fn checkpoint_info(checkpoint: &[u8]) -> Result<CheckpointInfo, CheckpointError> {
    let parts = Parts::parse(checkpoint)?;
    // The ledger row comes first: an 8-byte prefix, then its two fields.
    let Some(ledger) = parts.rows.get(8..24) else {
        return refuse("snapshot rows are truncated");
    };
    Ok(CheckpointInfo {
        ledger_id: parts.ledger_id,
        applied_index: parts.applied_index,
        tree_size: parts.frontier.size(),
        next_sequence: u64_at(ledger, 0),
        min_next_timestamp_ns: u64_at(ledger, 8),
    })
}
