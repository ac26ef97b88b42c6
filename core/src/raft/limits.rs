//! Size and range limits of the Raft layer.

/// Maximum size of a log entry's payload.
///
/// A block is at most 1 MiB plus its header. The rest is headroom for future block versions.
pub const MAX_PAYLOAD_BYTES: usize = 2 << 20;

/// Maximum size of a frame, equal to gRPC's default message limit.
///
/// An append within [`MAX_SIZE_PER_MSG`] always fits, even if all its entries are tiny.
pub const MAX_FRAME_BYTES: usize = 4 << 20;

/// Highest allowed value of the `max_size_per_msg` setting.
///
/// Even with the smallest entries (about 6 bytes as protobuf, 16 in a frame), such a message fits
/// in [`MAX_FRAME_BYTES`].
pub const MAX_SIZE_PER_MSG: u64 = (1 << 20) + (128 << 10);

/// Maximum size of a frame's context: a wrapped read context or the transfer marker.
pub const MAX_CONTEXT_BYTES: usize = 96;

/// Maximum size of the context passed to `read_index`, leaving room for the prefix.
pub const MAX_READ_CONTEXT_BYTES: usize = 64;

/// Maximum number of reads waiting for a quorum at the leader. One batch is typical.
pub const MAX_PENDING_READS: usize = 1024;

/// Maximum total payload size of one disk read for a lagging follower.
pub const FETCH_BYTES: u64 = 4 << 20;

/// Maximum size of the committed entries in one `Ready`, which bounds startup replay.
pub const MAX_COMMITTED_BYTES_PER_READY: u64 = 16 << 20;

/// Highest accepted log index or term, which leaves room to avoid overflow.
pub const MAX_INDEX: u64 = 1 << 62;

pub const MAX_INFLIGHT_MSGS: usize = 1024;

pub const MAX_ELECTION_TICK: usize = 1 << 20;

/// Maximum amount by which one message may advance the term.
///
/// With PreVote, terms rise only through real elections, so a legitimate gap never comes close.
/// Without this bound, one frame could exhaust the term space.
pub const MAX_TERM_JUMP: u64 = 1 << 32;
