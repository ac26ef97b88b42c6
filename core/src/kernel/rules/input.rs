//! The input that every rule receives, and the checks that rules share.
//!
//! A rule runs its checks in the order of semantics.md section 3: format, key and scope, reference,
//! existence and ownership, state and price, caps, limits, funds, overflow. The first failure is
//! the result. Only then does the rule change the state.

use std::cell::Cell;

use super::citation::Citations;
use super::voucher_batch::CheckedVouchers;
use crate::format::limits::MANDATED_HOLDS_DIVISOR;
use crate::format::{
    account_flag, flag, object_id, Code, Genesis, Group, Head, Id16, Key32, RecordView, Scope,
    Scopes, ZERO_ID,
};
use crate::kernel::rows::{is_destination, sum, Account, Reference, Slot};
use crate::kernel::state::State;

/// The result of a rule: success, or the code of the first check that failed.
pub type Outcome = Result<(), Code>;

pub struct Input<'a> {
    pub genesis: &'a Genesis,
    pub record: RecordView<'a>,
    /// The bytes of the record's CONT records.
    pub conts: &'a [u8],
    pub index: u32,
    pub sequence: u64,
    /// The record's log time in nanoseconds.
    pub t: u64,
    pub signer: &'a Key32,
    pub key: Slot,
    pub principal: Slot,
    pub envelope_id: Id16,
    /// The block's pre-verified voucher signatures.
    pub vouchers: &'a CheckedVouchers,
    /// The earlier payments that the block cites.
    pub citations: &'a Citations,
    /// The `detail` field of the record's result, which a rule may set.
    pub detail: Cell<u32>,
}

#[inline]
pub fn require(holds: bool, code: Code) -> Outcome {
    if holds {
        Ok(())
    } else {
        Err(code)
    }
}

impl Input<'_> {
    /// Validates the format of a record that takes no CONTs and decodes its fields.
    #[inline]
    pub fn read<H: Head>(&self) -> Result<H, Code> {
        self.check_flags::<H>()?;
        require(self.record.cont_count() == 0, Code::ContNotAllowed)?;
        self.check_reserved::<H>()?;
        Ok(H::of(self.record))
    }

    #[inline]
    pub fn check_flags<H: Head>(&self) -> Outcome {
        require(self.record.flags() & !H::FLAGS == 0, Code::UnknownFlags)
    }

    #[inline]
    pub fn check_reserved<H: Head>(&self) -> Outcome {
        require(H::is_reserved_zero(self.record), Code::ReservedNonzero)
    }

    /// Checks that a record with the UNIQUE flag has a nonzero reference.
    #[inline]
    pub fn check_reference_shape(&self) -> Outcome {
        require(
            !self.is_unique() || self.record.reference() != ZERO_ID,
            Code::BadField,
        )
    }

    /// Returns whether the payee signs under a mandate. Rejected before rules version 3.
    #[inline]
    pub fn is_mandated(&self, state: &State) -> Result<bool, Code> {
        let is_mandated = self.record.flags() & flag::MANDATED != 0;
        require(
            !is_mandated || state.rules.mandates_hold,
            Code::UnknownFlags,
        )?;
        Ok(is_mandated)
    }

    /// Rejects cross-ledger fields before rules version 3, where their bytes are reserved.
    #[inline]
    pub fn check_crossing(state: &State, is_used: bool) -> Outcome {
        require(!is_used || state.rules.holds_cross, Code::ReservedNonzero)
    }

    /// Validates and returns the record's cross-ledger destination, if it has one.
    ///
    /// A record with CONTs has none, because the CONT hash uses the same bytes.
    #[inline]
    pub fn destination(&self, state: &State, bytes: [u8; 32]) -> Result<Option<[u8; 32]>, Code> {
        if self.record.cont_count() > 0 || bytes == [0; 32] {
            return Ok(None);
        }
        Self::check_crossing(state, true)?;
        require(is_destination(&bytes), Code::BadField)?;
        Ok(Some(bytes))
    }

    #[inline]
    pub fn is_unique(&self) -> bool {
        self.record.flags() & flag::UNIQUE != 0
    }

    /// Checks that the signing key and its delegators are active and its scope is allowed.
    #[inline]
    pub fn check_signer(&self, state: &State, scopes: &Scopes) -> Outcome {
        let key = state.keys.get(self.key);
        require(!key.revoked, Code::KeyRevoked)?;
        require(key.until_ns == 0 || key.until_ns > self.t, Code::KeyExpired)?;
        if key.has_lineage() {
            state.check_above(self.key, self.t)?;
        }
        require(scopes.has(key.scope), Code::ScopeDenied)
    }

    #[inline]
    pub fn check_reference(&self, state: &State, group: Group) -> Outcome {
        if !self.is_unique() {
            return Ok(());
        }
        let key = (self.principal, group, self.record.reference());
        require(state.references.find(key).is_none(), Code::ReferenceUsed)
    }

    /// Checks that the payer is below its cap on open holds and channels.
    ///
    /// Holds that payees place under mandates may use only part of the cap.
    #[inline]
    pub fn check_pin_cap(&self, state: &State, payer: Slot, is_mandated: bool) -> Outcome {
        let divisor = if is_mandated {
            MANDATED_HOLDS_DIVISOR
        } else {
            1
        };
        let count = state.principals.get(payer).pin_count;
        require(
            count < self.genesis.cap_open_holds / divisor,
            Code::CapExceeded,
        )
    }

    #[inline]
    pub fn check_reference_cap(&self, state: &State) -> Outcome {
        if !self.is_unique() {
            return Ok(());
        }
        let count = state.principals.get(self.principal).reference_count;
        let cap = state.remembering(self.genesis).cap;
        require(count < cap, Code::CapExceeded)
    }

    #[inline]
    pub fn remember_reference(&self, state: &mut State, group: Group) {
        if self.is_unique() {
            state.insert_reference(Reference {
                sequence: self.sequence,
                timestamp_ns: self.t,
                reference: self.record.reference(),
                principal: self.principal,
                group,
            });
        }
    }

    /// Looks up an account of the signer's principal, failing with `missing` otherwise.
    #[inline]
    pub fn own_account(&self, state: &State, id: Id16, missing: Code) -> Result<Slot, Code> {
        match state.accounts.find(id) {
            Some(slot) if state.accounts.get(slot).owner == self.principal => Ok(slot),
            _ => Err(missing),
        }
    }

    pub fn derived_id(&self, state: &State) -> Id16 {
        let principal = state.principals.get(self.principal).id;
        object_id(
            &self.genesis.ledger_id,
            &principal,
            &self.envelope_id,
            self.index,
        )
    }

    /// Returns the payloads of the record's CONT records, concatenated.
    pub fn cont_content(&self) -> Vec<u8> {
        let payloads = crate::format::Records::new(self.conts);
        payloads.flat_map(|cont| *cont.cont_payload()).collect()
    }

    pub fn is_spend(&self, state: &State) -> bool {
        state.keys.get(self.key).scope == Scope::Spend
    }

    /// Looks up a SPEND key of the signer's principal, whether active or not.
    pub fn own_spend_key(&self, state: &State, key: Key32) -> Result<Slot, Code> {
        self.own_key(state, key, &[Scope::Spend])
    }

    /// Looks up a key of the signer's principal with one of `scopes`, active or not.
    pub fn own_key(&self, state: &State, key: Key32, scopes: &[Scope]) -> Result<Slot, Code> {
        let slot = state.keys.find(key).ok_or(Code::KeyNotFound)?;
        let row = state.keys.get(slot);
        let is_own = row.principal == self.principal && scopes.contains(&row.scope);
        require(is_own, Code::KeyNotFound)?;
        Ok(slot)
    }

    /// Checks that a SPEND signer acts only on itself or on keys delegated from it.
    pub fn check_is_above_or_owner(&self, state: &State, key: Slot) -> Outcome {
        let own = state.line_of(self.key);
        let may = !self.is_spend(state) || state.is_within(key, own);
        require(may, Code::ScopeDenied)
    }
}

/// Checks that an account is open, not frozen, and not an issuance or grant account.
#[inline]
pub fn check_usable(account: &Account) -> Outcome {
    if account.flags == 0 {
        return Ok(());
    }
    check_open_account(account)?;
    check_ordinary(account)
}

#[inline]
pub fn check_ordinary(account: &Account) -> Outcome {
    require(!account.is(account_flag::ISSUANCE), Code::IssuanceAccount)?;
    require(!account.is(account_flag::GRANT), Code::GrantAccount)
}

/// Checks that an account is neither closed nor frozen.
#[inline]
pub fn check_open_account(account: &Account) -> Outcome {
    require(!account.is(account_flag::CLOSED), Code::AccountClosed)?;
    require(!account.is_frozen(), Code::AccountFrozen)
}

/// Blocks payments from a suspended account to another account of the same owner.
#[inline]
pub fn check_not_suspended_self_payment(
    state: &State,
    payer: &Account,
    payee: &Account,
) -> Outcome {
    let is_suspended = payer.is(account_flag::SUSPENDED) && payer.owner == payee.owner;
    let is_kept = is_suspended && state.rules.suspension_keeps;
    require(!is_kept, Code::AccountFrozen)
}

/// Checks that two accounts share a unit and, if it is deferred, are both members.
#[inline]
pub fn check_between(state: &State, debit: &Account, credit: &Account) -> Outcome {
    require(debit.unit == credit.unit, Code::UnitMismatch)?;
    if debit.is(account_flag::DEFERRED) {
        return check_members(state, [debit.id, credit.id]);
    }
    Ok(())
}

#[inline(never)]
fn check_members(state: &State, accounts: [Id16; 2]) -> Outcome {
    let mut slots = accounts.into_iter().map(|id| state.accounts.find(id));
    let are_members = slots.all(|slot| slot.is_some_and(|slot| state.is_member(slot)));
    require(are_members, Code::NotAMember)
}

/// Checks that `amount` is available. Fails with `FundsHeld` if only holds prevent it.
#[inline]
pub fn check_funds(account: &Account, amount: u128) -> Outcome {
    let available = account.available();
    if amount <= available {
        return Ok(());
    }
    // Cannot overflow: available + debits_pending equals credits + limit - debits_posted.
    let with_held = sum(available, account.debits_pending, "funds overflow u128");
    Err(if amount <= with_held {
        Code::FundsHeld
    } else {
        Code::InsufficientFunds
    })
}

/// Checks that adding `amount` to a balance field would not overflow.
#[inline]
pub fn check_room(column: u128, amount: u128) -> Outcome {
    require(column.checked_add(amount).is_some(), Code::AmountOverflow)
}

/// Checks that posted credits plus credit limit plus `amount` would not overflow.
#[inline]
pub fn check_credit_room(account: &Account, amount: u128) -> Outcome {
    let taken = sum(
        account.credits_posted,
        account.credit_limit,
        "posted credits plus credit limit overflow u128",
    );
    check_room(taken, amount)
}
