//! In-memory rows for units and accounts.

use super::checked_math::{broken, sum};
use super::table::{keyed, Row, Slot};
use crate::format::{account_flag, Id16};

/// A currency or other unit that amounts are counted in.
#[derive(Debug, Clone, Copy)]
pub struct Unit {
    pub id: Id16,
    pub issuer: Slot,
    pub symbol: [u8; 16],
    pub exponent: u8,
    /// The unit's issuance account.
    pub account: Slot,
}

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
