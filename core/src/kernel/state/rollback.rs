//! Rolls back a failed atomic envelope from the undo journal.
//!
//! Undoing changes newest first restores every table, counter and index exactly: rows are removed
//! before the rows that they refer to.

use super::tables::State;
use super::undo_journal::{ClaimUndo, GrantUndo, NettingUndo, Undo};
use crate::format::HoldStatus;
use crate::kernel::rows::{broken, Hold, Slot};

impl State {
    /// Undoes all journaled changes in reverse order and stops journaling.
    pub fn roll_back(&mut self) {
        self.journal.is_on = false;
        while let Some(undo) = self.journal.changes.pop() {
            self.take_back(undo);
        }
    }

    fn take_back(&mut self, undo: Undo) {
        match undo {
            Undo::PrincipalInserted(slot) => self.undo_insert_principal(slot),
            Undo::KeyInserted(slot) => self.undo_insert_key(slot),
            Undo::KeyChanged(slot, old) => *self.keys.get_mut(slot) = old,
            Undo::KeyForgotten(at, key) => self.undo_prune_key(at, key),
            Undo::NameInserted(slot) => self.undo_insert_name(slot),
            Undo::UnitInserted(slot) => self.undo_insert_unit(slot),
            Undo::AccountInserted(slot) => self.undo_insert_account(slot),
            Undo::AccountChanged(slot, old) => *self.accounts.get_mut(slot) = old,
            Undo::HoldInserted(slot) => {
                self.leave_open_hold(slot);
                self.remove_hold(slot);
            }
            Undo::HoldChanged(slot, old) => self.undo_hold_change(slot, old),
            Undo::GraceEnded(slot) => {
                self.holds.get_mut(slot).status = HoldStatus::Expired;
                self.schedule_end_of_grace(slot);
            }
            Undo::Delivered(slot) => self.destinations.get_mut(slot).delivered = 0,
            Undo::ChannelInserted(slot) => {
                self.leave_channel(slot);
                self.channels.remove(slot);
            }
            Undo::ChannelChanged(slot, old) => self.rewrite_channel(slot, old),
            Undo::CardInserted(slot) => self.undo_insert_card(slot),
            Undo::CardChanged(slot, old) => self.rewrite_card(slot, old),
            Undo::PriceLineInserted(slot) => self.undo_insert_price_line(slot),
            Undo::MandateInserted(slot) => self.remove_mandate(slot),
            Undo::MandateChanged(slot, old) => self.rewrite_mandate(slot, old),
            Undo::QuoteInserted(slot) => self.remove_quote(slot),
            Undo::QuoteAgreed(slot, agreed, key) => {
                let quote = self.quotes.get_mut(slot);
                (quote.agreed, quote.key) = (agreed, key);
            }
            Undo::ExchangeInserted(slot) => self.remove_exchange(slot),
            Undo::ExchangeGiven(slot, old) => self.exchanges.get_mut(slot).given = old,
            Undo::CorrectionPut(sequence, old) => {
                self.remove_correction(sequence);
                old.into_iter().for_each(|row| self.enter_correction(row));
            }
            Undo::DisputePut(sequence, old) => {
                self.remove_dispute(sequence);
                if let Some((row, since)) = old {
                    self.enter_dispute(row, since);
                }
            }
            Undo::LimitPut(key, old) => drop(self.set_limit(key, old)),
            Undo::MarkPut(principal, key, old) => {
                self.set_mark(principal, key, old);
            }
            Undo::ZonePut(id, old) => {
                self.set_zone(id, old.map(|zone| *zone));
            }
            Undo::RecoveryPut(principal, old) => {
                self.set_recovery(principal, old);
            }
            Undo::OrderPut(key, old) => drop(self.set_order(key, old)),
            Undo::Nodes(undo) => self.undo_nodes(undo),
            Undo::Issuer(undo) => self.undo_issuer(&undo),
            Undo::ReferenceInserted => self.undo_insert_reference(),
            Undo::ReferenceWindowPut(old) => self.reference_window = old,
            Undo::Netting(undo) => self.undo_netting(undo),
            Undo::Claim(undo) => self.undo_claim(undo),
            Undo::Grant(undo) => self.undo_grants(undo),
        }
    }

    fn undo_insert_reference(&mut self) {
        match self.references.pop_back() {
            Some(row) => self.principals.get_mut(row.principal).reference_count -= 1,
            None => broken("no reference to roll back"),
        }
    }

    fn undo_insert_principal(&mut self, slot: Slot) {
        self.operators.retain(|&operator| operator != slot);
        self.principals.remove(slot);
    }

    fn undo_insert_key(&mut self, slot: Slot) {
        let principal = self.keys.get(slot).principal;
        if self.principals.get_mut(principal).keys.pop() != Some(slot) {
            broken("key to roll back is not its principal's newest key");
        }
        self.keys.remove(slot);
    }

    fn undo_insert_account(&mut self, slot: Slot) {
        let owner = self.accounts.get(slot).owner;
        self.principals.get_mut(owner).account_count -= 1;
        self.accounts_of_owners.take_back();
        self.accounts_of_units.take_back();
        self.accounts.remove(slot);
    }

    fn undo_insert_unit(&mut self, slot: Slot) {
        self.symbols.remove(&self.units.get(slot).symbol);
        self.netting.remove(&slot);
        self.units.remove(slot);
    }

    fn undo_claim(&mut self, undo: ClaimUndo) {
        match undo {
            ClaimUndo::Put(id, old) => {
                self.remove_claim(id);
                old.into_iter().for_each(|row| self.enter_claim(row));
            }
            ClaimUndo::BeyondSet(slot, old) => self.terms.set_beyond(slot, old),
        }
    }

    fn undo_insert_name(&mut self, slot: Slot) {
        let name = *self.names.get(slot);
        self.name_texts
            .remove(&(name.owner, name.kind, name.text_hash));
        self.principals.get_mut(name.owner).name_count -= 1;
        self.names.remove(slot);
    }

    fn undo_grants(&mut self, undo: GrantUndo) {
        match undo {
            GrantUndo::ListInserted(slot) => self.undo_insert_list(slot),
            GrantUndo::Inserted(slot) => self.remove_grant(slot),
            GrantUndo::Changed(slot, old) => self.rewrite_grant(slot, old),
            GrantUndo::SharesChanged(slot, old) => *self.shares.get_mut(slot) = old,
            GrantUndo::RelationInserted(key, registrar) => {
                self.leave_relation(key, registrar);
            }
            GrantUndo::RelationRemoved(key, registrar, t) => {
                self.enter_relation(key, registrar, t);
            }
        }
    }

    fn undo_netting(&mut self, undo: NettingUndo) {
        match undo {
            NettingUndo::PairSet(unit, pair, old) => self.undo_debt(unit, pair, old),
            NettingUndo::MemberPut(unit, account, old) => {
                self.rewrite_member(unit, account, old);
            }
            NettingUndo::AdmissionPut(account, old) => self.undo_admission(account, old),
            NettingUndo::WindowClosed(unit, old) => self.undo_cut_off(unit, *old),
            NettingUndo::RolledOver(unit, old) => self.undo_roll_over(unit, *old),
            NettingUndo::PositionsSet(unit, old) => {
                self.rewrite_positions(unit, old);
            }
            NettingUndo::WindowSettled(unit, closed, forgotten) => {
                self.undo_end_window(unit, *closed, forgotten);
            }
        }
    }

    fn undo_hold_change(&mut self, slot: Slot, old: Hold) {
        if self.holds.get(slot).status == HoldStatus::Open {
            self.leave_open_hold(slot);
        } else if self.ended.pop_back() != Some(slot) {
            broken("hold to roll back is not the one that ended last");
        }
        *self.holds.get_mut(slot) = old;
        self.enter_open_hold(slot);
    }
}
