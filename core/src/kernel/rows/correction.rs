//! In-memory rows for corrections and disputes of earlier payments.

use super::table::Slot;
use crate::format::{CorrectionReason, DisputeStatus};

/// The payment made by an earlier record that a correction or dispute cites.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Citation {
    pub sequence: u64,
    pub timestamp_ns: u64,
    pub payer: Slot,
    pub payee: Slot,
    pub amount: u128,
}

/// The running total of refunds and repricings of one payment.
#[derive(Debug, Clone, Copy)]
pub struct Correction {
    /// The original payment, whose amount caps the total of its corrections.
    pub cited: Citation,
    /// Total amount returned to the payer so far.
    pub corrected: u128,
}

#[derive(Debug, Clone, Copy)]
pub struct Dispute {
    pub cited: Citation,
    pub disputed: u128,
    /// The part of the disputed amount that the payee accepted.
    pub accepted: u128,
    pub deadline_ns: u64,
    pub opened_at_ns: u64,
    /// 0 until the payee responds.
    pub answered_at_ns: u64,
    pub reason: CorrectionReason,
    pub status: DisputeStatus,
    /// Whether an earlier dispute was rejected. If so, netting ignores this one.
    pub is_repeated: bool,
}

impl Dispute {
    /// Returns whether the dispute is unanswered and before its deadline at time `t`.
    #[inline]
    pub fn is_open_at(&self, t: u64) -> bool {
        self.status == DisputeStatus::Open && t < self.deadline_ns
    }
}
