//! State mutations and invariants for price quotes and exchange quotes.

use super::journal::Undo;
use super::tables::State;
use crate::format::{table, Key32};
use crate::kernel::rows::{sum, Exchange, Quote, Slot};

impl State {
    /// Adds `amount` to a quote's usage, inserting the quote on first use.
    pub fn redeem(&mut self, quote: &Quote, amount: u128) {
        match self.quotes.find(quote.id) {
            Some(slot) => self.redeem_again(slot, amount, quote.key),
            None => {
                let slot = self.enter_quote(Quote {
                    agreed: amount,
                    ..quote.clone()
                });
                self.journal.note(|| Undo::QuoteInserted(slot));
            }
        }
    }

    /// Adds `amount` to a stored quote's usage and records its signing key.
    pub fn redeem_again(&mut self, slot: Slot, amount: u128, key: Key32) {
        let quote = self.quotes.get_mut(slot);
        let before = (quote.agreed, quote.key);
        self.journal
            .note(|| Undo::QuoteAgreed(slot, before.0, before.1));
        quote.key = key;
        quote.agreed = sum(quote.agreed, amount, "quote usage overflows u128");
    }

    /// Inserts a quote and updates its indexes, without an undo entry.
    pub fn enter_quote(&mut self, quote: Quote) -> Slot {
        let (id, not_after_ns, beneficiary) = (quote.id, quote.not_after_ns, quote.beneficiary);
        self.enter_parties(table::QUOTE, id, [quote.provider, beneficiary]);
        let slot = self.quotes.insert(quote);
        self.quote_ends.insert(not_after_ns, id, slot);
        self.principals.get_mut(beneficiary).quote_count += 1;
        slot
    }

    pub fn remove_quote(&mut self, slot: Slot) {
        let quote = self.quotes.get_mut(slot);
        quote.lines = Vec::new(); // Free the heap data, which the slot would keep.
        let (id, not_after_ns, beneficiary) = (quote.id, quote.not_after_ns, quote.beneficiary);
        let provider = quote.provider;
        self.leave_parties(table::QUOTE, id, [provider, beneficiary]);
        self.quote_ends.remove(not_after_ns, id);
        self.principals.get_mut(beneficiary).quote_count -= 1;
        self.quotes.remove(slot);
    }

    pub fn verify_quotes(&self, problems: &mut Vec<String>) {
        let is_within = |row: &Quote| row.agreed > 0 && row.agreed <= row.cap;
        if !self.quotes.rows().all(is_within) {
            problems.push("quote usage is zero or exceeds its cap".to_owned());
        }
        let ends = self.quotes.rows().map(|row| row.not_after_ns);
        if !self.quote_ends.is_of(ends) {
            problems.push("quote schedule is inconsistent".to_owned());
        }
    }

    /// Inserts an exchange quote or updates its used amount, with an undo entry.
    pub fn put_exchange(&mut self, row: Exchange) {
        match self.exchanges.find(row.id) {
            Some(slot) => {
                let before = self.exchanges.get(slot).given;
                self.journal.note(|| Undo::ExchangeGiven(slot, before));
                self.exchanges.get_mut(slot).given = row.given;
            }
            None => {
                let slot = self.enter_exchange(row);
                self.journal.note(|| Undo::ExchangeInserted(slot));
            }
        }
    }

    /// Inserts an exchange quote and updates its indexes, without an undo entry.
    pub fn enter_exchange(&mut self, row: Exchange) -> Slot {
        let slot = self.exchanges.insert(row);
        self.exchange_ends.insert(row.not_after_ns, row.id, slot);
        self.enter_parties(table::EXCHANGE, row.id, [row.maker]);
        self.principals.get_mut(row.maker).exchange_count += 1;
        slot
    }

    pub fn remove_exchange(&mut self, slot: Slot) {
        let row = *self.exchanges.get(slot);
        self.exchange_ends.remove(row.not_after_ns, row.id);
        self.leave_parties(table::EXCHANGE, row.id, [row.maker]);
        self.principals.get_mut(row.maker).exchange_count -= 1;
        self.exchanges.remove(slot);
    }

    pub fn verify_exchanges(&self, problems: &mut Vec<String>) {
        let is_within = |row: &Exchange| row.given > 0 && row.given <= row.cap;
        if !self.exchanges.rows().all(is_within) {
            problems.push("exchange quote usage is zero or exceeds its cap".to_owned());
        }
        let ends = self.exchanges.rows().map(|row| row.not_after_ns);
        if !self.exchange_ends.is_of(ends) {
            problems.push("exchange quote schedule is inconsistent".to_owned());
        }
    }
}
