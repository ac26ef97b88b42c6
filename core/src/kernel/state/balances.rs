//! State mutations that reserve, release and post amounts.
//!
//! A reserved amount is counted in the payer's `debits_pending` and the payee's `credits_pending`.
//! The rules have already checked for overflow.

use super::tables::State;
use crate::format::account_flag;
use crate::kernel::rows::{difference, sum, Pin, Slot};

impl State {
    /// Reserves `amount` by adding it to both accounts' pending totals.
    pub fn add_pending(&mut self, pin: Pin, amount: u128) {
        let payer = self.account_mut(pin.payer);
        payer.debits_pending = sum(
            payer.debits_pending,
            amount,
            "debits_pending overflows u128",
        );
        let payee = self.account_mut(pin.payee);
        payee.credits_pending = sum(
            payee.credits_pending,
            amount,
            "credits_pending overflows u128",
        );
    }

    pub fn free_pending(&mut self, pin: Pin, amount: u128) {
        let payer = self.account_mut(pin.payer);
        payer.debits_pending = difference(
            payer.debits_pending,
            amount,
            "debits_pending is less than the reserved amount",
        );
        let payee = self.account_mut(pin.payee);
        payee.credits_pending = difference(
            payee.credits_pending,
            amount,
            "credits_pending is less than the reserved amount",
        );
    }

    /// Converts a reserved amount into a posted payment.
    pub fn post_pending(&mut self, pin: Pin, amount: u128) {
        self.free_pending(pin, amount);
        self.post(pin.payer, pin.payee, amount);
    }

    /// Posts a payment. In a deferred unit, also records it as a debt for netting.
    #[inline]
    pub fn post(&mut self, debit: Slot, credit: Slot, amount: u128) {
        let payer = self.account_mut(debit);
        payer.debits_posted = sum(payer.debits_posted, amount, "debits_posted overflows u128");
        let is_deferred = payer.is(account_flag::DEFERRED);
        let payee = self.account_mut(credit);
        payee.credits_posted = sum(
            payee.credits_posted,
            amount,
            "credits_posted overflows u128",
        );
        if is_deferred {
            self.owe(debit, credit, amount);
        }
    }
}
