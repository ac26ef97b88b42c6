//! State mutations for units' ceilings, their issuers and the consents of successors.

use super::tables::State;
use super::undo_journal::{IssuerUndo, Undo};
use crate::format::{Id16, LimitTarget, ZERO_ID};
use crate::kernel::rows::{Consent, LimitKey, Slot, Unit};

impl State {
    /// Returns a unit for modification, with an undo entry. Only `replace_issuer` may change its
    /// issuer.
    pub fn unit_mut(&mut self, slot: Slot) -> &mut Unit {
        let unit = self.units.get_mut(slot);
        self.journal
            .note(|| Undo::Issuer(IssuerUndo::UnitChanged(slot, *unit)));
        unit
    }

    /// Updates a unit's total of credit limits after one account's limit has changed.
    pub fn change_credit_granted(&mut self, unit: Slot, old_limit: u128, new_limit: u128) {
        let total = &mut self.unit_mut(unit).credit_granted;
        total.add(new_limit);
        total.subtract(old_limit);
    }

    pub fn has_consent(&self, consent: Consent) -> bool {
        self.consents.contains_key(&consent)
    }

    pub fn consent_count(&self, successor: Id16) -> usize {
        let own = (successor, ZERO_ID)..=(successor, [0xFF; 16]);
        self.consents.range(own).count()
    }

    pub fn insert_consent(&mut self, consent: Consent) {
        self.consents.insert(consent, ());
        self.journal
            .note(|| Undo::Issuer(IssuerUndo::ConsentInserted(consent)));
    }

    pub fn remove_consent(&mut self, consent: Consent) {
        self.consents.remove(&consent);
        self.journal
            .note(|| Undo::Issuer(IssuerUndo::ConsentRemoved(consent)));
    }

    /// Removes the spending limits on a unit's issuance account, so that its owner can change.
    pub fn remove_issuance_limits(&mut self, slot: Slot) {
        let Unit { id, issuer, .. } = *self.units.get(slot);
        let is_on_account = |key: &LimitKey| {
            matches!(key.target, LimitTarget::Account | LimitTarget::Payee)
                && key.subject.starts_with(&id)
        };
        let own = self
            .limit_owners
            .range((issuer, LimitKey::LEAST)..(issuer + 1, LimitKey::LEAST));
        let keys: Vec<_> = own.map(|&(_, key)| key).filter(is_on_account).collect();
        for key in keys {
            self.put_limit(key, None);
        }
    }

    /// Gives a unit and its issuance account to a successor.
    ///
    /// The account's history gets no entry, because released SDKs fail on an unknown kind there.
    pub fn replace_issuer(&mut self, slot: Slot, successor: Slot) {
        let unit = self.units.get_mut(slot);
        let former = std::mem::replace(&mut unit.issuer, successor);
        self.accounts.get_mut(unit.account).owner = successor;
        self.accounts_of_owners.regroup(unit.id, former, successor);
        self.principals.get_mut(former).account_count -= 1;
        self.principals.get_mut(successor).account_count += 1;
        self.journal
            .note(|| Undo::Issuer(IssuerUndo::Replaced(slot, former)));
    }

    /// Undoes one change. The journal is off during a rollback, so this adds no entry.
    pub(super) fn undo_issuer(&mut self, undo: &IssuerUndo) {
        match *undo {
            IssuerUndo::UnitChanged(slot, old) => *self.units.get_mut(slot) = old,
            IssuerUndo::ConsentInserted(consent) => self.remove_consent(consent),
            IssuerUndo::ConsentRemoved(consent) => self.insert_consent(consent),
            IssuerUndo::Replaced(slot, former) => self.replace_issuer(slot, former),
        }
    }
}
