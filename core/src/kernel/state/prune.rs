//! Prunes rows whose retention period has passed.
//!
//! Pruning depends only on log time (semantics.md section 1).

use super::tables::State;
use crate::format::limits::{CORRECTION_WINDOW_NS, ID_FUTURE_TOLERANCE_NS, MAX_PRUNED_ROWS};
use crate::format::Genesis;
use crate::kernel::rows::grace_ns;
use crate::tree::LeafStack;

impl State {
    /// Prunes old rows, as the first step of the block with timestamp `t0`.
    pub fn prune(&mut self, genesis: &Genesis, t0: u64) {
        self.prune_live_ids(genesis.max_lifetime_ns, t0);
        self.prune_references(self.remembering(genesis).at(t0), t0);
        self.release_usage_after_grace(genesis, t0);
        self.prune_holds(genesis.hold_retention_ns, t0);
        self.prune_channels(genesis.hold_retention_ns, t0);
        self.prune_cards(t0);
        self.prune_corrections(t0);
        self.prune_mandates(genesis.hold_retention_ns, t0);
        self.prune_quotes(genesis, t0);
        self.prune_claims(genesis.hold_retention_ns, t0);
        self.prune_grants(t0);
        self.prune_exchanges(t0);
        self.prune_orders(t0);
    }

    fn prune_live_ids(&mut self, lifetime_ns: u64, t0: u64) {
        for _ in 0..MAX_PRUNED_ROWS {
            match self.live_ids.front() {
                Some(row)
                    if is_past(
                        row.block_timestamp_ns,
                        lifetime_ns,
                        ID_FUTURE_TOLERANCE_NS,
                        t0,
                    ) => {}
                _ => return,
            }
            if let Some(row) = self.live_ids.pop_front() {
                self.principals.get_mut(row.principal).live_id_count -= 1;
            }
        }
    }

    fn prune_references(&mut self, window_ns: u64, t0: u64) {
        for _ in 0..MAX_PRUNED_ROWS {
            match self.references.front() {
                Some(row) if is_past(row.timestamp_ns, window_ns, 0, t0) => {}
                _ => return,
            }
            if let Some(row) = self.references.pop_front() {
                self.principals.get_mut(row.principal).reference_count -= 1;
            }
        }
    }

    /// Releases the limit usage of expired holds whose grace period has ended.
    fn release_usage_after_grace(&mut self, genesis: &Genesis, t0: u64) {
        for _ in 0..MAX_PRUNED_ROWS {
            let expired_ns = self.in_grace.next_ns();
            let grace_ns = grace_ns(genesis, &self.rules_at(expired_ns));
            match self.in_grace.first() {
                Some(slot) if is_past(expired_ns, grace_ns, 0, t0) => {
                    self.release_uncharged_usage(slot);
                }
                _ => return,
            }
        }
    }

    fn prune_holds(&mut self, retention_ns: u64, t0: u64) {
        for _ in 0..MAX_PRUNED_ROWS {
            match self.ended.front() {
                Some(&slot) if is_past(self.holds.get(slot).ended_at_ns, retention_ns, 0, t0) => {
                    self.ended.pop_front();
                    self.release_uncharged_usage(slot);
                    if self.allows_late_capture(self.holds.get(slot)) {
                        self.release_mandate_usage(slot);
                    }
                    self.remove_hold(slot);
                }
                _ => return,
            }
        }
    }

    fn prune_channels(&mut self, retention_ns: u64, t0: u64) {
        for _ in 0..MAX_PRUNED_ROWS {
            match self.closed.first() {
                Some(slot) if is_past(self.closed.next_ns(), retention_ns, 0, t0) => {
                    self.leave_channel(slot);
                    self.channels.remove(slot);
                }
                _ => return,
            }
        }
    }

    /// Prunes stale drafts and long-superseded cards, each with all of its lines.
    fn prune_cards(&mut self, t0: u64) {
        let mut removed = 0;
        while removed < MAX_PRUNED_ROWS && self.forgettable.next_ns() < t0 {
            let Some(slot) = self.forgettable.first() else {
                return;
            };
            self.unschedule_card(slot);
            let card = self.cards.get_mut(slot);
            let lines = std::mem::take(&mut card.lines);
            // Free the heap data, which the unused slot would otherwise keep.
            card.tree = LeafStack::default();
            card.places = hashbrown::HashMap::new();
            card.models = hashbrown::HashMap::new();
            let owner = card.owner;
            let principal = self.principals.get_mut(owner);
            principal.card_count -= 1;
            // At most 4,096.
            principal.line_count -= lines.len() as u32;
            for &line in &lines {
                self.price_lines.remove(line);
            }
            self.cards.remove(slot);
            removed += 1 + lines.len();
        }
    }

    /// Prunes corrections and disputes of payments that can no longer be corrected.
    fn prune_corrections(&mut self, t0: u64) {
        let is_due = |timestamp_ns| is_past(timestamp_ns, CORRECTION_WINDOW_NS, 0, t0);
        for _ in 0..MAX_PRUNED_ROWS {
            match self.corrections.first_key_value() {
                Some((&sequence, row)) if is_due(row.cited.timestamp_ns) => {
                    self.remove_correction(sequence);
                }
                _ => break,
            }
        }
        for _ in 0..MAX_PRUNED_ROWS {
            match self.disputes.first_key_value() {
                Some((&sequence, row)) if is_due(row.cited.timestamp_ns) => {
                    self.remove_dispute(sequence);
                }
                _ => break,
            }
        }
    }

    /// Prunes mandates that ended more than `retention_ns` ago.
    fn prune_mandates(&mut self, retention_ns: u64, t0: u64) {
        for _ in 0..MAX_PRUNED_ROWS {
            match self.mandate_ends.first() {
                Some(slot) if is_past(self.mandate_ends.next_ns(), retention_ns, 0, t0) => {
                    self.remove_mandate(slot);
                }
                _ => return,
            }
        }
    }

    /// Prunes expired quotes that no hold can still need.
    fn prune_quotes(&mut self, genesis: &Genesis, t0: u64) {
        let (lifetime_ns, retention_ns) = (genesis.hold_max_lifetime_ns, genesis.hold_retention_ns);
        for _ in 0..MAX_PRUNED_ROWS {
            match self.quote_ends.first() {
                Some(slot) if is_past(self.quote_ends.next_ns(), lifetime_ns, retention_ns, t0) => {
                    self.remove_quote(slot);
                }
                _ => return,
            }
        }
    }

    /// Prunes claims paid or waived more than `retention_ns` ago. Open ones are kept.
    fn prune_claims(&mut self, retention_ns: u64, t0: u64) {
        for _ in 0..MAX_PRUNED_ROWS {
            match self.ended_claims.first() {
                Some(&(ended_at_ns, id)) if is_past(ended_at_ns, retention_ns, 0, t0) => {
                    self.remove_claim(id);
                }
                _ => return,
            }
        }
    }

    /// Prunes settled grants that can no longer receive refunds. Their accounts remain.
    fn prune_grants(&mut self, t0: u64) {
        for _ in 0..MAX_PRUNED_ROWS {
            let settled = u128::from(self.settled.next_ns());
            match self.settled.first() {
                Some(slot) if settled + u128::from(CORRECTION_WINDOW_NS) < u128::from(t0) => {
                    self.remove_grant(slot);
                }
                _ => return,
            }
        }
    }

    fn prune_exchanges(&mut self, t0: u64) {
        for _ in 0..MAX_PRUNED_ROWS {
            match self.exchange_ends.first() {
                Some(slot) if is_past(self.exchange_ends.next_ns(), 0, 0, t0) => {
                    self.remove_exchange(slot);
                }
                _ => return,
            }
        }
    }
}

/// Returns whether `moment + window + tolerance < now`, without overflow.
fn is_past(moment: u64, window: u64, tolerance: u64, now: u64) -> bool {
    u128::from(moment) + u128::from(window) + u128::from(tolerance) < u128::from(now)
}
