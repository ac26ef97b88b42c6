//! Checks the state's invariants (semantics.md section 4) and derived indexes.
//!
//! This scans the entire state, and is meant for tests, auditors and restored snapshots.

use std::collections::BTreeSet;

use super::tables::State;
use crate::format::limits::CORRECTION_WINDOW_NS;
use crate::format::{account_flag, ChannelStatus, DisputeStatus, HoldStatus};
use crate::kernel::rows::{Account, Citation, Hold, Principal, Row, Slot, Table, Total, NEVER};

/// Returns a vector of default values, indexed by the table's slots.
fn by_slot<R: Row, T: Clone + Default>(table: &Table<R>) -> Vec<T> {
    vec![T::default(); table.slot_count()]
}

impl State {
    pub fn verify_invariants(&self) -> Vec<String> {
        let mut problems = Vec::new();
        self.verify_units(&mut problems);
        self.verify_available(&mut problems);
        self.verify_credit_granted(&mut problems);
        self.verify_pinned(&mut problems);
        self.verify_corrections(&mut problems);
        self.verify_counters(&mut problems);
        self.verify_orders(&mut problems);
        self.verify_prices(&mut problems);
        self.verify_mandates(&mut problems);
        self.verify_quotes(&mut problems);
        self.verify_exchanges(&mut problems);
        self.verify_netting(&mut problems);
        self.verify_grants(&mut problems);
        self.verify_limits(&mut problems);
        self.verify_claims(&mut problems);
        self.verify_recoveries(&mut problems);
        self.verify_proposals(&mut problems);
        self.verify_nodes(&mut problems);
        self.verify_lists(&mut problems);
        problems
    }

    fn verify_units(&self, problems: &mut Vec<String>) {
        let mut sums: Vec<[Total; 4]> = by_slot(&self.units);
        for account in self.accounts.rows() {
            let sums = &mut sums[account.unit as usize];
            sums[0].add(account.debits_posted);
            sums[1].add(account.credits_posted);
            sums[2].add(account.debits_pending);
            sums[3].add(account.credits_pending);
        }
        for sums in sums {
            if sums[0] != sums[1] {
                problems.push("a unit's posted debits and credits differ".to_owned());
            }
            if sums[2] != sums[3] {
                problems.push("a unit's pending debits and credits differ".to_owned());
            }
        }
    }

    fn verify_credit_granted(&self, problems: &mut Vec<String>) {
        let mut sums: Vec<Total> = by_slot(&self.units);
        for account in self.accounts.rows() {
            sums[account.unit as usize].add(account.credit_granted());
            // The rows of a damaged snapshot can overflow.
            let used = account.debits_posted.saturating_add(account.debits_pending);
            if account.is(account_flag::CLOSED) && used > account.credits_posted {
                problems.push("a closed account uses credit".to_owned());
            }
        }
        let is_right = |slot: Slot| self.units.get(slot).credit_granted == sums[slot as usize];
        if !self.units.slots().all(is_right) {
            problems.push("a unit's total of credit limits does not match its accounts".to_owned());
        }
    }

    fn verify_available(&self, problems: &mut Vec<String>) {
        let is_below_zero = |account: &Account| {
            let funds = account.credits_posted.checked_add(account.credit_limit);
            let used = account.debits_posted.checked_add(account.debits_pending);
            !matches!((funds, used), (Some(funds), Some(used)) if used <= funds)
        };
        for account in self.accounts.rows() {
            if !account.is(account_flag::ISSUANCE) && is_below_zero(account) {
                problems.push("available balance is negative".to_owned());
            }
        }
    }

    fn verify_pinned(&self, problems: &mut Vec<String>) {
        let mut pending: Vec<[Total; 2]> = by_slot(&self.accounts);
        for hold in self.holds.rows() {
            if hold.captured > hold.maximum {
                problems.push("captured amount exceeds the hold's maximum".to_owned());
            } else if hold.status == HoldStatus::Open {
                self.add_pinned(hold, &mut pending);
            }
            if (hold.status == HoldStatus::Open) != (hold.ended_at_ns == 0) {
                problems.push("hold status is inconsistent with its end time".to_owned());
            }
        }
        for channel in self.channels.rows() {
            let is_closed = channel.status == ChannelStatus::Closed;
            let is_closing = channel.status == ChannelStatus::Closing;
            if channel.paid > channel.deposit || channel.paid > channel.highest {
                problems.push("channel paid more than its deposit or its vouchers".to_owned());
            } else if !is_closed {
                pending[channel.payer as usize][0].add(channel.rest());
                pending[channel.payee as usize][1].add(channel.rest());
            }
            if is_closed != (channel.ended_at_ns != 0) || is_closing != (channel.closes_at_ns != 0)
            {
                problems.push("channel status is inconsistent with its timestamps".to_owned());
            }
        }
        let closed = self
            .netting
            .values()
            .filter_map(|netting| netting.closed.as_ref());
        for position in closed.flat_map(|closed| &closed.positions) {
            pending[position.account as usize][0].add(position.due);
            pending[position.account as usize][1].add(position.owes);
        }
        for slot in self.accounts.slots() {
            let account = self.accounts.get(slot);
            let columns = [account.debits_pending, account.credits_pending].map(Total::from);
            if pending[slot as usize] != columns {
                problems.push(
                    "pending totals do not match the open holds, channels and net \
                         positions"
                        .to_owned(),
                );
            }
        }
    }

    /// Adds an open hold's reservations to the expected pending totals.
    fn add_pinned(&self, hold: &Hold, pending: &mut [[Total; 2]]) {
        pending[hold.payee as usize][1].add(hold.rest());
        let mut own = hold.rest();
        if hold.shares != Slot::MAX {
            for share in self.shares.get(hold.shares).parts() {
                let rest = share.maximum.saturating_sub(share.paid);
                pending[share.account as usize][0].add(rest);
                own = own.saturating_sub(rest);
            }
        }
        pending[hold.payer as usize][0].add(own);
    }

    fn verify_corrections(&self, problems: &mut Vec<String>) {
        let mut problem = |holds: bool, what: &str| {
            if !holds {
                problems.push(what.to_owned());
            }
        };
        let is_earlier = |cited: &Citation| {
            cited.sequence < self.next_sequence && self.is_past(cited.timestamp_ns)
        };
        for row in self.corrections.values() {
            problem(is_earlier(&row.cited), "correction cites a future record");
            let is_below = row.corrected > 0 && row.corrected <= row.cited.amount;
            problem(
                is_below,
                "corrected amount is zero or exceeds the original payment",
            );
        }
        for row in self.disputes.values() {
            problem(is_earlier(&row.cited), "dispute cites a future record");
            let amounts = [row.accepted, row.disputed, row.cited.amount];
            problem(
                amounts.is_sorted() && row.disputed > 0,
                "dispute amounts are inconsistent",
            );
            let is_accepted = row.status == DisputeStatus::Accepted;
            let is_open = row.status == DisputeStatus::Open;
            let is_in_order = row.cited.timestamp_ns < row.opened_at_ns
                && row.opened_at_ns < row.deadline_ns
                && self.is_past(row.opened_at_ns.max(row.answered_at_ns));
            problem(
                is_accepted == (row.accepted > 0)
                    && is_open == (row.answered_at_ns == 0)
                    && is_in_order,
                "dispute status is inconsistent with its amount or timestamps",
            );
            let corrected = self.corrections.get(&row.cited.sequence);
            // Each table has its own pruning limit, so the correction may be pruned first.
            let is_due = self.is_past(row.cited.timestamp_ns.saturating_add(CORRECTION_WINDOW_NS));
            problem(
                !is_accepted || corrected.map_or(is_due, |total| total.corrected >= row.accepted),
                "accepted dispute has no matching correction",
            );
        }
        let parties = self.disputes.values().flat_map(|row| {
            let sequence = row.cited.sequence;
            self.parties(row).map(|party| (party, sequence))
        });
        let parties: BTreeSet<_> = parties.collect();
        problem(
            parties == self.dispute_parties,
            "index of dispute parties is inconsistent",
        );
    }

    fn verify_counters(&self, problems: &mut Vec<String>) {
        let mut counted: Vec<Principal> = by_slot(&self.principals);
        for account in self.accounts.rows() {
            counted[account.owner as usize].account_count += 1;
        }
        for hold in self.holds.rows() {
            if hold.status == HoldStatus::Open {
                let owner = self.accounts.get(hold.payer).owner;
                counted[owner as usize].pin_count += 1;
                counted[self.accounts.get(hold.payee).owner as usize].incoming_hold_count += 1;
            }
        }
        for channel in self.channels.rows() {
            if channel.status != ChannelStatus::Closed {
                let owner = self.accounts.get(channel.payer).owner;
                counted[owner as usize].pin_count += 1;
            }
        }
        for card in self.cards.rows() {
            let owner = &mut counted[card.owner as usize];
            owner.card_count += 1;
            // At most 4,096.
            owner.line_count += card.lines.len() as u32;
        }
        self.count_grants(&mut counted);
        for name in self.names.rows() {
            counted[name.owner as usize].name_count += 1;
        }
        for reference in self.references.iter() {
            counted[reference.principal as usize].reference_count += 1;
        }
        for row in self.corrections.values() {
            counted[self.accounts.get(row.cited.payee).owner as usize].correction_count += 1;
        }
        for row in self.disputes.values() {
            counted[self.accounts.get(row.cited.payer).owner as usize].dispute_count += 1;
        }
        self.count_quotes(&mut counted);
        for row in self.mandates.rows() {
            counted[self.accounts.get(row.payer).owner as usize].mandate_count += 1;
        }
        for row in self.limits.values() {
            counted[row.owner as usize].limit_count += 1;
        }
        for (pin, _) in self.marks.keys() {
            let hold = self.holds.find_row(*pin).map(|hold| hold.payer);
            let payer = hold.or_else(|| self.channels.find_row(*pin).map(|row| row.payer));
            if let Some(payer) = payer {
                counted[self.accounts.get(payer).owner as usize].mark_count += 1;
            }
        }
        for row in self.claims.values() {
            counted[self.accounts.get(row.payer).owner as usize].claim_count += 1;
        }
        for live in self.live_ids.iter() {
            counted[live.principal as usize].live_id_count += 1;
        }
        for slot in self.keys.slots() {
            counted[self.keys.get(slot).principal as usize]
                .keys
                .push(slot);
        }
        for slot in self.principals.slots() {
            if !same_counts(self.principals.get(slot), &counted[slot as usize]) {
                problems.push("a principal's counters do not match its rows".to_owned());
            }
        }
    }

    fn count_grants(&self, counted: &mut [Principal]) {
        for slot in self.grants.slots() {
            let grant = self.grants.get(slot);
            if grant.is_open() {
                counted[grant.grantee as usize].grants.push(slot);
            }
        }
        for list in self.lists.rows() {
            counted[list.owner as usize].list_count += 1;
        }
        for key in self.relations.keys() {
            if let Some(registrar) = self.principals.find(key[0]) {
                counted[registrar as usize].relation_count += 1;
            }
        }
    }

    fn count_quotes(&self, counted: &mut [Principal]) {
        for row in self.quotes.rows() {
            counted[row.beneficiary as usize].quote_count += 1;
        }
        for row in self.exchanges.rows() {
            counted[row.maker as usize].exchange_count += 1;
        }
    }

    fn verify_orders(&self, problems: &mut Vec<String>) {
        let ended = |slot: &Slot| {
            let hold = self.holds.get(*slot);
            (hold.ended_at_ns, hold.expires_at_ns, hold.id)
        };
        let holds = || self.holds.rows();
        let open: Vec<u64> = holds()
            .filter(|hold| hold.status == HoldStatus::Open)
            .map(|hold| hold.expires_at_ns)
            .collect();
        let next = open.iter().copied().min().unwrap_or(NEVER);
        let channels = |status| {
            let rows = self.channels.rows();
            rows.filter(move |channel| channel.status == status)
        };
        let closing = channels(ChannelStatus::Closing).map(|channel| channel.closes_at_ns);
        let closed = channels(ChannelStatus::Closed).map(|channel| channel.ended_at_ns);
        let checks = [
            (
                self.expiries.len() == open.len()
                    && self.ended.len() + open.len() == self.holds.len(),
                "hold is in neither the open nor the ended index",
            ),
            (self.expiries.next_ns() == next, "wrong next hold expiry"),
            (
                self.closings.is_of(closing) && self.closed.is_of(closed),
                "schedule of closing or closed channels is inconsistent",
            ),
            (
                self.closed.last_ns().is_none_or(|last| self.is_past(last)),
                "channel closing time is in the future",
            ),
            (
                holds().all(|hold| self.is_past(hold.created_at_ns)),
                "hold creation time is in the future",
            ),
            (
                self.ended.iter().is_sorted_by_key(ended)
                    && self
                        .ended
                        .back()
                        .is_none_or(|slot| self.is_past(ended(slot).0)),
                "ended holds are not sorted by end time",
            ),
            (
                self.are_in_log_order(
                    self.live_ids
                        .iter()
                        .map(|row| (row.first_sequence, row.block_timestamp_ns)),
                ),
                "live envelope IDs are not in log order",
            ),
            (
                self.are_in_log_order(
                    self.references
                        .iter()
                        .map(|row| (row.sequence, row.timestamp_ns)),
                ),
                "references are not in log order",
            ),
            (
                self.symbols.len() == self.units.len() && self.name_texts.len() == self.names.len(),
                "symbol or name index size does not match its table",
            ),
        ];
        let broken = checks.iter().filter(|(holds, _)| !holds);
        problems.extend(broken.map(|(_, problem)| (*problem).to_owned()));
    }

    /// Returns whether (sequence number, timestamp) pairs ascend and are all in the past.
    fn are_in_log_order(&self, rows: impl Iterator<Item = (u64, u64)>) -> bool {
        let (mut last_sequence, mut last_timestamp) = (0, 0);
        for (sequence, timestamp) in rows {
            if sequence <= last_sequence || timestamp < last_timestamp || !self.is_past(timestamp) {
                return false;
            }
            (last_sequence, last_timestamp) = (sequence, timestamp);
        }
        last_sequence < self.next_sequence
    }
}

fn same_counts(a: &Principal, b: &Principal) -> bool {
    let counts = |p: &Principal| {
        let sorted = |slots: &[Slot]| {
            let mut slots = slots.to_vec();
            slots.sort_unstable();
            slots
        };
        let counters = [
            p.account_count,
            p.pin_count,
            p.incoming_hold_count,
            p.name_count,
            p.reference_count,
            p.live_id_count,
            p.card_count,
            p.line_count,
            p.correction_count,
            p.dispute_count,
            p.mandate_count,
            p.list_count,
            p.relation_count,
            p.limit_count,
            p.mark_count,
            p.quote_count,
            p.claim_count,
            p.exchange_count,
        ];
        (counters, sorted(&p.keys), sorted(&p.grants))
    };
    counts(a) == counts(b)
}
