//! State for operators, their pending proposals and the settings that they control.

use std::collections::BTreeSet;

use super::tables::State;
use super::undo_journal::Undo;
use crate::format::limits::ORDER_LIFETIME_NS;
use crate::format::rows::ReferenceWindowRow;
use crate::format::{Approval, Genesis, Hash32, PrincipalType, Rules, Scope};
use crate::kernel::rows::{Order, Slot};
use crate::verify::{verify_strict, Item};

impl ReferenceWindowRow {
    /// Returns the retention period for idempotency keys that applies at `now_ns`.
    #[inline]
    pub fn at(&self, now_ns: u64) -> u64 {
        if now_ns <= self.former_until_ns {
            self.former_ns
        } else {
            self.window_ns
        }
    }
}

impl State {
    /// Returns the number of current operators with a valid approval of `message`.
    pub fn agreeing(&self, approvals: &[Approval<'_>], message: &[u8]) -> usize {
        let operator_of = |approval: &Approval<'_>| {
            let key = self.keys.find_row(*approval.key)?;
            let item = Item {
                key: approval.key,
                signature: approval.signature,
                prefix: message,
                body: &[],
            };
            let is_in_office = key.scope == Scope::Operate && !key.revoked;
            (is_in_office && verify_strict(&item)).then_some(key.principal)
        };
        let found: BTreeSet<Slot> = approvals.iter().filter_map(operator_of).collect();
        found.len()
    }

    /// Returns the rules that were in effect at time `ns`. Any time before the upgrade to version 3
    /// gives version 2.
    pub fn rules_at(&self, ns: u64) -> Rules {
        match &self.third_version {
            Some(third) if ns < third.since_ns => Rules::SECOND,
            _ => self.rules,
        }
    }

    /// Returns the operators that have an unrevoked OPERATE key other than `revoked`.
    ///
    /// OPERATE keys never expire.
    pub fn operators_without(&self, revoked: Slot) -> Vec<Slot> {
        let can_sign = |slot: &Slot| {
            let key = self.keys.get(*slot);
            key.scope == Scope::Operate && !key.revoked && *slot != revoked
        };
        let keys_of = |operator: &Slot| self.principals.get(*operator).keys.iter();
        let all = self.operators.iter().copied();
        all.filter(|operator| keys_of(operator).any(can_sign))
            .collect()
    }

    pub fn is_operator(&self, principal: Slot) -> bool {
        self.principals.get(principal).kind == PrincipalType::Operator
    }

    /// Returns the pending proposal whose record has this digest, with its key in the proposal
    /// table.
    pub fn order_of(&self, digest: &Hash32) -> Option<(u64, &Order)> {
        let mut waiting = self.awaited.iter();
        waiting
            .find(|(_, order)| order.digest == *digest)
            .map(|(&key, order)| (key, order))
    }

    /// Returns the keys of the pending proposals that an operator has signed.
    pub fn orders_signed_by(&self, operator: Slot) -> impl Iterator<Item = u64> + '_ {
        let all = self.awaited.iter();
        all.filter_map(move |(&key, order)| order.signers.contains(&operator).then_some(key))
    }

    /// Removes an operator from a pending proposal, and deletes a proposal without signers.
    pub fn remove_signer(&mut self, key: u64, operator: Slot) {
        let mut order = self.awaited[&key].clone();
        order.signers.retain(|&signer| signer != operator);
        self.put_order(key, (!order.signers.is_empty()).then_some(order));
    }

    /// Removes an operator from the signers of all pending proposals.
    pub fn void_signatures(&mut self, operator: Slot) {
        let signed: Vec<u64> = self.orders_signed_by(operator).collect();
        for key in signed {
            self.remove_signer(key, operator);
        }
    }

    /// Inserts, replaces or removes a proposal, with an undo entry.
    pub fn put_order(&mut self, key: u64, row: Option<Order>) {
        let old = self.set_order(key, row);
        self.journal.note(|| Undo::OrderPut(key, old));
    }

    /// Inserts, replaces or removes a proposal without an undo entry. Returns the old row.
    pub fn set_order(&mut self, key: u64, row: Option<Order>) -> Option<Order> {
        match row {
            Some(row) => self.awaited.insert(key, row),
            None => self.awaited.remove(&key),
        }
    }

    /// Returns the current retention settings for idempotency keys.
    #[inline]
    pub fn remembering(&self, genesis: &Genesis) -> ReferenceWindowRow {
        self.reference_window.clone().unwrap_or(ReferenceWindowRow {
            window_ns: genesis.reference_window_ns,
            former_ns: genesis.reference_window_ns,
            former_until_ns: 0,
            cap: genesis.cap_references,
        })
    }

    pub fn put_reference_window(&mut self, row: ReferenceWindowRow) {
        let old = self.reference_window.replace(row);
        self.journal.note(|| Undo::ReferenceWindowPut(old));
    }

    pub fn prune_orders(&mut self, t0: u64) {
        self.awaited.retain(|_, order| {
            u128::from(order.timestamp_ns) + u128::from(ORDER_LIFETIME_NS) >= u128::from(t0)
        });
    }

    pub fn verify_proposals(&self, problems: &mut Vec<String>) {
        let is_right = |order: &Order| {
            let signers = &order.signers;
            let are_operators = signers.iter().all(|&signer| self.is_operator(signer));
            let are_different = (1..signers.len()).all(|at| !signers[..at].contains(&signers[at]));
            !signers.is_empty() && are_operators && are_different
        };
        if !self.awaited.values().all(is_right) {
            problems.push(
                "pending proposal has no signers, or has duplicate or non-operator signers"
                    .to_owned(),
            );
        }
    }
}
