//! The in-memory row for mandates.

use super::table::{keyed, Row, Slot};
use crate::format::Id16;

/// A payer's permission for a payee to charge its account, up to a cap.
#[derive(Debug, Clone, Copy)]
pub struct Mandate {
    pub id: Id16,
    pub payer: Slot,
    /// The principal that may charge.
    pub payee: Slot,
    /// The only rate card that charges may use, or the zero ID for any.
    pub card: Id16,
    /// Maximum total of all charges.
    pub cap: u128,
    /// Maximum amount of a single charge.
    pub cap_each: u128,
    pub used: u128,
    pub expires_at_ns: u64,
    pub created_at_ns: u64,
    /// When the mandate was ended early, or 0 if it was not.
    pub ended_at_ns: u64,
}

keyed!(Mandate, id: Id16);

impl Mandate {
    /// Returns when the mandate was ended, or otherwise when it expires.
    pub fn over_at_ns(&self) -> u64 {
        match self.ended_at_ns {
            0 => self.expires_at_ns,
            ended => ended,
        }
    }

    #[inline]
    pub fn is_over(&self, t: u64) -> bool {
        self.over_at_ns() <= t
    }
}
