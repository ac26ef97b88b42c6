//! In-memory netting state of a deferred unit.
//!
//! The open and the closed window each have their own debt matrix, so a cut-off can move it whole.
//! The closed window's net positions are cached, because SETTLE may be retried often.

use std::collections::{BTreeMap, VecDeque};
use std::sync::OnceLock;

use super::checked_math::broken;
use super::correction::Dispute;
use super::debt_matrix::{Pairs, Place};
use super::dispute_index::{Forgotten, Waiting};
use super::table::Slot;
use crate::format::{DisputeStatus, Hash32};

/// (debtor account, creditor account).
pub type Pair = (Slot, Slot);

/// An account that takes part in the netting of a deferred unit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Member {
    /// The account through which net amounts are settled.
    pub settlement: Slot,
    /// Maximum net debit, from the member's last JOIN. 0 once the member has failed.
    pub maximum: u128,
    pub has_failed: bool,
    pub place: Place,
}

/// A member's net position in a window. At most one of `owes` and `due` is nonzero.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Position {
    pub account: Slot,
    pub place: Place,
    pub owes: u128,
    pub due: u128,
}

/// The saved state of an open window, used to undo a cut-off.
pub struct OpenWindow {
    pub opened_at: u64,
    pub pairs: Pairs,
    pub forgotten: Forgotten,
}

/// A netting window that has been cut off and awaits settlement.
#[derive(Debug, Clone)]
pub struct ClosedWindow {
    pub closed_at_ns: u64,
    pub pairs: Pairs,
    /// The members' net positions, sorted by account ID.
    pub positions: Vec<Position>,
    /// Cached hash of the positions, which a SETTLE record must match.
    pub positions_hash: OnceLock<Hash32>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SettledWindow {
    pub number: u64,
    pub closed_at_ns: u64,
    pub settled_at_ns: u64,
    pub gross: u128,
    pub moved: u128,
}

/// The members, windows and debts of one deferred unit.
#[derive(Debug, Clone)]
pub struct Netting {
    /// The unit in which net amounts are paid.
    pub settlement: Slot,
    pub open_window: u64,
    /// Sequence number at which the open window began.
    pub opened_at: u64,
    pub open: Pairs,
    pub closed: Option<ClosedWindow>,
    /// Recently settled windows, oldest first.
    pub settled: VecDeque<SettledWindow>,
    pub members: BTreeMap<Slot, Member>,
    /// The account at each debt matrix index, or `Slot::MAX` if the index is free.
    accounts: Vec<Slot>,
    pub waiting: Waiting,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Side {
    Open,
    Closed,
}

impl Netting {
    pub fn new(settlement: Slot, open_window: u64, opened_at: u64) -> Self {
        Self {
            settlement,
            open_window,
            opened_at,
            open: Pairs::default(),
            closed: None,
            settled: VecDeque::new(),
            members: BTreeMap::new(),
            accounts: Vec::new(),
            waiting: Waiting::default(),
        }
    }

    pub fn pairs_mut(&mut self, side: Side) -> &mut Pairs {
        match (side, &mut self.closed) {
            (Side::Open, _) => &mut self.open,
            (Side::Closed, Some(closed)) => &mut closed.pairs,
            (Side::Closed, None) => broken("no closed netting window"),
        }
    }

    /// Returns a member's index in the debt matrix. Panics for a non-member.
    #[inline]
    pub fn place_of(&self, account: Slot) -> Place {
        match self.members.get(&account) {
            Some(member) => member.place,
            None => broken("debt refers to an account that is not a netting member"),
        }
    }

    /// Returns the lowest unused index in the debt matrix.
    pub fn free_place(&self) -> Place {
        let is_free = |&place: &Place| {
            let account = self.accounts.get(usize::from(place));
            account.is_none_or(|&slot| slot == Slot::MAX)
        };
        (0..=Place::MAX)
            .find(is_free)
            .unwrap_or_else(|| broken("deferred unit has too many members"))
    }

    /// Inserts, replaces or removes a member and returns the previous value.
    pub fn set_member(&mut self, account: Slot, member: Option<Member>) -> Option<Member> {
        let before = match member {
            Some(member) => self.members.insert(account, member),
            None => self.members.remove(&account),
        };
        if let Some(before) = before {
            self.accounts[usize::from(before.place)] = Slot::MAX;
        }
        if let Some(member) = member {
            let at = usize::from(member.place);
            if self.accounts.len() <= at {
                self.accounts.resize(at + 1, Slot::MAX);
            }
            self.accounts[at] = account;
        }
        before
    }

    /// Iterates over the debts in `pairs`, keyed by account instead of matrix index.
    pub fn by_account<'a>(&'a self, pairs: &'a Pairs) -> impl Iterator<Item = (Pair, u128)> + 'a {
        pairs.iter().map(|(debtor, creditor, amount)| {
            let pair = (self.account_at(debtor), self.account_at(creditor));
            (pair, amount)
        })
    }

    /// Iterates over the debts of the open window, then of the closed window.
    pub fn all_pairs(&self) -> impl Iterator<Item = (Pair, u128)> + '_ {
        let closed = self.closed.iter();
        let closed = closed.flat_map(|closed| self.by_account(&closed.pairs));
        self.by_account(&self.open).chain(closed)
    }

    /// Returns whether a member owes or is owed anything in an unsettled window.
    pub fn has_pair_of(&self, account: Slot) -> bool {
        let place = self.place_of(account);
        let closed = self.closed.iter().map(|closed| &closed.pairs);
        closed
            .chain([&self.open])
            .any(|pairs| pairs.sides_of(place) != (0, 0))
    }

    pub fn account_at(&self, place: Place) -> Slot {
        self.accounts[usize::from(place)]
    }

    /// Returns whether the next cut-off must consider a dispute.
    ///
    /// This is the case if it was rolled over, or may hold back a payment made in the open window.
    /// `since` is the window in which it started waiting, or 0.
    pub fn waits_for(&self, dispute: &Dispute, since: u64) -> bool {
        let is_open = dispute.status == DisputeStatus::Open && !dispute.is_repeated;
        let is_new = dispute.cited.sequence > self.opened_at && is_open;
        self.has_rolled(since) || is_new
    }

    /// Returns whether a dispute waiting since window `since` has been rolled over.
    pub fn has_rolled(&self, since: u64) -> bool {
        since > 0 && since < self.open_window
    }

    /// Returns whether the open window has a debt that the dispute can hold back.
    pub fn can_wait_for(&self, dispute: &Dispute) -> bool {
        let sides = [dispute.cited.payer, dispute.cited.payee];
        let [Some(debtor), Some(creditor)] = sides.map(|side| self.members.get(&side)) else {
            return false;
        };
        let (debtor, creditor) = (debtor.place, creditor.place);
        let has_room = self.waiting.has_room(debtor, creditor, dispute.disputed);
        has_room && self.open.get(debtor, creditor) > 0
    }

    /// Returns the window since which a dispute waits and its parties' matrix indexes.
    pub fn wait(&self, dispute: &Dispute, since: u64) -> Option<(u64, [Place; 2])> {
        let is_rolled = self.has_rolled(since);
        let since = if is_rolled { since } else { self.open_window };
        let sides = [dispute.cited.payer, dispute.cited.payee];
        self.waits_for(dispute, since)
            .then(|| (since, sides.map(|side| self.place_of(side))))
    }
}

/// Returns a window's gross debt and the net amount to settle, both saturating.
pub fn figures_of(pairs: &Pairs, positions: &[Position]) -> [u128; 2] {
    let dues = positions.iter().map(|position| position.due);
    [pairs.gross(), dues.fold(0, u128::saturating_add)]
}
