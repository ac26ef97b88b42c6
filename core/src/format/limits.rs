//! Sizes and bounds of the format (`format.md`), all in one place.
//!
//! Numbers come from `limits.py` of the specification, which has their reasons.

pub use super::bounds::*;

/// The signed part of an envelope.
pub const HEADER_BYTES: usize = ENVELOPE_HEADER_BYTES;
/// Header and signature: where the records of an envelope start.
pub const RECORDS_OFFSET: usize = HEADER_BYTES + SIGNATURE_BYTES;
/// Smallest envelope: one record.
pub const MIN_ENVELOPE_BYTES: usize = RECORDS_OFFSET + RECORD_BYTES;
/// Most envelopes that fit in a block or message.
pub const MAX_BLOCK_ENVELOPES: usize = MAX_ENVELOPE_BYTES / MIN_ENVELOPE_BYTES;
/// A block with its header, at most.
pub const MAX_BLOCK_BYTES: usize = BLOCK_HEADER_BYTES + MAX_ENVELOPE_BYTES;
/// CONT records behind one head.
pub const MAX_CONTS: usize = MAX_CONT_COUNT;
/// Records that are looked up for one block.
pub const MAX_CITED: usize = MAX_CITED_RECORDS;
/// What stands before the signed bytes of a quote, and before those that make its id.
pub const QUOTE_PREFIX: &[u8] = b"tallystick/quote/v1\0";
/// How long a recovery can be vetoed: 72 hours to 30 days.
pub const RECOVERY_RANGE_NS: std::ops::RangeInclusive<u64> = MIN_RECOVERY_NS..=MAX_RECOVERY_NS;
/// What stands before the signed bytes of an exchange quote, and before those that make its id.
pub const EXCHANGE_PREFIX: &[u8] = b"tallystick/exchange/v1\0";
/// As many corrections weigh as much as a record that nets a unit, where the leader makes blocks:
/// 16 of these fill one.
pub const NETTING_WORK: usize = 16;
/// How far an envelope id's time of making may lie ahead of log time.
pub const ID_FUTURE_TOLERANCE_NS: u64 = MAX_ID_AHEAD_NS;

/// Fixed part of the genesis.
pub const GENESIS_FIXED_BYTES: usize = GENESIS_HEADER_BYTES;

/// Bounds of the genesis' `max_lifetime_ns`: one second to one hour.
pub const MAX_LIFETIME_RANGE_NS: std::ops::RangeInclusive<u64> = MIN_LIFETIME_NS..=MAX_LIFETIME_NS;
/// Bounds of the genesis' `reference_window_ns`: one second to 400 days.
pub const REFERENCE_WINDOW_RANGE_NS: std::ops::RangeInclusive<u64> =
    MIN_REFERENCE_WINDOW_NS..=MAX_REFERENCE_WINDOW_NS;
/// The genesis' `hold_max_lifetime_ns` is at least a second.
pub const MIN_HOLD_MAX_LIFETIME_NS: u64 = MIN_HOLD_LIFETIME_NS;

/// Version of genesis, envelope, block and leaf.
pub const FORMAT_VERSION: u16 = 1;
/// The rules that every ledger can begin with.
pub const RULES_VERSION: u16 = 1;
/// Ed25519 by section 2.
pub const ALGORITHM_ED25519: u16 = 1;
/// Envelope flag: all records or none.
pub const FLAG_ATOMIC: u16 = 1;

/// Magic of a genesis.
pub const GENESIS_MAGIC: &[u8; 4] = b"TSG1";
/// Magic of an envelope.
pub const ENVELOPE_MAGIC: &[u8; 4] = b"TSE1";
/// Magic of a block.
pub const BLOCK_MAGIC: &[u8; 4] = b"TSB1";
/// What stands before the header in the signed bytes of an envelope.
pub const ENVELOPE_PREFIX: &[u8] = b"tallystick/envelope/v1\0";
/// What stands before derived ids.
pub const OBJECT_PREFIX: &[u8] = b"tallystick/object/v1\0";
/// What stands before the ledger id and a zone's name in its id.
pub const ZONE_PREFIX: &[u8] = b"tallystick/zone/v1\0";
/// What stands before the CONT records in the hash of a head.
pub const CONT_PREFIX: &[u8] = b"tallystick/cont/v1\0";
/// What stands before the net positions in the hash of a SETTLE.
pub const POSITIONS_PREFIX: &[u8] = b"tallystick/positions/v1\0";
/// What stands before the rows in the state digest.
pub const STATE_PREFIX: &[u8] = b"tallystick/state/v1\0";
