//! An index of the disputes that must be considered when the open netting window closes.
//!
//! Held-back amounts are pre-summed per payer and payee, so a cut-off takes the same time for ten
//! disputes as for a million. A cut-off writes no dispute rows: whether a dispute was rolled over
//! is derived from the window in which it started waiting, and disputes that no longer hold
//! anything back are dropped in bulk.

use std::collections::BTreeMap;

use super::checked_math::sum;
use super::correction::Dispute;
use super::debt_matrix::{Cut, KnownCuts, Pairs, Place};
use super::table::Slot;
use crate::format::DisputeStatus;

/// (payer account, payee account, cited sequence number).
type Key = (Slot, Slot, u64);

/// One payer's disputes with one payee, by the payment's sequence number. The oldest dispute holds
/// back debt first.
type OfPair = BTreeMap<u64, Holding>;

/// An open dispute that holds back part of a debt from netting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Holding {
    /// The netting window in which the dispute was added to the index.
    since: u64,
    /// Debt matrix indexes of the payer and the payee.
    places: [Place; 2],
    disputed: u128,
    deadline: Deadline,
}

/// A deadline in nanoseconds, and a serial number that makes it unique.
type Deadline = (u64, u64);

/// Disputes that no longer hold back any debt, each with the netting window in which it was
/// indexed.
pub type Over = BTreeMap<Key, u64>;

#[derive(Debug, Clone, Default)]
pub struct Waiting {
    /// The disputes that hold back debt, by payer and payee. No inner map is empty.
    holding: BTreeMap<[Slot; 2], OfPair>,
    /// Total number of disputes in `holding`.
    count: usize,
    /// Disputes by deadline. May contain stale entries.
    deadlines: BTreeMap<Deadline, Key>,
    /// The next serial number for a deadline.
    deadline_count: u64,
    /// The time passed to the last call of `lapse`.
    lapsed_ns: u64,
    /// Total disputed amount for each payer and payee.
    disputed: Pairs,
    over: Over,
    known: KnownCuts,
}

/// The disputes dropped from the index when a netting window closed, saved for rollback.
pub struct Forgotten {
    over: Over,
    /// Open disputes that had no debt left to hold back.
    idle: Vec<Idle>,
}

/// The open disputes of one payer and payee that had no debt left to hold back.
struct Idle {
    pair: [Slot; 2],
    disputes: OfPair,
    disputed: u128,
    /// The earliest deadline among `disputes`.
    due_ns: u64,
}

fn key_of(dispute: &Dispute) -> Key {
    let cited = &dispute.cited;
    (cited.payer, cited.payee, cited.sequence)
}

impl Waiting {
    pub fn len(&self) -> usize {
        self.count + self.over.len()
    }

    /// Returns the sequence numbers of the payments that a payer's indexed disputes refer to.
    pub fn of_payer(&self, payer: Slot) -> impl Iterator<Item = u64> + '_ {
        let pairs = self.holding.range([payer, 0]..=[payer, Slot::MAX]);
        let over = (payer, 0, 0)..=(payer, Slot::MAX, u64::MAX);
        let holding = pairs.flat_map(|(_, own)| own.keys().copied());
        holding.chain(self.over.range(over).map(|(key, _)| key.2))
    }

    /// Returns the netting window in which a dispute was indexed, or `None` if it is not in the
    /// index.
    pub fn since(&self, dispute: &Dispute) -> Option<u64> {
        let key = key_of(dispute);
        let holding = self.holding_of(key).map(|holding| holding.since);
        holding.or_else(|| self.over.get(&key).copied())
    }

    /// Adds a dispute to the index. `since` is the netting window in which it was first indexed.
    pub fn enter(&mut self, dispute: &Dispute, (since, places): (u64, [Place; 2])) {
        let key = key_of(dispute);
        if dispute.is_repeated || dispute.status != DisputeStatus::Open {
            self.over.insert(key, since);
            return;
        }
        let holding = Holding {
            since,
            places,
            disputed: dispute.disputed,
            deadline: (dispute.deadline_ns, self.deadline_count),
        };
        self.deadline_count += 1;
        self.deadlines.insert(holding.deadline, key);
        let own = BTreeMap::from([(key.2, holding)]);
        self.hold([key.0, key.1], own, holding.disputed);
    }

    /// Removes a dispute if it is present.
    pub fn leave(&mut self, dispute: &Dispute) {
        let key = key_of(dispute);
        if self.over.remove(&key).is_none() {
            self.let_go(key);
        }
    }

    /// Releases the debt held back by disputes whose deadline is at or before `t`.
    ///
    /// Not journaled, because log time never goes back.
    pub fn lapse(&mut self, t: u64) {
        self.lapsed_ns = t;
        while let Some(first) = self
            .deadlines
            .first_entry()
            .filter(|first| first.key().0 <= t)
        {
            let (deadline, key) = first.remove_entry();
            if self.is_due(deadline, key) {
                if let Some(holding) = self.let_go(key) {
                    self.over.insert(key, holding.since);
                }
            }
        }
    }

    /// Returns whether `amount` can be added to the disputed totals without overflow.
    pub fn has_room(&self, debtor: Place, creditor: Place, amount: u128) -> bool {
        self.disputed.has_room(debtor, creditor, amount)
    }

    /// Splits the open netting window's debts into disputed debts to hold back and debts to settle.
    ///
    /// `may_return` means that the envelope can be rolled back, so the cache is kept for a retry.
    pub fn cut(&mut self, open: &Pairs, may_return: bool) -> Cut {
        let cut = open.cut(&self.disputed, &mut self.known);
        if !may_return {
            self.known = KnownCuts::default();
        }
        cut
    }

    /// Removes and returns the disputes that held back no debt when the netting window closed.
    ///
    /// `short` lists the account pairs whose disputed amount exceeded their debt, with that debt.
    pub fn forget(&mut self, short: &[([Slot; 2], u128)]) -> Forgotten {
        let mut idle = Vec::new();
        for &(pair, left) in short {
            let Some(own) = self.holding.get_mut(&pair) else {
                continue;
            };
            let Some([debtor, creditor]) = own.values().next().map(|first| first.places) else {
                continue;
            };
            // Earlier disputes hold back the available debt first.
            let all = self.disputed.get(debtor, creditor);
            let (mut rest, mut first, mut due_ns) = (all, None, u64::MAX);
            for (&cited, last) in own.iter().rev() {
                if rest - last.disputed < left {
                    break;
                }
                rest -= last.disputed;
                due_ns = due_ns.min(last.deadline.0);
                first = Some(cited);
            }
            let Some(first) = first else {
                continue;
            };
            let disputes = own.split_off(&first);
            if own.is_empty() {
                self.holding.remove(&pair);
            }
            self.count -= disputes.len();
            self.disputed.set(debtor, creditor, rest);
            idle.push(Idle {
                pair,
                disputes,
                disputed: all - rest,
                due_ns,
            });
        }
        Forgotten {
            over: std::mem::take(&mut self.over),
            idle,
        }
    }

    /// Undoes [`Self::forget`].
    pub fn remember(&mut self, forgotten: Forgotten) {
        // Some of them may have lapsed in the meantime.
        self.over.extend(forgotten.over);
        for idle in forgotten.idle {
            if idle.due_ns <= self.lapsed_ns {
                let [payer, payee] = idle.pair;
                let all = idle.disputes.iter();
                let due = all.map(|(&cited, last)| (last.deadline, (payer, payee, cited)));
                self.deadlines.extend(due);
            }
            self.hold(idle.pair, idle.disputes, idle.disputed);
        }
    }

    /// Returns whether two indexes are equivalent at time `t`.
    pub fn equals(&self, other: &Self, t: u64) -> bool {
        let [(own, own_due), (other, other_due)] = [self, other].map(|waiting| {
            let mut waiting = waiting.clone();
            waiting.lapse(t);
            let all = std::mem::take(&mut waiting.deadlines).into_iter();
            let due = all.filter(|&(deadline, key)| waiting.is_due(deadline, key));
            let mut due: Vec<_> = due.map(|((ns, _), key)| (ns, key)).collect();
            due.sort_unstable();
            let all = waiting.holding.values_mut().flat_map(BTreeMap::values_mut);
            all.for_each(|holding| holding.deadline.1 = 0);
            (waiting, due)
        });
        own.holding == other.holding
            && own_due == other_due
            && own.over == other.over
            && own.disputed.iter().eq(other.disputed.iter())
    }

    fn holding_of(&self, (payer, payee, cited): Key) -> Option<&Holding> {
        self.holding.get(&[payer, payee])?.get(&cited)
    }

    /// Returns whether an entry of `deadlines` still belongs to an open dispute.
    fn is_due(&self, deadline: Deadline, key: Key) -> bool {
        let holding = self.holding_of(key);
        holding.is_some_and(|holding| holding.deadline == deadline)
    }

    /// Adds disputes between one payer and payee whose amounts total `disputed`.
    fn hold(&mut self, pair: [Slot; 2], mut more: OfPair, disputed: u128) {
        if let Some([debtor, creditor]) = more.values().next().map(|first| first.places) {
            let before = self.disputed.get(debtor, creditor);
            let after = sum(before, disputed, "total disputed amount overflows u128");
            self.disputed.set(debtor, creditor, after);
            self.count += more.len();
            self.holding.entry(pair).or_default().append(&mut more);
        }
    }

    fn let_go(&mut self, (payer, payee, cited): Key) -> Option<Holding> {
        let own = self.holding.get_mut(&[payer, payee])?;
        let holding = own.remove(&cited)?;
        if own.is_empty() {
            self.holding.remove(&[payer, payee]);
        }
        self.count -= 1;
        self.deadlines.remove(&holding.deadline);
        let [debtor, creditor] = holding.places;
        let before = self.disputed.get(debtor, creditor);
        self.disputed
            .set(debtor, creditor, before - holding.disputed);
        Some(holding)
    }
}
