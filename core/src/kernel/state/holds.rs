//! State mutations for holds and channels.

use super::tables::State;
use super::undo_journal::Undo;
use crate::format::{table, ChannelStatus, HoldStatus};
use crate::kernel::rows::{broken, Channel, Hold, Slot};

impl State {
    /// Inserts an open hold. The caller updates the balances.
    pub fn insert_hold(&mut self, hold: Hold) {
        let slot = self.holds.insert(hold);
        self.enter_open_hold(slot);
        self.journal.note(|| Undo::HoldInserted(slot));
    }

    /// Adds a hold to the indexes and counters of open holds.
    pub fn enter_open_hold(&mut self, slot: Slot) {
        let hold = *self.holds.get(slot);
        self.expiries.insert(hold.expires_at_ns, hold.id, slot);
        self.enter_parties(table::HOLD, hold.id, [hold.payer, hold.payee]);
        self.payer_principal(hold.payer).pin_count += 1;
        let payee = self.accounts.get(hold.payee).owner;
        self.principals.get_mut(payee).incoming_hold_count += 1;
    }

    /// Removes a hold from the indexes and counters of open holds.
    pub fn leave_open_hold(&mut self, slot: Slot) {
        let hold = *self.holds.get(slot);
        self.expiries.remove(hold.expires_at_ns, hold.id);
        self.leave_parties(table::HOLD, hold.id, [hold.payer, hold.payee]);
        self.payer_principal(hold.payer).pin_count -= 1;
        let payee = self.accounts.get(hold.payee).owner;
        self.principals.get_mut(payee).incoming_hold_count -= 1;
    }

    /// Removes a hold with its pricing terms, grant shares and destination. Does not remove it from
    /// the deadline queues.
    pub fn remove_hold(&mut self, slot: Slot) {
        let Hold {
            terms,
            shares,
            destination,
            ..
        } = *self.holds.get(slot);
        if terms != Slot::MAX {
            self.terms.remove(terms);
        }
        if shares != Slot::MAX {
            self.shares.remove(shares);
        }
        if destination != Slot::MAX {
            self.destinations.remove(destination);
        }
        self.holds.remove(slot);
    }

    /// Stores which record on the other ledger delivered a cross-ledger hold's payment. Called once
    /// per hold.
    pub fn set_delivered(&mut self, destination: Slot, delivered: u64) {
        self.destinations.get_mut(destination).delivered = delivered;
        self.journal.note(|| Undo::Delivered(destination));
    }

    /// Sets an open hold's maximum and expiry. The caller updates the balances.
    pub fn extend_hold(&mut self, slot: Slot, maximum: u128, expires_at_ns: u64) {
        let hold = self.holds.get_mut(slot);
        self.journal.note(|| Undo::HoldChanged(slot, *hold));
        let before = *hold;
        hold.maximum = maximum;
        hold.expires_at_ns = expires_at_ns;
        self.expiries.remove(before.expires_at_ns, before.id);
        self.expiries.insert(expires_at_ns, before.id, slot);
    }

    /// Sets a hold's captured total. The caller updates the balances.
    pub fn set_captured(&mut self, slot: Slot, captured: u128) {
        let hold = self.holds.get_mut(slot);
        self.journal.note(|| Undo::HoldChanged(slot, *hold));
        hold.captured = captured;
        let hold = *hold;
        self.reduce_held_usage(hold.id, hold.payer, hold.rest());
    }

    pub fn take_hold(&mut self, slot: Slot) {
        let hold = self.holds.get_mut(slot);
        self.journal.note(|| Undo::HoldChanged(slot, *hold));
        hold.is_taken = true;
    }

    /// Ends an open hold. The caller updates the balances.
    pub fn end_hold(&mut self, slot: Slot, status: HoldStatus, t: u64) {
        let hold = self.holds.get_mut(slot);
        if hold.status != HoldStatus::Open {
            broken("hold has already ended");
        }
        self.journal.note(|| Undo::HoldChanged(slot, *hold));
        hold.status = status;
        hold.ended_at_ns = t;
        let hold = *hold;
        self.leave_open_hold(slot);
        self.ended.push_back(slot);
        let rules = self.rules_at(hold.expires_at_ns);
        if hold.allows_late_capture(self.terms_of(&hold).as_ref(), &rules) {
            self.begin_grace(slot);
        } else {
            self.release_uncharged_usage(slot);
            self.release_mandate_usage(slot);
        }
    }

    /// Starts the period in which an expired hold can still be captured and still counts against
    /// spending limits.
    pub fn begin_grace(&mut self, slot: Slot) {
        let hold = *self.holds.get(slot);
        self.reduce_held_usage(hold.id, hold.payer, 0);
        self.schedule_end_of_grace(slot);
    }

    /// Schedules the release of what an expired hold counts against spending limits, if anything.
    pub fn schedule_end_of_grace(&mut self, slot: Slot) {
        let hold = *self.holds.get(slot);
        if self.is_marked(&hold) {
            self.in_grace.insert(hold.expires_at_ns, hold.id, slot);
        }
    }

    /// Closes an expired hold, and returns what it has not charged to its limits and its mandate.
    pub fn end_grace(&mut self, slot: Slot, status: HoldStatus) {
        // Noted first, so that a rollback has restored the marks when it reaches this entry.
        self.journal.note(|| Undo::GraceEnded(slot));
        self.release_uncharged_usage(slot);
        self.release_mandate_usage(slot);
        self.holds.get_mut(slot).status = status;
    }

    /// Subtracts the uncharged part of an ended hold from the usage of its spending limits.
    pub fn release_uncharged_usage(&mut self, slot: Slot) {
        let hold = *self.holds.get(slot);
        if self.is_marked(&hold) {
            let (debt_limit, beyond) = self
                .terms_of(&hold)
                .map_or((0, 0), |terms| (terms.debt_limit, terms.beyond));
            // Saturating is safe: no limit has counted more than u128::MAX.
            let promised = hold.rest().saturating_add(debt_limit);
            self.give_back(hold.id, hold.payer, promised.saturating_sub(beyond));
        }
        self.in_grace.remove(hold.expires_at_ns, hold.id);
    }

    #[inline]
    fn is_marked(&self, hold: &Hold) -> bool {
        let owner = self.accounts.get(hold.payer).owner;
        self.principals.get(owner).mark_count > 0 && self.marks_of(hold.id).next().is_some()
    }

    /// Inserts a channel. The caller updates the balances.
    pub fn insert_channel(&mut self, channel: Channel) {
        let slot = self.channels.insert(channel);
        self.enter_channel(slot);
        self.journal.note(|| Undo::ChannelInserted(slot));
    }

    /// Updates a channel that is not closed, with an undo entry.
    ///
    /// Its ID and accounts must not change. The caller updates the balances.
    pub fn change_channel(&mut self, slot: Slot, channel: Channel) {
        let before = *self.channels.get(slot);
        if before.status == ChannelStatus::Closed {
            broken("channel is already closed");
        }
        self.journal.note(|| Undo::ChannelChanged(slot, before));
        self.rewrite_channel(slot, channel);
    }

    /// Updates a channel and its indexes, without an undo entry.
    pub fn rewrite_channel(&mut self, slot: Slot, channel: Channel) {
        self.leave_channel(slot);
        *self.channels.get_mut(slot) = channel;
        self.enter_channel(slot);
    }

    /// Adds a channel to the deadline queue and the counter that match its status.
    pub fn enter_channel(&mut self, slot: Slot) {
        let channel = *self.channels.get(slot);
        match channel.status {
            ChannelStatus::Open => {}
            ChannelStatus::Closing => {
                self.closings.insert(channel.closes_at_ns, channel.id, slot);
            }
            ChannelStatus::Closed => self.closed.insert(channel.ended_at_ns, channel.id, slot),
        }
        if channel.status != ChannelStatus::Closed {
            self.payer_principal(channel.payer).pin_count += 1;
        }
    }

    /// Removes a channel from the deadline queue and the counter that match its status.
    pub fn leave_channel(&mut self, slot: Slot) {
        let channel = *self.channels.get(slot);
        match channel.status {
            ChannelStatus::Open => {}
            ChannelStatus::Closing => self.closings.remove(channel.closes_at_ns, channel.id),
            ChannelStatus::Closed => self.closed.remove(channel.ended_at_ns, channel.id),
        }
        if channel.status != ChannelStatus::Closed {
            self.payer_principal(channel.payer).pin_count -= 1;
        }
    }

    /// Closes a channel, releases the unpaid deposit and returns that amount.
    pub fn close_channel(&mut self, slot: Slot, t: u64) -> u128 {
        let channel = *self.channels.get(slot);
        let rest = channel.rest();
        self.free_pending((&channel).into(), rest);
        let closed = Channel {
            closes_at_ns: 0,
            status: ChannelStatus::Closed,
            ended_at_ns: t,
            ..channel
        };
        self.change_channel(slot, closed);
        self.give_back(channel.id, channel.payer, rest);
        rest
    }
}
