//! State mutations and invariants for grants, their allowlists, their shares of holds and
//! related-party declarations.

use super::tables::State;
use super::undo_journal::{GrantUndo, Undo};
use crate::format::{account_flag, table, HoldStatus, Id16, ZERO_ID};
use crate::kernel::rows::pro_rata::split;
use crate::kernel::rows::{
    broken, Grant, GrantLife, Hold, List, RelationKey, Shares, Slot, Terms, NEVER,
};

impl State {
    pub fn insert_list(&mut self, list: List) {
        let (owner, id) = (list.owner, list.id);
        let slot = self.lists.insert(list);
        self.principals.get_mut(owner).list_count += 1;
        self.enter_parties(table::LIST, id, [owner]);
        self.journal
            .note(|| Undo::Grant(GrantUndo::ListInserted(slot)));
    }

    pub fn undo_insert_list(&mut self, slot: Slot) {
        let (owner, id) = (self.lists.get(slot).owner, self.lists.get(slot).id);
        self.principals.get_mut(owner).list_count -= 1;
        self.leave_parties(table::LIST, id, [owner]);
        self.lists.remove(slot);
    }

    /// Inserts a grant whose account already exists, with an undo entry.
    ///
    /// The caller updates the balances.
    pub fn insert_grant(&mut self, grant: Grant) {
        let slot = self.grants.insert(grant);
        self.accounts.get_mut(grant.pool).pool_count += 1;
        self.enter_parties(table::GRANT, grant.id, self.grant_parties_of(&grant));
        self.enter_grant(slot);
        self.journal.note(|| Undo::Grant(GrantUndo::Inserted(slot)));
    }

    /// Updates a grant's lifecycle fields, with an undo entry.
    pub fn change_grant(&mut self, slot: Slot, life: GrantLife) {
        let before = self.grants.get(slot).life;
        self.journal
            .note(|| Undo::Grant(GrantUndo::Changed(slot, before)));
        self.rewrite_grant(slot, life);
    }

    /// Updates a grant's lifecycle fields and indexes, without an undo entry.
    pub fn rewrite_grant(&mut self, slot: Slot, life: GrantLife) {
        self.leave_grant(slot);
        self.grants.get_mut(slot).life = life;
        self.enter_grant(slot);
    }

    /// Removes a grant but not its account, without an undo entry.
    pub fn remove_grant(&mut self, slot: Slot) {
        self.leave_grant(slot);
        let grant = *self.grants.get(slot);
        self.leave_parties(table::GRANT, grant.id, self.grant_parties_of(&grant));
        self.accounts.get_mut(grant.pool).pool_count -= 1;
        self.grants.remove(slot);
    }

    /// Returns a grant's sponsor and grantee.
    pub fn grant_parties_of(&self, grant: &Grant) -> [Slot; 2] {
        [self.accounts.get(grant.pool).owner, grant.grantee]
    }

    /// Adds a grant to the indexes for its current status.
    fn enter_grant(&mut self, slot: Slot) {
        let grant = *self.grants.get(slot);
        if grant.is_open() {
            self.grant_expiries
                .insert(grant.expires_at_ns, grant.id, slot);
            let grants = &self.principals.get(grant.grantee).grants;
            let order = |&other: &Slot| self.grants.get(other).burn_order();
            let at = grants.partition_point(|other| order(other) < grant.burn_order());
            self.principals
                .get_mut(grant.grantee)
                .grants
                .insert(at, slot);
        } else if grant.life.settled_at_ns != 0 {
            self.settled
                .insert(grant.life.settled_at_ns, grant.id, slot);
        }
    }

    /// Removes a grant from the indexes for its current status.
    fn leave_grant(&mut self, slot: Slot) {
        let grant = *self.grants.get(slot);
        if grant.is_open() {
            self.grant_expiries.remove(grant.expires_at_ns, grant.id);
            let grants = &mut self.principals.get_mut(grant.grantee).grants;
            match grants.iter().position(|&other| other == slot) {
                Some(at) => grants.remove(at),
                None => broken("open grant not found among its grantee's grants"),
            };
        } else if grant.life.settled_at_ns != 0 {
            self.settled.remove(grant.life.settled_at_ns, grant.id);
        }
    }

    /// Replaces a hold's shares, with an undo entry. The caller updates the balances.
    pub fn change_shares(&mut self, slot: Slot, shares: Shares) {
        let row = self.shares.get_mut(slot);
        self.journal
            .note(|| Undo::Grant(GrantUndo::SharesChanged(slot, *row)));
        *row = shares;
    }

    pub fn insert_relation(&mut self, key: RelationKey, registrar: Slot, t: u64) {
        self.enter_relation(key, registrar, t);
        self.journal
            .note(|| Undo::Grant(GrantUndo::RelationInserted(key, registrar)));
    }

    pub fn remove_relation(&mut self, key: RelationKey, registrar: Slot) {
        let stated_at_ns = self.leave_relation(key, registrar);
        self.journal
            .note(|| Undo::Grant(GrantUndo::RelationRemoved(key, registrar, stated_at_ns)));
    }

    pub fn enter_relation(&mut self, key: RelationKey, registrar: Slot, t: u64) {
        self.relations.insert(key, t);
        self.principals.get_mut(registrar).relation_count += 1;
    }

    pub fn leave_relation(&mut self, key: RelationKey, registrar: Slot) -> u64 {
        self.principals.get_mut(registrar).relation_count -= 1;
        self.relations
            .remove(&key)
            .unwrap_or_else(|| broken("relation to remove not found"))
    }

    pub fn verify_grants(&self, problems: &mut Vec<String>) {
        let mut problem = |holds: bool, what: &str| {
            if !holds {
                problems.push(what.to_owned());
            }
        };
        let (mut open, mut settled) = (Vec::new(), 0);
        for grant in self.grants.rows() {
            problem(
                self.is_whole(grant),
                "grant's status, timestamps, account or lists are inconsistent",
            );
            if grant.is_open() {
                open.push(grant.expires_at_ns);
            }
            settled += usize::from(grant.life.settled_at_ns != 0);
        }
        let next = open.iter().copied().min().unwrap_or(NEVER);
        problem(
            self.grant_expiries.len() == open.len()
                && self.grant_expiries.next_ns() == next
                && self.settled.len() == settled,
            "grant schedules are inconsistent",
        );
        let are_whole = self.grants.rows().all(|grant| self.is_whole(grant));
        let with_shares = || self.holds.rows().filter(|hold| hold.shares != Slot::MAX);
        problem(
            with_shares().count() == self.shares.len(),
            "shares rows do not match the grant-funded holds",
        );
        for hold in with_shares() {
            let shares = self.shares.get(hold.shares);
            problem(
                shares.hold == hold.id && self.are_consistent(hold, shares),
                "hold's shares are inconsistent with its amounts",
            );
            if hold.status == HoldStatus::Open && are_whole {
                let pays = self.pays_within_earmarks(hold, shares);
                problem(pays, "grant funds a hold outside its restrictions");
            }
        }
    }

    fn is_whole(&self, grant: &Grant) -> bool {
        let (life, account) = (grant.life, self.accounts.get(grant.account));
        let pool = self.accounts.get(grant.pool);
        let is_over = life.ended_at_ns != 0;
        let is_settled = life.settled_at_ns != 0;
        let has_list = |&list: &Id16| list == ZERO_ID || self.lists.find(list).is_some();
        grant.is_open() != is_over
            && is_settled == (is_over && account.debits_pending == 0)
            && (!is_settled || life.settled_at_ns >= life.ended_at_ns)
            && self.is_past(grant.created_at_ns.max(life.settled_at_ns))
            && self.is_past(life.ended_at_ns.max(grant.created_at_ns))
            && account.is(account_flag::GRANT)
            && account.owner == pool.owner
            && account.unit == pool.unit
            && grant.earmarks.lists().iter().all(has_list)
    }

    /// Returns whether the hold meets the restrictions (provider, model, region) of every grant
    /// that still funds it.
    ///
    /// Relations are ignored, because they apply only when a hold is placed.
    fn pays_within_earmarks(&self, hold: &Hold, shares: &Shares) -> bool {
        let terms = self.terms_of(hold);
        let agreed = terms.as_ref().map(Terms::agreed);
        let (payer, payee) = (self.accounts.get(hold.payer), self.accounts.get(hold.payee));
        let pinning = shares.parts().iter().filter(|share| share.rest() > 0);
        pinning.into_iter().all(|share| {
            let Some(grant) = self.grants.find_row(self.accounts.get(share.account).id) else {
                return false;
            };
            let unrelated = Grant {
                registrar: ZERO_ID,
                ..*grant
            };
            grant.grantee == payer.owner
                && self.accounts.get(share.account).unit == payer.unit
                && is_earmarked(self, &unrelated, payee.owner, agreed)
        })
    }

    /// Returns whether no funding source has paid more than it reserved. Before rules version 5,
    /// each share has paid exactly its pro-rata part of the captured amount.
    fn are_consistent(&self, hold: &Hold, shares: &Shares) -> bool {
        let maxima = || shares.parts().iter().map(|share| share.maximum);
        let total = maxima().try_fold(0_u128, u128::checked_add);
        if shares.whole > hold.maximum || total.is_none_or(|total| total > shares.whole) {
            return false;
        }
        if self.rules.grants_pay_ratio {
            let (reserved, paid) = shares.totals();
            let own = hold.captured.checked_sub(paid);
            return own.is_some_and(|own| own <= hold.maximum - reserved);
        }
        let due = split(hold.captured.min(shares.whole), maxima(), shares.whole);
        let paid = shares.parts().iter().map(|share| share.paid);
        paid.eq(due.into_iter().take(shares.count))
    }
}

/// Returns whether a grant's restrictions allow this provider, model and regions.
pub fn is_earmarked(
    state: &State,
    grant: &Grant,
    provider: Slot,
    agreed: Option<(Id16, &[Id16])>,
) -> bool {
    let earmarks = &grant.earmarks;
    let is_listed = |list: Id16, id: &Id16| match state.lists.find_row(list) {
        Some(list) => list.has(id),
        None => broken("grant refers to an unknown list"),
    };
    let provider_id = state.principals.get(provider).id;
    if provider == grant.grantee || are_related(state, grant, provider_id) {
        return false;
    }
    if earmarks.providers != ZERO_ID && !is_listed(earmarks.providers, &provider_id) {
        return false;
    }
    let Some((model, regions)) = agreed else {
        return earmarks.models == ZERO_ID && earmarks.regions == ZERO_ID;
    };
    if earmarks.models != ZERO_ID && !is_listed(earmarks.models, &model) {
        return false;
    }
    let mut regions = regions
        .iter()
        .filter(|&&region| region != ZERO_ID)
        .peekable();
    earmarks.regions == ZERO_ID
        || regions.peek().is_some() && regions.all(|region| is_listed(earmarks.regions, region))
}

/// Returns whether a grant's registrar has declared its grantee and a provider related.
pub fn are_related(state: &State, grant: &Grant, provider: Id16) -> bool {
    if grant.registrar == ZERO_ID {
        return false;
    }
    let grantee = state.principals.get(grant.grantee).id;
    let (first, second) = (grantee.min(provider), grantee.max(provider));
    let key = [grant.registrar, first, second];
    state.relations.contains_key(&key)
}
