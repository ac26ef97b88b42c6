//! Sizes, limits, magic numbers and domain separators of the wire format.
//!
//! The values come from `limits.py` in the specification, which explains them. See also
//! `format.md`.

pub use super::bounds::*;

pub const HEADER_BYTES: usize = ENVELOPE_HEADER_BYTES;
pub const RECORDS_OFFSET: usize = HEADER_BYTES + SIGNATURE_BYTES;
/// Size of an envelope with one record.
pub const MIN_ENVELOPE_BYTES: usize = RECORDS_OFFSET + RECORD_BYTES;
pub const MAX_BLOCK_ENVELOPES: usize = MAX_ENVELOPE_BYTES / MIN_ENVELOPE_BYTES;
/// Maximum size of a block, including its header.
pub const MAX_BLOCK_BYTES: usize = BLOCK_HEADER_BYTES + MAX_ENVELOPE_BYTES;
/// Maximum number of CONT records after one head record.
pub const MAX_CONTS: usize = MAX_CONT_COUNT;
/// Maximum number of earlier records that one block may cite.
pub const MAX_CITED: usize = MAX_CITED_RECORDS;
/// Domain separator for a price quote's signature and ID.
pub const QUOTE_PREFIX: &[u8] = b"tallystick/quote/v1\0";
/// Allowed range of the veto period for key recovery: 72 hours to 30 days.
pub const RECOVERY_RANGE_NS: std::ops::RangeInclusive<u64> = MIN_RECOVERY_NS..=MAX_RECOVERY_NS;
/// Domain separator for an exchange quote's signature and ID.
pub const EXCHANGE_PREFIX: &[u8] = b"tallystick/exchange/v1\0";
/// Execution cost of a netting record, in units of one correction record.
///
/// The leader puts at most 16 netting records in a block.
pub const NETTING_WORK: usize = 16;
/// How far an envelope ID's timestamp may be ahead of log time.
pub const ID_FUTURE_TOLERANCE_NS: u64 = MAX_ID_AHEAD_NS;

/// Size of the fixed-length part of a genesis file.
pub const GENESIS_FIXED_BYTES: usize = GENESIS_HEADER_BYTES;

/// Allowed range of the genesis setting `max_lifetime_ns`: 1 second to 1 hour.
pub const MAX_LIFETIME_RANGE_NS: std::ops::RangeInclusive<u64> = MIN_LIFETIME_NS..=MAX_LIFETIME_NS;
/// Allowed range of the genesis setting `reference_window_ns`: 1 second to 400 days.
pub const REFERENCE_WINDOW_RANGE_NS: std::ops::RangeInclusive<u64> =
    MIN_REFERENCE_WINDOW_NS..=MAX_REFERENCE_WINDOW_NS;
/// Lowest allowed value of the genesis setting `hold_max_lifetime_ns`.
pub const MIN_HOLD_MAX_LIFETIME_NS: u64 = MIN_HOLD_LIFETIME_NS;

pub const FORMAT_VERSION: u16 = 1;
/// The first version of the ledger's rules.
pub const RULES_VERSION: u16 = 1;
pub const ALGORITHM_ED25519: u16 = 1;
/// Envelope flag: the records must all succeed or all fail.
pub const FLAG_ATOMIC: u16 = 1;

pub const GENESIS_MAGIC: &[u8; 4] = b"TSG1";
pub const ENVELOPE_MAGIC: &[u8; 4] = b"TSE1";
pub const BLOCK_MAGIC: &[u8; 4] = b"TSB1";
pub const ENVELOPE_PREFIX: &[u8] = b"tallystick/envelope/v1\0";
pub const OBJECT_PREFIX: &[u8] = b"tallystick/object/v1\0";
pub const ZONE_PREFIX: &[u8] = b"tallystick/zone/v1\0";
pub const CONT_PREFIX: &[u8] = b"tallystick/cont/v1\0";
pub const POSITIONS_PREFIX: &[u8] = b"tallystick/positions/v1\0";
pub const STATE_PREFIX: &[u8] = b"tallystick/state/v1\0";
