//! The in-memory row for claims.

use super::checked_math::broken;
use super::table::Slot;
use crate::format::{ClaimStatus, Id16};

/// Money owed because a hold was charged more than the available funds.
#[derive(Debug, Clone, Copy)]
pub struct Claim {
    /// The ID of the hold that created the claim.
    pub id: Id16,
    pub payer: Slot,
    pub payee: Slot,
    /// Total amount claimed, including what has been paid or waived.
    pub amount: u128,
    pub paid: u128,
    pub waived: u128,
    pub opened_at_ns: u64,
    /// 0 while the claim is open.
    pub ended_at_ns: u64,
    pub status: ClaimStatus,
}

impl Claim {
    pub fn is_open(&self) -> bool {
        self.status == ClaimStatus::Open
    }

    /// Returns the outstanding amount, or `None` if it would be negative.
    pub fn checked_rest(&self) -> Option<u128> {
        self.amount.checked_sub(self.paid)?.checked_sub(self.waived)
    }

    pub fn rest(&self) -> u128 {
        self.checked_rest()
            .unwrap_or_else(|| broken("claim's paid and waived amounts exceed its total"))
    }

    /// Returns (account, counterparty, is payer) for the payer and for the payee.
    pub fn sides(&self) -> [(Slot, Slot, bool); 2] {
        [
            (self.payer, self.payee, true),
            (self.payee, self.payer, false),
        ]
    }
}
