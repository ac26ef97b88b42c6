//! In-memory rows for units and accounts.

use super::checked_math::{broken, sum, Total};
use super::table::{keyed, Row, Slot};
use crate::format::{account_flag, Id16};

/// A currency or other unit that amounts are counted in.
#[derive(Debug, Clone, Copy, Default)]
pub struct Unit {
    pub id: Id16,
    pub issuer: Slot,
    pub symbol: [u8; 16],
    pub exponent: u8,
    /// The unit's issuance account.
    pub account: Slot,
    /// The bound on issued minus burned money plus `credit_granted`.
    pub ceiling: Option<u128>,
    /// The number of times that the ceiling was set.
    pub ceiling_revision: u64,
    /// Whether the operators may replace the issuer.
    pub is_replaceable: bool,
    /// The sum of `Account::credit_granted` over the unit's accounts. Derived, and not stored.
    pub credit_granted: Total,
}

/// The IDs of a principal and of the unit whose issuer it has agreed to become.
pub type Consent = (Id16, Id16);

/// A balance in one unit, owned by one principal.
///
/// Aligned so that it occupies exactly two cache lines.
#[derive(Debug, Clone, Copy)]
#[repr(align(128))]
pub struct Account {
    pub id: Id16,
    pub owner: Slot,
    pub unit: Slot,
    pub flags: u16,
    /// Number of grants that this account funds.
    pub pool_count: u32,
    pub credit_limit: u128,
    pub debits_pending: u128,
    pub debits_posted: u128,
    pub credits_pending: u128,
    pub credits_posted: u128,
}

keyed!(Unit, id: Id16);
keyed!(Account, id: Id16);

impl Account {
    /// Returns the spendable amount, including unused credit.
    ///
    /// Not valid for issuance accounts, whose balance is negative by the amount issued.
    #[inline]
    pub fn available(&self) -> u128 {
        let funds = self.credits_posted.checked_add(self.credit_limit);
        let used = self.debits_posted.checked_add(self.debits_pending);
        match (funds, used) {
            (Some(funds), Some(used)) if used <= funds => funds - used,
            _ => broken("available balance is negative"),
        }
    }

    /// Returns how much of the credit limit is in use, including pending debits.
    pub fn use_of_credit(&self) -> u128 {
        // Cannot overflow: all debits were covered by credits plus the credit limit.
        let used = sum(
            self.debits_posted,
            self.debits_pending,
            "total debits overflow u128",
        );
        used.saturating_sub(self.credits_posted)
    }

    /// Returns the credit limit if it counts toward the unit's ceiling, and otherwise 0.
    pub fn credit_granted(&self) -> u128 {
        if self.is(account_flag::CLOSED | account_flag::DEFERRED) {
            0
        } else {
            self.credit_limit
        }
    }

    #[inline]
    pub fn is(&self, flag: u16) -> bool {
        self.flags & flag != 0
    }

    /// Returns whether the account is frozen or suspended.
    #[inline]
    pub fn is_frozen(&self) -> bool {
        self.is(account_flag::FROZEN | account_flag::SUSPENDED)
    }
}
