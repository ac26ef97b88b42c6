//! State mutations and invariants for netting.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;

use hashbrown::HashMap;

use super::journal::{NettingUndo, Undo};
use super::tables::State;
use crate::format::limits::MAX_SETTLED_WINDOWS;
use crate::format::{account_flag, Id16};
use crate::kernel::rows::{
    broken, sum, ClosedWindow, Cut, Dispute, Member, Netting, OpenWindow, Pair, Pairs, Place,
    Places, Position, SettledWindow, Side, Slot, Waiting,
};

impl State {
    /// Returns a unit's netting state. Panics if the unit is not deferred.
    pub fn netting_of(&self, unit: Slot) -> &Netting {
        self.netting
            .get(&unit)
            .unwrap_or_else(|| broken("netting state not found: the unit is not deferred"))
    }

    fn netting_mut(&mut self, unit: Slot) -> &mut Netting {
        self.netting
            .get_mut(&unit)
            .unwrap_or_else(|| broken("netting state not found: the unit is not deferred"))
    }

    pub fn is_member(&self, account: Slot) -> bool {
        let unit = self.accounts.get(account).unit;
        let netting = self.netting.get(&unit);
        netting.is_some_and(|netting| netting.members.contains_key(&account))
    }

    /// Adds a debt between two members to the open window.
    #[inline(never)]
    pub fn owe(&mut self, debtor: Slot, creditor: Slot, amount: u128) {
        let unit = self.accounts.get(debtor).unit;
        let netting = self.netting_mut(unit);
        let pair = (netting.place_of(debtor), netting.place_of(creditor));
        let before = netting.open.get(pair.0, pair.1);
        let after = sum(before, amount, "debt between two members overflows u128");
        netting.open.set(pair.0, pair.1, after);
        self.journal
            .note(|| Undo::Netting(NettingUndo::PairSet(unit, pair, before)));
    }

    pub fn undo_debt(&mut self, unit: Slot, (debtor, creditor): (Place, Place), before: u128) {
        self.netting_mut(unit).open.set(debtor, creditor, before);
    }

    /// Inserts, replaces or removes a netting member, with an undo entry.
    pub fn put_member(&mut self, unit: Slot, account: Slot, member: Option<Member>) {
        let before = self.rewrite_member(unit, account, member);
        self.journal
            .note(|| Undo::Netting(NettingUndo::MemberPut(unit, account, before)));
    }

    pub fn rewrite_member(
        &mut self,
        unit: Slot,
        account: Slot,
        member: Option<Member>,
    ) -> Option<Member> {
        self.netting_mut(unit).set_member(account, member)
    }

    /// Sets the highest maximum debit that the issuer allows for an account.
    pub fn put_admission(&mut self, account: Id16, highest: u128) {
        let before = self.admissions.insert(account, highest);
        self.journal
            .note(|| Undo::Netting(NettingUndo::AdmissionPut(account, before)));
    }

    pub fn undo_admission(&mut self, account: Id16, before: Option<u128>) {
        match before {
            Some(highest) => self.admissions.insert(account, highest),
            None => self.admissions.remove(&account),
        };
    }

    /// Returns the nonzero net positions, sorted by account ID, from each member's totals.
    ///
    /// `sides` returns (total owed, total due) for a debt matrix index.
    pub fn positions_in(
        &self,
        netting: &Netting,
        sides: impl Fn(Place) -> (u128, u128),
    ) -> Vec<Position> {
        let members = netting.members.iter();
        let mut positions: Vec<Position> = members
            .filter_map(|(&account, &Member { place, .. })| {
                let (debts, dues) = sides(place);
                (debts != dues).then_some(Position {
                    account,
                    place,
                    owes: debts.saturating_sub(dues),
                    due: dues.saturating_sub(debts),
                })
            })
            .collect();
        positions.sort_unstable_by_key(|position| self.accounts.get(position.account).id);
        positions
    }

    /// Computes how a cut-off at time `t` splits the open window's debts.
    pub fn cut(&mut self, unit: Slot, t: u64) -> Cut {
        let may_return = self.journal.is_on;
        let netting = self.netting_mut(unit);
        netting.waiting.lapse(t);
        netting.waiting.cut(&netting.open, may_return)
    }

    /// Closes the open window and opens the next one with the held-back debts.
    pub fn cut_off(&mut self, unit: Slot, (sequence, t): (u64, u64), cut: Cut) {
        let netting = self.netting_mut(unit);
        let short = cut.short.iter().map(|&(debtor, creditor, left)| {
            let pair = [debtor, creditor].map(|place| netting.account_at(place));
            (pair, left)
        });
        let short: Vec<_> = short.collect();
        let before = OpenWindow {
            opened_at: std::mem::replace(&mut netting.opened_at, sequence),
            pairs: std::mem::replace(&mut netting.open, cut.held),
            forgotten: netting.waiting.forget(&short),
        };
        netting.closed = Some(ClosedWindow {
            closed_at_ns: t,
            pairs: cut.closed,
            positions: Vec::new(),
            positions_hash: OnceLock::new(),
        });
        netting.open_window += 1;
        self.journal
            .note(|| Undo::Netting(NettingUndo::WindowClosed(unit, Box::new(before))));
    }

    pub fn undo_cut_off(&mut self, unit: Slot, before: OpenWindow) {
        let netting = self.netting_mut(unit);
        netting.closed = None;
        netting.open = before.pairs;
        netting.open_window -= 1;
        netting.opened_at = before.opened_at;
        netting.waiting.remember(before.forgotten);
    }

    /// Moves all debts of the members in `gone` from the closed window to the open one.
    pub fn roll_over(&mut self, unit: Slot, gone: &Places) {
        let netting = self.netting_mut(unit);
        let open = netting.open.clone();
        let closed = netting.pairs_mut(Side::Closed);
        let before = [open, closed.clone()];
        let leaving = closed.take(gone);
        netting.open.add(leaving);
        self.journal
            .note(|| Undo::Netting(NettingUndo::RolledOver(unit, Box::new(before))));
    }

    pub fn undo_roll_over(&mut self, unit: Slot, [open, closed]: [Pairs; 2]) {
        let netting = self.netting_mut(unit);
        netting.open = open;
        *netting.pairs_mut(Side::Closed) = closed;
    }

    /// Replaces the closed window's net positions, with an undo entry.
    pub fn set_positions(&mut self, unit: Slot, positions: Vec<Position>) {
        let before = self.rewrite_positions(unit, positions);
        self.journal
            .note(|| Undo::Netting(NettingUndo::PositionsSet(unit, before)));
    }

    pub fn rewrite_positions(&mut self, unit: Slot, positions: Vec<Position>) -> Vec<Position> {
        match &mut self.netting_mut(unit).closed {
            Some(closed) => {
                closed.positions_hash.take();
                std::mem::replace(&mut closed.positions, positions)
            }
            None => broken("no closed netting window to set positions for"),
        }
    }

    /// Replaces the closed window with its settlement summary.
    pub fn end_window(&mut self, unit: Slot, settled: SettledWindow) {
        let netting = self.netting_mut(unit);
        let Some(closed) = netting.closed.take() else {
            broken("no closed window to settle");
        };
        netting.settled.push_back(settled);
        let is_full = netting.settled.len() > MAX_SETTLED_WINDOWS;
        let forgotten = if is_full {
            netting.settled.pop_front()
        } else {
            None
        };
        self.journal.note(|| {
            Undo::Netting(NettingUndo::WindowSettled(
                unit,
                Box::new(closed),
                forgotten,
            ))
        });
    }

    pub fn undo_end_window(
        &mut self,
        unit: Slot,
        closed: ClosedWindow,
        forgotten: Option<SettledWindow>,
    ) {
        let netting = self.netting_mut(unit);
        netting.closed = Some(closed);
        netting.settled.pop_back();
        if let Some(forgotten) = forgotten {
            netting.settled.push_front(forgotten);
        }
    }

    /// Returns the unit of a disputed payment if that unit is deferred.
    pub fn deferred_unit_of(&self, row: &Dispute) -> Option<Slot> {
        let payer = self.accounts.get(row.cited.payer);
        payer.is(account_flag::DEFERRED).then_some(payer.unit)
    }

    pub fn verify_netting(&self, problems: &mut Vec<String>) {
        let mut problem = |holds: bool, what: &str| {
            if !holds {
                problems.push(what.to_owned());
            }
        };
        problem(
            self.are_waiting(),
            "index of disputes waiting for netting is inconsistent",
        );
        let mut of_units: HashMap<Slot, Vec<Slot>> = HashMap::new();
        for slot in self.accounts.slots() {
            let account = self.accounts.get(slot);
            let is_deferred = self.netting.contains_key(&account.unit);
            if is_deferred {
                of_units.entry(account.unit).or_default().push(slot);
            }
            let is_flagged = account.is(account_flag::DEFERRED);
            let is_issuance = account.is(account_flag::ISSUANCE);
            problem(
                is_flagged == (is_deferred && !is_issuance),
                "account's DEFERRED flag does not match its unit",
            );
        }
        for (&unit, netting) in &self.netting {
            let accounts = of_units.get(&unit).map_or(&[][..], Vec::as_slice);
            let what = self.netting_violation(unit, netting, accounts);
            problem(what.is_none(), what.unwrap_or_default());
        }
    }

    /// Returns whether each unit's dispute index matches one rebuilt from the disputes.
    fn are_waiting(&self) -> bool {
        let units = self.netting.keys();
        let mut waiting: BTreeMap<Slot, Waiting> =
            units.map(|&unit| (unit, Waiting::default())).collect();
        for dispute in self.disputes.values() {
            let unit = self.deferred_unit_of(dispute);
            if let Some((unit, netting)) = unit.and_then(|unit| self.netting.get_key_value(&unit)) {
                let since = netting.waiting.since(dispute).unwrap_or(0);
                let wait = netting.wait(dispute, since);
                let waiting = waiting.entry(*unit).or_default();
                wait.into_iter()
                    .for_each(|wait| waiting.enter(dispute, wait));
            }
        }
        let now = self.min_next_timestamp_ns;
        self.netting
            .iter()
            .all(|(unit, netting)| netting.waiting.equals(&waiting[unit], now))
    }

    /// Returns the first violated netting invariant of a unit, if any.
    ///
    /// `accounts` lists all accounts in the unit.
    fn netting_violation(
        &self,
        unit: Slot,
        netting: &Netting,
        accounts: &[Slot],
    ) -> Option<&'static str> {
        let has_members = |((debtor, creditor), amount): (Pair, u128)| {
            let members = &netting.members;
            amount > 0
                && debtor != creditor
                && members.contains_key(&debtor)
                && members.contains_key(&creditor)
        };
        if !netting.all_pairs().all(has_members) {
            return Some("debt pair is zero or is not between two netting members");
        }
        let closed = netting.closed.iter().map(|closed| &closed.pairs);
        if !closed.chain([&netting.open]).all(Pairs::is_even) {
            return Some("amounts owed and due in a deferred unit do not match");
        }
        let mut sides: HashMap<Slot, (u128, u128)> = HashMap::new();
        for ((debtor, creditor), amount) in netting.all_pairs() {
            sides.entry(debtor).or_default().0 += amount;
            sides.entry(creditor).or_default().1 += amount;
        }
        let is_exact = accounts.iter().all(|slot| {
            let account = self.accounts.get(*slot);
            let (owes, due) = sides.get(slot).copied().unwrap_or_default();
            account.debits_posted.abs_diff(account.credits_posted) == owes.abs_diff(due)
                && (account.debits_posted > account.credits_posted) == (owes > due)
        });
        if !is_exact {
            return Some("unsettled debts do not match an account's balance");
        }
        let closed = netting.closed.as_ref();
        let is_known = closed.is_none_or(|closed| {
            closed.positions == self.positions_in(netting, |at| closed.pairs.sides_of(at))
                && self.is_past(closed.closed_at_ns)
        });
        if !is_known {
            return Some("closed window's net positions do not match its debts");
        }
        if !self.are_last_windows(netting) {
            return Some("settled windows are inconsistent or are not the most recent ones");
        }
        let mut settlements = BTreeSet::new();
        let is_fitting = netting.members.iter().all(|(&slot, member)| {
            let account = self.accounts.get(slot);
            let settlement = self.accounts.get(member.settlement);
            account.unit == unit
                && account.is(account_flag::DEFERRED)
                && !account.is(account_flag::CLOSED)
                && account.owner == settlement.owner
                && settlement.unit == netting.settlement
                && !settlement.is(account_flag::ISSUANCE)
                && account.credit_limit >= member.maximum
                && settlements.insert(member.settlement)
        });
        (!is_fitting).then_some("netting member is inconsistent with its accounts")
    }

    fn are_last_windows(&self, netting: &Netting) -> bool {
        let last = netting.open_window - 1 - u64::from(netting.closed.is_some());
        let count = netting.settled.len() as u64;
        let are_numbered = netting.settled.iter().zip(0..).all(|(window, place)| {
            window.number + count == last + 1 + place
                && window.moved <= window.gross
                && window.closed_at_ns < window.settled_at_ns
                && self.is_past(window.settled_at_ns)
        });
        are_numbered
            && netting.settled.len() <= MAX_SETTLED_WINDOWS
            && (count >= last || count >= MAX_SETTLED_WINDOWS as u64)
            && netting.opened_at < self.next_sequence
    }
}
