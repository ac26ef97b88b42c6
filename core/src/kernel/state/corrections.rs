//! State mutations for corrections and disputes.

use super::journal::Undo;
use super::tables::State;
use crate::kernel::rows::{Correction, Dispute, Netting, Slot};

impl State {
    /// Inserts or replaces a correction row, with an undo entry.
    pub fn put_correction(&mut self, row: Correction) {
        let sequence = row.cited.sequence;
        let old = self.remove_correction(sequence);
        self.enter_correction(row);
        self.journal.note(|| Undo::CorrectionPut(sequence, old));
    }

    /// Inserts a correction row without an undo entry.
    pub fn enter_correction(&mut self, row: Correction) {
        self.payer_principal(row.cited.payee).correction_count += 1;
        self.corrections.insert(row.cited.sequence, row);
    }

    /// Removes a correction row without an undo entry.
    pub fn remove_correction(&mut self, sequence: u64) -> Option<Correction> {
        let row = self.corrections.remove(&sequence)?;
        self.payer_principal(row.cited.payee).correction_count -= 1;
        Some(row)
    }

    /// Inserts or replaces a dispute, with an undo entry.
    pub fn put_dispute(&mut self, row: Dispute) {
        let sequence = row.cited.sequence;
        let old = self.remove_dispute(sequence);
        self.enter_dispute(row, old.map_or(0, |(_, since)| since));
        self.journal.note(|| Undo::DisputePut(sequence, old));
    }

    /// Inserts a dispute without an undo entry. `since` is its netting window, or 0.
    pub fn enter_dispute(&mut self, row: Dispute, since: u64) {
        let sequence = row.cited.sequence;
        self.payer_principal(row.cited.payer).dispute_count += 1;
        for party in self.parties(&row) {
            self.dispute_parties.insert((party, sequence));
        }
        // When a snapshot is loaded, deferred units come later, and `finish_netting` does this
        // step.
        if let Some(netting) = self.netting_for(&row) {
            if let Some(wait) = netting.wait(&row, since) {
                netting.waiting.enter(&row, wait);
            }
        }
        self.disputes.insert(sequence, row);
    }

    /// Removes a dispute and returns it with the window it has waited since, or 0.
    pub fn remove_dispute(&mut self, sequence: u64) -> Option<(Dispute, u64)> {
        let row = self.disputes.remove(&sequence)?;
        self.payer_principal(row.cited.payer).dispute_count -= 1;
        for party in self.parties(&row) {
            self.dispute_parties.remove(&(party, sequence));
        }
        let since = self.netting_for(&row).and_then(|netting| {
            let since = netting.waiting.since(&row);
            netting.waiting.leave(&row);
            since
        });
        Some((row, since.unwrap_or(0)))
    }

    /// Returns the netting state of the dispute's unit, if that unit is deferred.
    pub fn netting_for(&mut self, row: &Dispute) -> Option<&mut Netting> {
        let unit = self.deferred_unit_of(row)?;
        self.netting.get_mut(&unit)
    }

    /// Returns whether a cut-off has rolled the dispute over into a later window.
    pub fn is_rolled(&self, row: &Dispute) -> bool {
        let unit = self.deferred_unit_of(row);
        let netting = unit.and_then(|unit| self.netting.get(&unit));
        netting.is_some_and(|netting| {
            let since = netting.waiting.since(row);
            since.is_some_and(|since| netting.has_rolled(since))
        })
    }

    pub fn parties(&self, row: &Dispute) -> [Slot; 2] {
        [row.cited.payer, row.cited.payee].map(|account| self.accounts.get(account).owner)
    }
}
