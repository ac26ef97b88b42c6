//! State mutations and invariants for mandates.

use std::collections::BTreeMap;

use super::tables::State;
use super::undo_journal::Undo;
use crate::format::{table, HoldStatus, Id16, ZERO_ID};
use crate::kernel::rows::{difference, sum, Hold, Mandate, Slot};

impl State {
    pub fn insert_mandate(&mut self, mandate: Mandate) {
        let slot = self.mandates.insert(mandate);
        self.enter_mandate(slot);
        self.journal.note(|| Undo::MandateInserted(slot));
    }

    /// Updates a mandate, with an undo entry. Its ID and parties must not change.
    pub fn change_mandate(&mut self, slot: Slot, mandate: Mandate) {
        let before = *self.mandates.get(slot);
        self.journal.note(|| Undo::MandateChanged(slot, before));
        self.rewrite_mandate(slot, mandate);
    }

    pub fn use_mandate(&mut self, slot: Slot, amount: u128) {
        let mandate = self.mandates.get_mut(slot);
        self.journal.note(|| Undo::MandateChanged(slot, *mandate));
        mandate.used = sum(mandate.used, amount, "mandate usage overflows u128");
    }

    /// Returns the ID of the mandate that a hold was placed under, or the zero ID.
    #[inline]
    pub fn mandate_of(&self, hold: &Hold) -> Id16 {
        self.terms_of(hold).map_or(ZERO_ID, |terms| terms.mandate)
    }

    /// Returns whether an expired hold may still be captured, under the rules version in effect
    /// when it expired.
    pub fn allows_late_capture(&self, hold: &Hold) -> bool {
        hold.allows_late_capture(
            self.terms_of(hold).as_ref(),
            &self.rules_at(hold.expires_at_ns),
        )
    }

    /// Subtracts a hold's uncharged remainder from its mandate's usage.
    pub fn release_mandate_usage(&mut self, hold: Slot) {
        let hold = *self.holds.get(hold);
        let mandate = self.mandate_of(&hold);
        if mandate == ZERO_ID {
            return;
        }
        if let Some(slot) = self.mandates.find(mandate) {
            let rest = self.uncharged(&hold);
            let mandate = self.mandates.get_mut(slot);
            self.journal.note(|| Undo::MandateChanged(slot, *mandate));
            mandate.used = difference(
                mandate.used,
                rest,
                "mandate usage is less than its holds reserve",
            );
        }
    }

    fn uncharged(&self, hold: &Hold) -> u128 {
        let beyond = self.terms_of(hold).map_or(0, |terms| terms.beyond);
        difference(
            hold.rest(),
            beyond,
            "hold was charged more than its maximum",
        )
    }

    /// Updates a mandate and its indexes, without an undo entry.
    pub fn rewrite_mandate(&mut self, slot: Slot, mandate: Mandate) {
        self.leave_mandate(slot);
        *self.mandates.get_mut(slot) = mandate;
        self.enter_mandate(slot);
    }

    fn enter_mandate(&mut self, slot: Slot) {
        let mandate = *self.mandates.get(slot);
        self.mandate_ends
            .insert(mandate.over_at_ns(), mandate.id, slot);
        self.payer_principal(mandate.payer).mandate_count += 1;
        self.enter_parties(
            table::MANDATE,
            mandate.id,
            self.mandate_parties_of(&mandate),
        );
    }

    pub fn mandate_parties_of(&self, mandate: &Mandate) -> [Slot; 2] {
        [self.accounts.get(mandate.payer).owner, mandate.payee]
    }

    /// Removes a mandate from its indexes and counter.
    fn leave_mandate(&mut self, slot: Slot) {
        let mandate = *self.mandates.get(slot);
        self.mandate_ends.remove(mandate.over_at_ns(), mandate.id);
        self.payer_principal(mandate.payer).mandate_count -= 1;
        self.leave_parties(
            table::MANDATE,
            mandate.id,
            self.mandate_parties_of(&mandate),
        );
    }

    pub fn remove_mandate(&mut self, slot: Slot) {
        self.leave_mandate(slot);
        self.mandates.remove(slot);
    }

    /// Returns, by mandate, the uncharged total of the holds that can still be captured.
    fn held_by_mandates(&self) -> BTreeMap<Id16, u128> {
        let mut held = BTreeMap::new();
        for hold in self.holds.rows() {
            let mandate = self.mandate_of(hold);
            let is_counted = hold.status == HoldStatus::Open || self.allows_late_capture(hold);
            if mandate != ZERO_ID && is_counted {
                let total: &mut u128 = held.entry(mandate).or_default();
                *total = total.saturating_add(self.uncharged(hold));
            }
        }
        held
    }

    pub fn verify_mandates(&self, problems: &mut Vec<String>) {
        let held = self.held_by_mandates();
        for row in self.mandates.rows() {
            let is_within = held.get(&row.id).is_none_or(|held| *held <= row.used)
                && row.used <= row.cap
                && row.cap_each <= row.cap
                && row.cap_each > 0;
            let is_in_order = row.created_at_ns < row.expires_at_ns
                && self.is_past(row.created_at_ns.max(row.ended_at_ns))
                && (row.ended_at_ns == 0
                    || row.created_at_ns < row.ended_at_ns && row.ended_at_ns < row.expires_at_ns);
            if !is_within || !is_in_order {
                problems.push("mandate's caps, usage or timestamps are inconsistent".to_owned());
            }
        }
        let ends = self.mandates.rows().map(Mandate::over_at_ns);
        if !self.mandate_ends.is_of(ends) {
            problems.push("mandate schedule is inconsistent".to_owned());
        }
    }
}
