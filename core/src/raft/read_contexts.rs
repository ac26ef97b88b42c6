//! Makes ReadIndex contexts unique across nodes, restarts and requests.
//!
//! raft-rs identifies pending reads by context and drops a second read with the same one. If a
//! context were repeated, even by another node or after a restart, a new read could get an older
//! read's stale index. Each context is therefore wrapped as `u64 node ID | u64 process nonce | u64
//! counter | caller's context`.

use bytes::Bytes;

const PREFIX_BYTES: usize = 24;

/// Adds and strips the unique prefix of this node's ReadIndex contexts.
#[derive(Debug)]
pub struct ReadContexts {
    id: u64,
    nonce: u64,
    count: u64,
}

/// Returns the ID of the node that created a prefixed ReadIndex context.
pub fn owner(wrapped: &[u8]) -> Option<u64> {
    let word = wrapped.get(..PREFIX_BYTES)?.get(..8)?;
    Some(u64::from_le_bytes(word.try_into().ok()?))
}

impl ReadContexts {
    /// Creates the wrapper for node `id`. `nonce` must be unique to this process.
    pub fn new(id: u64, nonce: u64) -> Self {
        Self {
            id,
            nonce,
            count: 0,
        }
    }

    /// Prefixes the caller's context with the node ID, nonce and a counter.
    pub fn wrap(&mut self, context: &[u8]) -> Vec<u8> {
        let mut wrapped = Vec::with_capacity(PREFIX_BYTES + context.len());
        for word in [self.id, self.nonce, self.count] {
            wrapped.extend_from_slice(&word.to_le_bytes());
        }
        wrapped.extend_from_slice(context);
        self.count += 1;
        wrapped
    }

    /// Strips the prefix from a ReadIndex context. Returns `None` if another node or process
    /// created it.
    pub fn unwrap(&self, wrapped: Vec<u8>) -> Option<Bytes> {
        let run = [self.id.to_le_bytes(), self.nonce.to_le_bytes()].concat();
        let mine = wrapped.len() >= PREFIX_BYTES && wrapped.starts_with(&run);
        mine.then(|| Bytes::from(wrapped).slice(PREFIX_BYTES..))
    }
}
