//! In-memory rows for spending limits and time zones.

use super::table::Slot;
use crate::format::limits::ZONE_PREFIX;
use crate::format::{
    id16_at, sha256, u32_at, u64_at, Hash32, Id16, Key32, LimitTarget, LimitWindow,
};

/// Size of one encoded time zone transition: `u64` time and `u32` offset.
pub const TRANSITION_BYTES: usize = 12;
/// Seconds added to a UTC offset so that it can be stored unsigned.
pub const OFFSET_BIAS_S: u32 = 86_400;

/// Identifies a spending limit. Keys sort in the same order as their encodings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct LimitKey {
    pub target: LimitTarget,
    pub window: LimitWindow,
    /// The first key of a rotation chain, one ID, or the payer and payee account IDs.
    pub subject: Key32,
    pub unit: Id16,
}

/// A spending limit and its usage in the current window.
#[derive(Debug, Clone, Copy)]
pub struct Limit {
    /// The principal whose spending is limited.
    pub owner: Slot,
    /// The time zone of daily and monthly windows. The zero ID means UTC.
    pub zone: Id16,
    pub amount: u128,
    /// The amount used in the current window.
    pub used: u128,
    /// Timestamp of the record that started the current window.
    pub since_ns: u64,
    /// End of the current window, or 0 if it never resets.
    pub ends_at_ns: u64,
    /// The part of `used` that holds and channels have reserved and may release.
    pub marked: u128,
}

/// The amount that one hold or channel counts against one limit.
#[derive(Debug, Clone, Copy)]
pub struct Mark {
    /// Start of the limit window that the amount was counted in.
    pub since_ns: u64,
    pub amount: u128,
}

/// A time zone, stored as a table of UTC offset transitions.
#[derive(Debug, Clone)]
pub struct Zone {
    pub name: [u8; 32],
    pub version: u32,
    pub from_ns: u64,
    pub horizon_ns: u64,
    /// UTC offset at `from_ns`, in seconds plus [`OFFSET_BIAS_S`].
    pub first_offset: u32,
    /// (time, biased offset) of each offset change, in ascending order.
    pub transitions: Vec<(u64, u32)>,
}

impl LimitKey {
    /// The smallest key, for use as a range bound.
    pub const LEAST: Self = Self {
        target: LimitTarget::Key,
        window: LimitWindow::Day,
        subject: [0; 32],
        unit: [0; 16],
    };
}

impl Limit {
    #[inline]
    pub fn is_over_at(&self, t: u64) -> bool {
        self.ends_at_ns != 0 && self.ends_at_ns <= t
    }
}

impl Zone {
    /// Returns whether the zone's name, times and offsets are valid.
    pub fn is_right(&self) -> bool {
        let length = self.name.iter().position(|&byte| byte == 0).unwrap_or(32);
        let (text, padding) = self.name.split_at(length);
        let is_name = !text.is_empty()
            && text
                .iter()
                .all(|&byte| byte.is_ascii_alphanumeric() || b"/_+-".contains(&byte))
            && padding.iter().all(|&byte| byte == 0);
        let mut instants = vec![self.from_ns];
        instants.extend(self.transitions.iter().map(|&(at, _)| at));
        instants.push(self.horizon_ns);
        let mut offsets = self.transitions.iter().map(|&(_, offset)| offset);
        is_name
            && instants.windows(2).all(|pair| pair[0] < pair[1])
            && self.first_offset <= 2 * OFFSET_BIAS_S
            && offsets.all(|offset| offset <= 2 * OFFSET_BIAS_S)
    }
}

/// Concatenates two IDs into a limit subject.
pub fn pair(first: Id16, second: Id16) -> Key32 {
    let mut subject = [0; 32];
    subject[..16].copy_from_slice(&first);
    subject[16..].copy_from_slice(&second);
    subject
}

pub fn transitions_of(bytes: &[u8]) -> Vec<(u64, u32)> {
    let pairs = bytes.chunks_exact(TRANSITION_BYTES);
    pairs
        .map(|pair| (u64_at(pair, 0), u32_at(pair, 8)))
        .collect()
}

pub fn zone_id(ledger_id: &Hash32, name: &[u8; 32]) -> Id16 {
    id16_at(
        &sha256(&[ZONE_PREFIX, &ledger_id[..], &name[..]].concat()),
        0,
    )
}
