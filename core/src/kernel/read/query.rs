//! Status and whole-table queries on the kernel.

use crate::format::rows::NodeRow;
use crate::format::{Genesis, Group, Hash32, Id16};
use crate::kernel::rows::{Slot, NEVER};
use crate::kernel::rules::kernel::Kernel;

/// The kernel's log position and table sizes.
#[derive(Debug, Clone, PartialEq, Eq)]
#[cfg_attr(
    feature = "python",
    pyo3::pyclass(skip_from_py_object, module = "tallystick_core", frozen, get_all)
)]
pub struct KernelStatus {
    pub next_sequence: u64,
    pub min_next_timestamp_ns: u64,
    pub rules_version: u16,
    /// Rules version in the last block's header.
    ///
    /// It is newer than `rules_version` until the current operators approve the upgrade.
    pub log_version: u16,
    pub tree_size: u64,
    pub tree_root: Hash32,
    pub principals: usize,
    pub keys: usize,
    pub names: usize,
    pub units: usize,
    pub accounts: usize,
    pub holds: usize,
    pub open_holds: usize,
    /// Number of payment channels, including closed ones that are still retained.
    pub channels: usize,
    pub live_ids: usize,
    pub references: usize,
    /// Retention period that applies to idempotency keys used from now on.
    pub reference_window_ns: u64,
    pub operator_quorum: usize,
    /// Time of the next hold, grant, channel or key recovery deadline, or 0 if none.
    pub next_expiry_ns: u64,
}

impl Kernel {
    pub fn genesis(&self) -> &Genesis {
        &self.genesis
    }

    pub fn next_sequence(&self) -> u64 {
        self.state.next_sequence
    }

    pub fn status(&self) -> KernelStatus {
        let state = &self.state;
        KernelStatus {
            next_sequence: state.next_sequence,
            min_next_timestamp_ns: state.min_next_timestamp_ns,
            rules_version: state.rules.version,
            log_version: state.log_version,
            tree_size: self.frontier.size(),
            tree_root: self.frontier.root(),
            principals: state.principals.len(),
            keys: state.keys.len(),
            names: state.names.len(),
            units: state.units.len(),
            accounts: state.accounts.len(),
            holds: state.holds.len(),
            open_holds: state.expiries.len(),
            channels: state.channels.len(),
            live_ids: state.live_ids.len(),
            references: state.references.len(),
            reference_window_ns: state.remembering(&self.genesis).window_ns,
            operator_quorum: state.quorum_of(&self.genesis),
            next_expiry_ns: match state.next_due_ns() {
                NEVER => 0,
                due_ns => due_ns,
            },
        }
    }

    /// Returns the number and row count of each table that can grow.
    pub fn table_sizes(&self) -> Vec<(u16, usize)> {
        self.state.table_sizes()
    }

    /// Returns the principal ID of each operator, concatenated.
    pub fn operators(&self) -> Vec<u8> {
        let principals = &self.state.principals;
        let all = self.state.operators.iter();
        all.flat_map(|&slot| principals.get(slot).id).collect()
    }

    /// Returns the rows of pending proposals, listing only current operators as signers.
    pub fn order_rows(&self) -> Vec<u8> {
        let state = &self.state;
        let present = state.operators_without(Slot::MAX);
        let rows = state.awaited.iter().flat_map(|(&key, order)| {
            let mut order = order.clone();
            order.signers.retain(|signer| present.contains(signer));
            state.order_row(key, &order)
        });
        rows.collect()
    }

    /// Returns the encoded row of each node, concatenated.
    pub fn node_rows(&self) -> Vec<u8> {
        self.state
            .nodes
            .values()
            .flat_map(NodeRow::encode)
            .collect()
    }

    pub fn state_digest(&self) -> Hash32 {
        self.state.digest(&self.genesis.ledger_id)
    }

    /// Returns all state rows, ordered and encoded as for the state digest.
    pub fn state_rows(&self) -> Vec<u8> {
        let mut rows = Vec::with_capacity(self.state.rows_bytes());
        self.state
            .write_rows(&mut |bytes| rows.extend_from_slice(bytes));
        rows
    }

    /// Checks the state's invariants and returns a message for each violation.
    ///
    /// The invariants are listed in semantics.md section 4.
    pub fn verify_invariants(&self) -> Vec<String> {
        self.state.verify_invariants()
    }

    /// Returns the ID of the unit with a zero-padded symbol.
    pub fn unit_id(&self, symbol: &[u8; 16]) -> Option<Id16> {
        let slot = *self.state.symbols.get(symbol)?;
        Some(self.state.units.get(slot).id)
    }

    /// Returns the IDs of the first `limit` units in the order of their symbols, concatenated.
    pub fn units(&self, limit: usize) -> Vec<u8> {
        let mut units: Vec<_> = self.state.units.rows().collect();
        units.sort_unstable_by_key(|unit| unit.symbol);
        units.iter().take(limit).flat_map(|unit| unit.id).collect()
    }

    /// Returns a unit's totals as little-endian integers: money issued (16 bytes), money burned
    /// (16), credit granted (32) and whether the unit is deferred (1).
    pub fn supply(&self, unit: Id16) -> Option<Vec<u8>> {
        let slot = self.state.units.find(unit)?;
        let is_deferred = vec![u8::from(self.state.netting.contains_key(&slot))];
        let unit = self.state.units.get(slot);
        let issuance = self.state.accounts.get(unit.account);
        let posted = [issuance.debits_posted, issuance.credits_posted].map(u128::to_le_bytes);
        Some(
            [
                posted.concat(),
                unit.credit_granted.to_le_bytes(),
                is_deferred,
            ]
            .concat(),
        )
    }

    /// Returns the sequence number and timestamp of the record that used an idempotency key.
    pub fn reference_use(&self, principal: Id16, group: Group, key: Id16) -> Option<(u64, u64)> {
        let principal = self.state.principals.find(principal)?;
        let row = self.state.references.find((principal, group, key))?;
        Some((row.sequence, row.timestamp_ns))
    }

    /// Returns a log time from which every used idempotency key is still retained.
    pub fn references_since_ns(&self) -> u64 {
        let now_ns = self.state.min_next_timestamp_ns;
        let retention = self.state.remembering(&self.genesis);
        // The retention period may have been shorter until it was last changed.
        let changed_by_ns = retention.former_until_ns.min(now_ns);
        let since_ns = changed_by_ns.max(now_ns.saturating_sub(retention.window_ns));
        // Keys are pruned in log order.
        let oldest = self.state.references.front();
        oldest.map_or(since_ns, |row| since_ns.min(row.timestamp_ns))
    }

    pub fn live_id_row(&self, principal: Id16, envelope_id: Id16) -> Option<Vec<u8>> {
        let principal = self.state.principals.find(principal)?;
        let row = self.state.live_ids.find((principal, envelope_id))?;
        Some(self.state.live_id_row(row).to_vec())
    }
}
