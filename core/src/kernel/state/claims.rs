//! State mutations and invariants for claims.

use std::collections::{BTreeMap, BTreeSet};

use super::tables::State;
use super::undo_journal::{ClaimUndo, Undo};
use crate::format::{table, ClaimStatus, Id16};
use crate::kernel::rows::{Claim, Slot};

impl State {
    /// Inserts or replaces a claim, with an undo entry.
    pub fn put_claim(&mut self, row: Claim) {
        let old = self.remove_claim(row.id);
        self.enter_claim(row);
        self.journal
            .note(|| Undo::Claim(ClaimUndo::Put(row.id, old)));
    }

    /// Inserts a claim and updates its indexes, without an undo entry.
    pub fn enter_claim(&mut self, row: Claim) {
        self.payer_principal(row.payer).claim_count += 1;
        self.enter_parties(table::CLAIM, row.id, self.claim_parties_of(&row));
        if row.is_open() {
            for side in row.sides() {
                *self.open_claims.entry(side).or_default() += 1;
            }
        } else {
            self.ended_claims.insert((row.ended_at_ns, row.id));
        }
        self.claims.insert(row.id, row);
    }

    /// Removes a claim and updates its indexes, without an undo entry.
    pub fn remove_claim(&mut self, id: Id16) -> Option<Claim> {
        let row = self.claims.remove(&id)?;
        self.payer_principal(row.payer).claim_count -= 1;
        self.leave_parties(table::CLAIM, id, self.claim_parties_of(&row));
        if row.is_open() {
            for side in row.sides() {
                let count = self.open_claims.entry(side).or_default();
                *count -= 1;
                if *count == 0 {
                    self.open_claims.remove(&side);
                }
            }
        } else {
            self.ended_claims.remove(&(row.ended_at_ns, id));
        }
        Some(row)
    }

    pub fn claim_parties_of(&self, row: &Claim) -> [Slot; 2] {
        [row.payer, row.payee].map(|account| self.accounts.get(account).owner)
    }

    /// Sets the total charged to a hold in excess of its reserved funds, with an undo entry.
    pub fn set_beyond(&mut self, terms: Slot, beyond: u128) {
        let old = self.terms.get(terms).beyond;
        self.terms.set_beyond(terms, beyond);
        self.journal
            .note(|| Undo::Claim(ClaimUndo::BeyondSet(terms, old)));
    }

    /// Returns whether the payee's account has an open claim against the payer's.
    #[inline]
    pub fn owes(&self, payer: Slot, payee: Slot) -> bool {
        !self.open_claims.is_empty() && self.open_claims.contains_key(&(payer, payee, true))
    }

    /// Returns whether an account is the payer or payee of an open claim.
    pub fn has_open_claim(&self, account: Slot) -> bool {
        let of_account = (account, 0, false)..=(account, Slot::MAX, true);
        self.open_claims.range(of_account).next().is_some()
    }

    pub fn verify_claims(&self, problems: &mut Vec<String>) {
        let mut problem = |holds: bool, what: &str| {
            if !holds {
                problems.push(what.to_owned());
            }
        };
        let mut open_claims: BTreeMap<_, u32> = BTreeMap::new();
        for row in self.claims.values() {
            let is_open = row.is_open();
            problem(
                row.amount > 0
                    && is_open == (row.checked_rest() != Some(0))
                    && is_open == (row.ended_at_ns == 0)
                    && (row.status != ClaimStatus::Waived || row.waived > 0),
                "claim status is inconsistent with its amounts or end time",
            );
            problem(
                self.is_past(row.opened_at_ns.max(row.ended_at_ns))
                    && (is_open || row.opened_at_ns <= row.ended_at_ns),
                "claim timestamps are in the future or out of order",
            );
            for side in row.sides().into_iter().filter(|_| is_open) {
                *open_claims.entry(side).or_default() += 1;
            }
            let hold = self.holds.find_row(row.id);
            let is_its = hold.is_none_or(|hold| {
                let fits = (hold.payer, hold.payee) == (row.payer, row.payee);
                fits && hold.terms != Slot::MAX && row.amount <= self.terms.get(hold.terms).beyond
            });
            problem(is_its, "claim does not match its hold");
        }
        let ended = self.claims.values().filter(|row| !row.is_open());
        let ended: BTreeSet<_> = ended.map(|row| (row.ended_at_ns, row.id)).collect();
        problem(
            open_claims == self.open_claims && ended == self.ended_claims,
            "claim index is inconsistent",
        );
        for hold in self.holds.rows().filter(|hold| hold.terms != Slot::MAX) {
            let terms = self.terms.get(hold.terms);
            let charged = hold.captured.checked_add(terms.beyond);
            let above = charged.map(|charged| charged.saturating_sub(hold.maximum));
            problem(
                above.is_some_and(|above| above <= terms.debt_limit),
                "hold was charged more than its maximum plus its debt limit",
            );
        }
    }
}
