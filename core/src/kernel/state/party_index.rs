//! Query-only indexes: rows by principal, open holds by account, and accounts by owner and unit.

use super::tables::State;
use crate::format::{table, HoldStatus, Id16};
use crate::kernel::rows::Slot;

impl State {
    /// Indexes row `id` of `table` under each of its parties.
    pub fn enter_parties<const N: usize>(&mut self, table: u16, id: Id16, parties: [Slot; N]) {
        let entries = parties.map(|party| ((table, party), id));
        self.parties.extend(entries);
    }

    /// Removes row `id` of `table` from each party's index.
    pub fn leave_parties<const N: usize>(&mut self, table: u16, id: Id16, parties: [Slot; N]) {
        for party in parties {
            self.parties.remove(&((table, party), id));
        }
    }

    /// Checks the party and account indexes by rebuilding them.
    pub fn verify_lists(&self, problems: &mut Vec<String>) {
        let mut twin = Self::default();
        for row in self
            .holds
            .rows()
            .filter(|row| row.status == HoldStatus::Open)
        {
            twin.enter_parties(table::HOLD, row.id, [row.payer, row.payee]);
        }
        for row in self.mandates.rows() {
            twin.enter_parties(table::MANDATE, row.id, self.mandate_parties_of(row));
        }
        for row in self.claims.values() {
            twin.enter_parties(table::CLAIM, row.id, self.claim_parties_of(row));
        }
        for row in self.grants.rows() {
            twin.enter_parties(table::GRANT, row.id, self.grant_parties_of(row));
        }
        for row in self.lists.rows() {
            twin.enter_parties(table::LIST, row.id, [row.owner]);
        }
        for row in self.quotes.rows() {
            twin.enter_parties(table::QUOTE, row.id, [row.provider, row.beneficiary]);
        }
        for row in self.exchanges.rows() {
            twin.enter_parties(table::EXCHANGE, row.id, [row.maker]);
        }
        for row in self.accounts.rows() {
            twin.accounts_of_owners.add(row.owner, row.id);
            twin.accounts_of_units.add(row.unit, row.id);
        }
        if twin.parties != self.parties
            || twin.accounts_of_owners.sorted() != self.accounts_of_owners.sorted()
            || twin.accounts_of_units.sorted() != self.accounts_of_units.sorted()
        {
            problems.push("party or account index does not match the rows".to_owned());
        }
    }
}
