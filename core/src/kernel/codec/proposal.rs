//! Row codec for operator proposals and rules upgrades (format.md section 10).

use super::row::{require, write_row, Decoded};
use crate::format::limits::REFERENCE_WINDOW_RANGE_NS;
use crate::format::rows::{ChangeOverRow, OrderRow, ReferenceWindowRow, RulesRow};
use crate::format::{table, Genesis, RowError, Rules, THIRD, ZERO_ID};
use crate::kernel::rows::Order;
use crate::kernel::state::State;

impl State {
    /// Returns the number of RULES rows: 1 if the ledger has been upgraded, else 0.
    pub fn rules_count(&self) -> usize {
        usize::from(self.changed_over_at != 0)
    }

    pub fn order_row(&self, proposed_at: u64, order: &Order) -> [u8; OrderRow::BYTES] {
        let signer = |at: usize| order.signers.get(at).map(|&slot| self.principal_id(slot));
        let row = OrderRow {
            proposed_at,
            timestamp_ns: order.timestamp_ns,
            digest: order.digest,
            signers: std::array::from_fn(|at| signer(at).unwrap_or(ZERO_ID)),
        };
        row.encode()
    }

    pub fn write_orders(&self, sink: &mut impl FnMut(&[u8])) {
        if self.changed_over_at != 0 {
            let row = RulesRow {
                version: self.log_version,
                since: self.changed_over_at,
            };
            write_row(sink, table::RULES, &row.encode());
        }
        for (&key, order) in &self.awaited {
            write_row(sink, table::ORDER, &self.order_row(key, order));
        }
    }

    pub fn decode_rules(&mut self, row: &[u8], genesis: &Genesis) -> Decoded {
        let row = RulesRow::decode(row)?;
        let unknown = || RowError("unsupported rules version".to_owned());
        let rules = Rules::of(row.version).ok_or_else(unknown)?;
        let is_newer = row.version > genesis.rules_version && row.since != 0;
        require(
            is_newer,
            "rules upgrade is not newer than the genesis or has no start",
        )?;
        self.log_version = row.version;
        self.changed_over_at = row.since;
        // Version 3 and later take effect when the CHANGE_OVER row is decoded.
        self.rules = if row.version < THIRD || genesis.rules_version >= THIRD {
            rules
        } else {
            Rules::SECOND
        };
        Ok(())
    }

    pub fn write_reference_window(&self, sink: &mut impl FnMut(&[u8])) {
        if let Some(row) = &self.reference_window {
            write_row(sink, table::REFERENCE_WINDOW, &row.encode());
        }
    }

    pub fn decode_reference_window(&mut self, row: &[u8]) -> Decoded {
        let row = ReferenceWindowRow::decode(row)?;
        let is_window = |length| REFERENCE_WINDOW_RANGE_NS.contains(&length);
        let fits = is_window(row.window_ns) && is_window(row.former_ns) && row.cap > 0;
        require(fits, "invalid reference window length or cap")?;
        self.reference_window = Some(row);
        Ok(())
    }

    pub fn write_third_version(&self, sink: &mut impl FnMut(&[u8])) {
        if let Some(row) = &self.third_version {
            write_row(sink, table::CHANGE_OVER, &row.encode());
        }
    }

    pub fn decode_third_version(&mut self, row: &[u8], genesis: &Genesis) -> Decoded {
        let row = ChangeOverRow::decode(row)?;
        let rules = Rules::of(self.log_version).filter(|rules| rules.version >= THIRD);
        let is_in_order = if self.log_version == THIRD {
            row.since >= self.changed_over_at
        } else {
            row.since < self.changed_over_at
        };
        let is_changed = genesis.rules_version < THIRD && is_in_order;
        let rules = rules.filter(|_| is_changed && row.since < self.next_sequence);
        let missing = || {
            RowError("version 3 upgrade row is inconsistent with the ledger's history".to_owned())
        };
        self.rules = rules.ok_or_else(missing)?;
        self.third_version = Some(row);
        Ok(())
    }

    /// Checks that the headers' version is in force. Only version 3 can wait for approvals.
    pub fn check_rules_in_force(&self) -> Decoded {
        let is_possible = self.rules.version == self.log_version || self.log_version == THIRD;
        require(is_possible, "the version 3 upgrade row is missing")
    }

    pub fn decode_order(&mut self, row: &[u8]) -> Decoded {
        let row = OrderRow::decode(row)?;
        let count = row.signers.iter().take_while(|id| **id != ZERO_ID).count();
        let (signers, unused) = row.signers.split_at(count);
        let is_filled = unused.iter().all(|id| *id == ZERO_ID);
        require(is_filled, "proposal's signer list has a gap")?;
        let signers = signers.iter().map(|&id| self.find_principal(id));
        let order = Order {
            timestamp_ns: row.timestamp_ns,
            digest: row.digest,
            signers: signers.collect::<Result<_, _>>()?,
        };
        let is_new = self.order_of(&order.digest).is_none();
        require(is_new, "duplicate proposals for the same record")?;
        self.set_order(row.proposed_at, Some(order));
        Ok(())
    }
}
