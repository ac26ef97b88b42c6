//! Encodes the state as canonical rows (format.md section 10).
//!
//! The state digest, snapshots and single-row reads all use this encoding.

use sha2::{Digest, Sha256};

use super::row::{write_row, ROW_PREFIX_BYTES};
use crate::format::limits::STATE_PREFIX;
use crate::format::rows::{
    AccountRow, ChannelRow, CorrectionRow, DisputeRow, HoldRow, KeyRow, LedgerRow, LiveIdRow,
    MandateRow, NameRow, PrincipalRow, ReferenceRow, UnitRow, ROW_BYTES,
};
use crate::format::{table, Hash32, KeyStatus, ReserveMode};
use crate::kernel::rows::{
    Account, Channel, Correction, Dispute, Hold, Key, LiveId, Mandate, Name, Principal, Reference,
    Unit,
};
use crate::kernel::state::State;

impl State {
    pub fn ledger_row(&self) -> [u8; LedgerRow::BYTES] {
        let row = LedgerRow {
            next_sequence: self.next_sequence,
            min_next_timestamp_ns: self.min_next_timestamp_ns,
        };
        row.encode()
    }

    pub fn principal_row(&self, row: &Principal) -> [u8; PrincipalRow::BYTES] {
        let row = PrincipalRow {
            principal: row.id,
            principal_type: row.kind,
            registered_at: row.registered_at,
        };
        row.encode()
    }

    pub fn key_row(&self, row: &Key) -> [u8; KeyRow::BYTES] {
        let row = KeyRow {
            key: row.key,
            principal: self.principal_id(row.principal),
            scope: row.scope,
            status: if row.revoked {
                KeyStatus::Revoked
            } else {
                KeyStatus::Active
            },
            is_confined: row.is_confined,
            registered_at: row.registered_at,
            until_ns: row.until_ns,
            revoked_at: row.revoked_at,
        };
        row.encode()
    }

    pub fn name_row(&self, row: &Name) -> [u8; NameRow::BYTES] {
        let row = NameRow {
            name: row.id,
            owner: self.principal_id(row.owner),
            name_kind: row.kind,
            length: row.length,
            text_hash: row.text_hash,
        };
        row.encode()
    }

    pub fn unit_row(&self, row: &Unit) -> [u8; UnitRow::BYTES] {
        let row = UnitRow {
            unit: row.id,
            issuer: self.principal_id(row.issuer),
            symbol: row.symbol,
            exponent: row.exponent,
        };
        row.encode()
    }

    pub fn account_row(&self, row: &Account) -> [u8; AccountRow::BYTES] {
        let row = AccountRow {
            account: row.id,
            owner: self.principal_id(row.owner),
            unit: self.unit_id(row.unit),
            flags: row.flags,
            credit_limit: row.credit_limit,
            debits_pending: row.debits_pending,
            debits_posted: row.debits_posted,
            credits_pending: row.credits_pending,
            credits_posted: row.credits_posted,
        };
        row.encode()
    }

    pub fn hold_row(&self, row: &Hold) -> [u8; HoldRow::BYTES] {
        let row = HoldRow {
            hold: row.id,
            payer_account: self.account_id(row.payer),
            payee_account: self.account_id(row.payee),
            maximum: row.maximum,
            captured: row.captured,
            expires_at_ns: row.expires_at_ns,
            status: row.status,
            mode: self.mode_of(row),
            is_taken: row.is_taken,
            ended_at_ns: row.ended_at_ns,
            created_at_ns: row.created_at_ns,
        };
        row.encode()
    }

    /// Returns how a hold is priced: flat, by rate card or by quote.
    fn mode_of(&self, row: &Hold) -> ReserveMode {
        match self.terms_of(row) {
            None => ReserveMode::Flat,
            Some(terms) if terms.is_quote => ReserveMode::Quote,
            Some(_) => ReserveMode::Card,
        }
    }

    pub fn channel_row(&self, row: &Channel) -> [u8; ChannelRow::BYTES] {
        let row = ChannelRow {
            channel: row.id,
            payer_account: self.account_id(row.payer),
            payee_account: self.account_id(row.payee),
            key: row.key,
            deposit: row.deposit,
            paid: row.paid,
            highest: row.highest,
            challenge_ns: row.challenge_ns,
            closes_at_ns: row.closes_at_ns,
            status: row.status,
            ended_at_ns: row.ended_at_ns,
        };
        row.encode()
    }

    pub fn live_id_row(&self, row: &LiveId) -> [u8; LiveIdRow::BYTES] {
        let row = LiveIdRow {
            first_sequence: row.first_sequence,
            principal: self.principal_id(row.principal),
            envelope_id: row.envelope_id,
            header_digest: row.header_digest,
            block_timestamp_ns: row.block_timestamp_ns,
            record_count: row.record_count,
        };
        row.encode()
    }

    pub fn reference_row(&self, row: &Reference) -> [u8; ReferenceRow::BYTES] {
        let row = ReferenceRow {
            sequence_number: row.sequence,
            principal: self.principal_id(row.principal),
            group: row.group,
            reference: u128::from_le_bytes(row.reference),
            timestamp_ns: row.timestamp_ns,
        };
        row.encode()
    }

    pub fn correction_row(&self, row: &Correction) -> [u8; CorrectionRow::BYTES] {
        let row = CorrectionRow {
            cited: row.cited.sequence,
            cited_at_ns: row.cited.timestamp_ns,
            payer_account: self.account_id(row.cited.payer),
            payee_account: self.account_id(row.cited.payee),
            amount: row.cited.amount,
            corrected: row.corrected,
        };
        row.encode()
    }

    pub fn dispute_row(&self, row: &Dispute) -> [u8; DisputeRow::BYTES] {
        let row = DisputeRow {
            cited: row.cited.sequence,
            cited_at_ns: row.cited.timestamp_ns,
            payer_account: self.account_id(row.cited.payer),
            payee_account: self.account_id(row.cited.payee),
            amount: row.cited.amount,
            disputed: row.disputed,
            accepted: row.accepted,
            deadline_ns: row.deadline_ns,
            opened_at_ns: row.opened_at_ns,
            answered_at_ns: row.answered_at_ns,
            reason: row.reason,
            status: row.status,
            rolled: self.is_rolled(row),
            repeated: row.is_repeated,
        };
        row.encode()
    }

    pub fn mandate_row(&self, row: &Mandate) -> [u8; MandateRow::BYTES] {
        let row = MandateRow {
            mandate: row.id,
            payer_account: self.account_id(row.payer),
            payee: self.principal_id(row.payee),
            card: row.card,
            cap: row.cap,
            cap_each: row.cap_each,
            used: row.used,
            expires_at_ns: row.expires_at_ns,
            created_at_ns: row.created_at_ns,
            ended_at_ns: row.ended_at_ns,
        };
        row.encode()
    }

    /// Writes all rows to `sink`, sorted by table and then by key.
    pub fn write_rows(&self, sink: &mut impl FnMut(&[u8])) {
        write_row(sink, table::LEDGER, &self.ledger_row());
        for row in self.principals.sorted() {
            write_row(sink, table::PRINCIPAL, &self.principal_row(row));
        }
        for row in self.keys.sorted() {
            write_row(sink, table::KEY, &self.key_row(row));
        }
        for row in self.names.sorted() {
            write_row(sink, table::NAME, &self.name_row(row));
        }
        for row in self.units.sorted() {
            write_row(sink, table::UNIT, &self.unit_row(row));
        }
        for row in self.accounts.sorted() {
            write_row(sink, table::ACCOUNT, &self.account_row(row));
        }
        let holds = self.holds.sorted();
        for row in &holds {
            write_row(sink, table::HOLD, &self.hold_row(row));
        }
        for row in self.live_ids.iter() {
            write_row(sink, table::LIVE_ID, &self.live_id_row(row));
        }
        for row in self.references.iter() {
            write_row(sink, table::REFERENCE, &self.reference_row(row));
        }
        for row in self.channels.sorted() {
            write_row(sink, table::CHANNEL, &self.channel_row(row));
        }
        for row in self.cards.sorted() {
            write_row(sink, table::CARD, &self.card_row(row));
        }
        for row in self.price_lines.sorted() {
            write_row(sink, table::PRICE_LINE, &self.price_line_row(row));
        }
        for row in self.quotes.sorted() {
            write_row(sink, table::QUOTE, &self.quote_row(row));
        }
        for row in holds.into_iter().filter_map(|hold| self.terms_row(hold)) {
            write_row(sink, table::TERMS, &row);
        }
        for row in self.corrections.values() {
            write_row(sink, table::CORRECTION, &self.correction_row(row));
        }
        for row in self.disputes.values() {
            write_row(sink, table::DISPUTE, &self.dispute_row(row));
        }
        for row in self.mandates.sorted() {
            write_row(sink, table::MANDATE, &self.mandate_row(row));
        }
        self.write_bounds(sink);
        self.write_netting(sink);
        for row in self.claims.values() {
            write_row(sink, table::CLAIM, &self.claim_row(row));
        }
        self.write_recoveries(sink);
        for row in self.exchanges.sorted() {
            write_row(sink, table::EXCHANGE, &self.exchange_row(row));
        }
        self.write_later_tables(sink);
    }

    /// Writes the tables from 33 on, which rules version 1 does not have.
    fn write_later_tables(&self, sink: &mut impl FnMut(&[u8])) {
        self.write_orders(sink);
        self.write_admissions(sink);
        self.write_quote_and_pruned_keys(sink);
        self.write_reference_window(sink);
        self.write_third_version(sink);
        self.write_nodes(sink);
        self.write_mandated_holds(sink);
        for row in self.destinations.sorted() {
            write_row(sink, table::DESTINATION, &row.encode());
        }
        self.write_issuers(sink);
    }

    /// Writes tables 18 to 25, which hold grants and limits.
    fn write_bounds(&self, sink: &mut impl FnMut(&[u8])) {
        for row in self.grants.sorted() {
            write_row(sink, table::GRANT, &self.grant_row(row));
        }
        for row in self.shares.sorted() {
            write_row(sink, table::SHARES, &self.shares_row(row));
        }
        for (key, row) in self.limits.iter() {
            write_row(sink, table::LIMIT, &self.limit_row(key, row));
        }
        for row in self.keys_in_line() {
            write_row(sink, table::LINE, &self.line_row(row));
        }
        for (key, row) in self.marks.iter() {
            write_row(sink, table::MARK, &self.mark_row(key, row));
        }
        for (id, row) in &self.zones {
            write_row(sink, table::ZONE, &self.zone_row(id, row));
        }
        for row in self.lists.sorted() {
            write_row(sink, table::LIST, &self.list_row(row));
        }
        for row in self.relations.iter() {
            write_row(sink, table::RELATION, &self.relation_row(row));
        }
    }

    fn keys_in_line(&self) -> Vec<&Key> {
        let mut keys: Vec<_> = self.keys.rows().filter(|row| row.has_lineage()).collect();
        keys.sort_unstable_by_key(|row| row.key);
        keys
    }

    /// Returns the number and row count of each growing table that can be counted without a scan.
    pub fn table_sizes(&self) -> Vec<(u16, usize)> {
        let mut sizes = vec![
            (table::PRINCIPAL, self.principals.len()),
            (table::KEY, self.keys.len()),
            (table::NAME, self.names.len()),
            (table::UNIT, self.units.len()),
            (table::ACCOUNT, self.accounts.len()),
            (table::HOLD, self.holds.len()),
            (table::LIVE_ID, self.live_ids.len()),
            (table::REFERENCE, self.references.len()),
            (table::CHANNEL, self.channels.len()),
            (table::CARD, self.cards.len()),
            (table::PRICE_LINE, self.price_lines.len()),
            (table::QUOTE, self.quotes.len()),
            (table::TERMS, self.terms.len()),
            (table::CORRECTION, self.corrections.len()),
            (table::DISPUTE, self.disputes.len()),
            (table::MANDATE, self.mandates.len()),
            (table::GRANT, self.grants.len()),
            (table::SHARES, self.shares.len()),
            (table::LIMIT, self.limits.len()),
            (table::MARK, self.marks.len()),
            (table::ZONE, self.zones.len()),
            (table::LIST, self.lists.len()),
            (table::RELATION, self.relations.len()),
            (table::CLAIM, self.claims.len()),
            (table::RECOVERY, self.recoveries.len()),
            (table::EXCHANGE, self.exchanges.len()),
            (table::ORDER, self.awaited.len()),
            (table::ADMISSION, self.admissions.len()),
            (table::FORGOTTEN_KEY, self.forgotten_keys.len()),
            (table::DESTINATION, self.destinations.len()),
            (table::CONSENT, self.consents.len()),
        ];
        sizes.extend((table::DEFERRED_UNIT..).zip(self.netting_counts()));
        sizes
    }

    /// Returns the number of bytes that [`Self::write_rows`] writes.
    pub fn rows_bytes(&self) -> usize {
        let mut sizes = self.table_sizes();
        sizes.extend([
            (table::LEDGER, 1),
            (table::LINE, self.line_count()),
            (table::RULES, self.rules_count()),
            (table::QUOTE_KEY, self.quote_key_count()),
            (table::REFERENCE_WINDOW, self.reference_window.iter().len()),
            (table::CHANGE_OVER, self.third_version.iter().len()),
            (table::MANDATED_HOLD, self.mandated_count()),
            (table::UNIT_CONTROL, self.unit_control_count()),
        ]);
        sizes.extend((table::NODE..).zip(self.node_counts()));
        let listed: usize = self.lists.rows().map(|list| 16 * list.ids.len()).sum();
        let row_bytes = |table: u16| ROW_BYTES[usize::from(table)] + ROW_PREFIX_BYTES;
        let heads = sizes.iter().map(|&(table, count)| row_bytes(table) * count);
        listed + heads.sum::<usize>()
    }

    /// Returns the state digest, a hash of the ledger ID and all rows.
    pub fn digest(&self, ledger_id: &Hash32) -> Hash32 {
        let mut hash = Sha256::new()
            .chain_update(STATE_PREFIX)
            .chain_update(ledger_id);
        self.write_rows(&mut |bytes| hash.update(bytes));
        hash.finalize().into()
    }
}
