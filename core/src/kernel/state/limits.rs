//! State mutations and invariants for spending limits, their usage by holds and channels, and time
//! zones.

use std::collections::{BTreeMap, BTreeSet};

use super::tables::State;
use super::undo_journal::Undo;
use crate::format::{ChannelStatus, HoldStatus, Id16, Key32, LimitTarget, LimitWindow, ZERO_ID};
use crate::kernel::rows::{difference, Limit, LimitKey, Mark, Slot, Zone};

/// The windows that a limit on a key, an account or a principal can have.
pub const WINDOWS: [LimitWindow; 3] = [LimitWindow::Day, LimitWindow::Month, LimitWindow::Total];

impl State {
    /// Inserts, replaces or removes a limit, with an undo entry.
    pub fn put_limit(&mut self, key: LimitKey, row: Option<Limit>) {
        let old = self.set_limit(key, row);
        self.journal.note(|| Undo::LimitPut(key, old));
    }

    /// Inserts, replaces or removes a limit without an undo entry. Returns the old row.
    pub fn set_limit(&mut self, key: LimitKey, row: Option<Limit>) -> Option<Limit> {
        let old = match row {
            Some(row) => self.limits.insert(key, row),
            None => self.limits.remove(&key),
        };
        // A limit's owner never changes, so replacing a row needs no index update.
        match (old, row) {
            (None, Some(row)) => {
                self.principals.get_mut(row.owner).limit_count += 1;
                self.limit_owners.insert((row.owner, key));
            }
            (Some(old), None) => {
                self.principals.get_mut(old.owner).limit_count -= 1;
                self.limit_owners.remove(&(old.owner, key));
            }
            _ => {}
        }
        old
    }

    /// Sets or removes the amount that a hold or channel counts against a limit, with an undo
    /// entry.
    pub fn put_mark(&mut self, principal: Slot, key: (Id16, LimitKey), row: Option<Mark>) {
        let old = self.set_mark(principal, key, row);
        self.journal.note(|| Undo::MarkPut(principal, key, old));
    }

    /// Sets or removes the amount that a hold or channel counts against a limit, without an undo
    /// entry. Returns the old row.
    pub fn set_mark(
        &mut self,
        principal: Slot,
        key: (Id16, LimitKey),
        row: Option<Mark>,
    ) -> Option<Mark> {
        let count = &mut self.principals.get_mut(principal).mark_count;
        *count += u32::from(row.is_some());
        let old = match row {
            Some(row) => self.marks.insert(key, row),
            None => self.marks.remove(&key),
        };
        *count -= u32::from(old.is_some());
        if let Some(limit) = self.limits.get_mut(&key.1) {
            let counted = |mark: Option<Mark>| match mark {
                Some(mark) if mark.since_ns == limit.since_ns => mark.amount,
                _ => 0,
            };
            // Never saturates, because marks are part of the limit's usage.
            let others = limit.marked.saturating_sub(counted(old));
            limit.marked = others.saturating_add(counted(row));
        }
        old
    }

    /// Returns whether a confined key has limits, but none in `unit`. `first` is the first key of
    /// its rotation chain.
    pub fn is_shut_out(&self, first: Key32, unit: Id16) -> bool {
        let is_limited = |window| {
            self.limits.contains_key(&LimitKey {
                target: LimitTarget::Key,
                window,
                subject: first,
                unit,
            })
        };
        self.keys.find_row(first).is_some_and(|key| key.is_confined)
            && !WINDOWS.into_iter().any(is_limited)
            && self.limits_of_key(first).next().is_some()
    }

    /// Returns the limits on the rotation chain whose first key is `subject`.
    pub fn limits_of_key(&self, subject: Key32) -> impl Iterator<Item = LimitKey> + '_ {
        let firsts = WINDOWS.map(|window| LimitKey {
            target: LimitTarget::Key,
            window,
            subject,
            unit: ZERO_ID,
        });
        firsts.into_iter().flat_map(|first| {
            let rows = self.limits.range(first..).map(|(limit, _)| *limit);
            rows.take_while(move |limit| {
                LimitKey {
                    unit: ZERO_ID,
                    ..*limit
                } == first
            })
        })
    }

    /// Inserts or replaces a time zone, with an undo entry.
    pub fn put_zone(&mut self, id: Id16, zone: Zone) {
        let old = self.set_zone(id, Some(zone)).map(Box::new);
        self.journal.note(|| Undo::ZonePut(id, old));
    }

    /// Inserts, replaces or removes a zone without an undo entry. Returns the old row.
    pub fn set_zone(&mut self, id: Id16, zone: Option<Zone>) -> Option<Zone> {
        match zone {
            Some(zone) => self.zones.insert(id, zone),
            None => self.zones.remove(&id),
        }
    }

    /// Returns the amounts that a hold or channel counts against each limit.
    pub fn marks_of(&self, pin: Id16) -> impl Iterator<Item = (LimitKey, Mark)> + '_ {
        let from = self.marks.range((pin, LimitKey::LEAST)..);
        from.take_while(move |((id, _), _)| *id == pin)
            .map(|((_, key), mark)| (*key, *mark))
    }

    /// Stops tracking a hold's or channel's limit usage, and subtracts up to `rest` from each
    /// limit's usage.
    #[inline]
    pub fn give_back(&mut self, pin: Id16, payer: Slot, rest: u128) {
        let principal = self.accounts.get(payer).owner;
        if self.principals.get(principal).mark_count > 0 {
            let marks: Vec<_> = self.marks_of(pin).collect();
            for (key, mark) in marks {
                self.uncount(&key, mark.since_ns, mark.amount.min(rest));
                self.put_mark(principal, (pin, key), None);
            }
        }
    }

    /// Lowers what a hold or channel counts against limits on reserved funds (`Held`) to `rest`,
    /// the amount still reserved.
    #[inline]
    pub fn reduce_held_usage(&mut self, pin: Id16, payer: Slot, rest: u128) {
        let principal = self.accounts.get(payer).owner;
        if self.principals.get(principal).mark_count > 0 {
            let marks: Vec<_> = self.marks_of(pin).collect();
            for (key, mark) in marks {
                if key.window == LimitWindow::Held && mark.amount > rest {
                    let paid = difference(
                        mark.amount,
                        rest,
                        "limit mark is less than the amount still reserved",
                    );
                    self.uncount(&key, mark.since_ns, paid);
                    let left = Mark {
                        amount: rest,
                        ..mark
                    };
                    self.put_mark(principal, (pin, key), Some(left));
                }
            }
        }
    }

    /// Subtracts `amount` from a limit's usage, unless its window has since been reset.
    fn uncount(&mut self, key: &LimitKey, since_ns: u64, amount: u128) {
        let Some(&limit) = self.limits.get(key) else {
            return;
        };
        if limit.since_ns == since_ns {
            let used = difference(
                limit.used,
                amount,
                "released amount exceeds the limit's usage",
            );
            self.put_limit(*key, Some(Limit { used, ..limit }));
        }
    }

    pub fn verify_limits(&self, problems: &mut Vec<String>) {
        let mut problem = |holds: bool, what: &str| {
            if !holds {
                problems.push(what.to_owned());
            }
        };
        problem(
            self.is_key_lineage_valid(),
            "key rotation or delegation links are inconsistent",
        );
        let mut marked: BTreeMap<LimitKey, Option<u128>> = BTreeMap::new();
        for ((pin, key), mark) in self.marks.iter() {
            let rest = self.marked_rest(*pin);
            let fits = |rest| key.window != LimitWindow::Held || mark.amount <= rest;
            problem(
                rest.is_some_and(fits),
                "limit mark has no hold or channel that reserves its amount",
            );
            let limit = self.limits.get(key);
            if limit.is_some_and(|limit| limit.since_ns == mark.since_ns) {
                let total = marked.entry(*key).or_insert(Some(0));
                *total = total.and_then(|total| total.checked_add(mark.amount));
            }
        }
        for (key, limit) in self.limits.iter() {
            let marked = marked.get(key).copied().unwrap_or(Some(0));
            let is_held = key.window == LimitWindow::Held;
            let counts = |total: u128| total <= limit.used && (!is_held || total == limit.used);
            problem(
                marked.is_some_and(counts) && self.is_past(limit.since_ns),
                "limit usage is inconsistent with its marks",
            );
            let has_zone = limit.zone == ZERO_ID || self.zones.contains_key(&limit.zone);
            problem(has_zone, "limit refers to an unknown time zone");
            let of_first = key.target != LimitTarget::Key
                || self
                    .keys
                    .find_row(key.subject)
                    .is_some_and(|row| row.line == Slot::MAX);
            problem(
                of_first,
                "limit refers to a key that is not the first in its rotation chain",
            );
        }
        let marked = self.marks.keys().filter_map(|(pin, _)| {
            let hold = self.holds.find_row(*pin)?;
            (hold.status != HoldStatus::Open).then_some((*pin, hold.expires_at_ns))
        });
        let in_grace: BTreeMap<Id16, u64> = marked.collect();
        problem(
            self.in_grace.is_of(in_grace.into_values()),
            "schedule of holds in their grace period is inconsistent",
        );
        let owners = self.limits.iter().map(|(key, row)| (row.owner, *key));
        problem(
            owners.collect::<BTreeSet<_>>() == self.limit_owners,
            "index of limits by principal is inconsistent",
        );
    }

    /// Returns the amount that a hold or channel still reserves, or `None` if it can no longer
    /// count against limits.
    fn marked_rest(&self, pin: Id16) -> Option<u128> {
        if let Some(hold) = self.holds.find_row(pin) {
            return match hold.status {
                HoldStatus::Open => Some(hold.maximum.saturating_sub(hold.captured)),
                _ => {
                    let rules = self.rules_at(hold.expires_at_ns);
                    let allows_late_capture =
                        hold.allows_late_capture(self.terms_of(hold).as_ref(), &rules);
                    allows_late_capture.then_some(0)
                }
            };
        }
        let channel = self.channels.find_row(pin)?;
        let is_open = channel.status != ChannelStatus::Closed;
        is_open.then(|| channel.deposit.saturating_sub(channel.paid))
    }
}
