//! A record on its way through the stages that all kinds share (semantics.md section 3).
//!
//! A rule reads: shape, key and scope, reference, existence and ownership, state and price, caps,
//! limits, funds, overflow; then the change. Each check is a `?`; the first that fails is the
//! result.

use std::cell::Cell;

use super::citation::Citations;
use super::voucher::CheckedVouchers;
use crate::format::limits::MANDATED_HOLDS_DIVISOR;
use crate::format::{
    account_flag, flag, object_id, Code, Genesis, Group, Head, Id16, Key32, RecordView, Scope,
    Scopes, ZERO_ID,
};
use crate::kernel::rows::{is_destination, sum, Account, Reference, Slot};
use crate::kernel::state::State;

/// What a rule answers: done, or the code of the check that failed.
pub type Outcome = Result<(), Code>;

/// A head with its place in the ledger and its signer.
pub struct Input<'a> {
    pub genesis: &'a Genesis,
    pub record: RecordView<'a>,
    /// Its CONT records, 128 bytes each.
    pub conts: &'a [u8],
    /// Index in its envelope.
    pub index: u32,
    pub sequence: u64,
    /// Timestamp of the record.
    pub t: u64,
    pub signer: &'a Key32,
    /// Slot of the signing key.
    pub key: Slot,
    /// Slot of the principal of the signing key.
    pub principal: Slot,
    pub envelope_id: Id16,
    /// Those of its block.
    pub vouchers: &'a CheckedVouchers,
    /// Those of its block.
    pub citations: &'a Citations,
    /// What a rule says beside the code of its refusal; 0 for most.
    pub detail: Cell<u32>,
}

/// `Err(code)` unless `holds`.
#[inline]
pub fn require(holds: bool, code: Code) -> Outcome {
    if holds {
        Ok(())
    } else {
        Err(code)
    }
}

impl Input<'_> {
    /// Stage shape of a kind without CONTs, up to its fields.
    #[inline]
    pub fn read<H: Head>(&self) -> Result<H, Code> {
        self.check_flags::<H>()?;
        require(self.record.cont_count() == 0, Code::ContNotAllowed)?;
        self.check_reserved::<H>()?;
        Ok(H::of(self.record))
    }

    /// Stage shape: flags within the kind's.
    #[inline]
    pub fn check_flags<H: Head>(&self) -> Outcome {
        require(self.record.flags() & !H::FLAGS == 0, Code::UnknownFlags)
    }

    /// Stage shape: bytes of no field are zero.
    #[inline]
    pub fn check_reserved<H: Head>(&self) -> Outcome {
        require(H::is_reserved_zero(self.record), Code::ReservedNonzero)
    }

    /// Stage shape of kinds with a reference: one that is to be unique is not zero.
    #[inline]
    pub fn check_reference_shape(&self) -> Outcome {
        require(
            !self.is_unique() || self.record.reference() != ZERO_ID,
            Code::BadField,
        )
    }

    /// Stage shape: whether the payee signs, under a mandate of the payer. Before version 3 no
    /// record has this flag.
    #[inline]
    pub fn is_mandated(&self, state: &State) -> Result<bool, Code> {
        let is_mandated = self.record.flags() & flag::MANDATED != 0;
        require(
            !is_mandated || state.rules.mandates_hold,
            Code::UnknownFlags,
        )?;
        Ok(is_mandated)
    }

    /// Stage shape: bytes for a destination, `delivered` or a reason are reserved before version 3.
    #[inline]
    pub fn check_crossing(state: &State, is_used: bool) -> Outcome {
        require(!is_used || state.rules.holds_cross, Code::ReservedNonzero)
    }

    /// Stage shape: the destination in a head, if any. With CONTs, their hash has its place.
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

    /// Stage key and scope.
    #[inline]
    pub fn check_signer(&self, state: &State, scopes: &Scopes) -> Outcome {
        let key = state.keys.get(self.key);
        require(!key.revoked, Code::KeyRevoked)?;
        require(key.until_ns == 0 || key.until_ns > self.t, Code::KeyExpired)?;
        if key.is_in_line() {
            state.check_above(self.key, self.t)?;
        }
        require(scopes.has(key.scope), Code::ScopeDenied)
    }

    /// Stage reference. `group` is that of the record's kind.
    #[inline]
    pub fn check_reference(&self, state: &State, group: Group) -> Outcome {
        if !self.is_unique() {
            return Ok(());
        }
        let key = (self.principal, group, self.record.reference());
        require(state.references.find(key).is_none(), Code::ReferenceUsed)
    }

    /// Stage caps: a principal may pay for one more hold or channel. Its payees, by mandates, leave
    /// a part of the cap to itself.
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

    /// Stage caps: there is room for one more remembered reference.
    #[inline]
    pub fn check_reference_cap(&self, state: &State) -> Outcome {
        if !self.is_unique() {
            return Ok(());
        }
        let count = state.principals.get(self.principal).reference_count;
        let cap = state.remembering(self.genesis).cap;
        require(count < cap, Code::CapExceeded)
    }

    /// On success: remember the reference.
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

    /// An account that exists and belongs to the signer's principal.
    #[inline]
    pub fn own_account(&self, state: &State, id: Id16, missing: Code) -> Result<Slot, Code> {
        match state.accounts.find(id) {
            Some(slot) if state.accounts.get(slot).owner == self.principal => Ok(slot),
            _ => Err(missing),
        }
    }

    /// The id of the object that this record makes.
    pub fn derived_id(&self, state: &State) -> Id16 {
        let principal = state.principals.get(self.principal).id;
        object_id(
            &self.genesis.ledger_id,
            &principal,
            &self.envelope_id,
            self.index,
        )
    }

    /// The payloads of the CONT records, joined.
    pub fn cont_content(&self) -> Vec<u8> {
        let payloads = crate::format::Records::new(self.conts);
        payloads.flat_map(|cont| *cont.cont_payload()).collect()
    }

    /// Whether a SPEND key signs.
    pub fn is_spend(&self, state: &State) -> bool {
        state.keys.get(self.key).scope == Scope::Spend
    }

    /// A SPEND key of the signer's principal, whatever its status.
    pub fn own_spend_key(&self, state: &State, key: Key32) -> Result<Slot, Code> {
        self.own_key(state, key, &[Scope::Spend])
    }

    /// A key of the signer's principal with one of these scopes, whatever its status.
    pub fn own_key(&self, state: &State, key: Key32, scopes: &[Scope]) -> Result<Slot, Code> {
        let slot = state.keys.find(key).ok_or(Code::KeyNotFound)?;
        let row = state.keys.get(slot);
        let is_own = row.principal == self.principal && scopes.contains(&row.scope);
        require(is_own, Code::KeyNotFound)?;
        Ok(slot)
    }

    /// A SPEND key that signs is of this key's line or of one above it.
    pub fn check_is_above_or_owner(&self, state: &State, key: Slot) -> Outcome {
        let own = state.line_of(self.key);
        let may = !self.is_spend(state) || state.is_within(key, own);
        require(may, Code::ScopeDenied)
    }
}

/// Stage state: an account that money may move through.
#[inline]
pub fn check_usable(account: &Account) -> Outcome {
    if account.flags == 0 {
        return Ok(());
    }
    check_open_account(account)?;
    check_ordinary(account)
}

/// Stage state: an account that is neither a unit's nor a grant's.
#[inline]
pub fn check_ordinary(account: &Account) -> Outcome {
    require(!account.is(account_flag::ISSUANCE), Code::IssuanceAccount)?;
    require(!account.is(account_flag::GRANT), Code::GrantAccount)
}

/// Stage state: an account that is neither closed nor frozen.
#[inline]
pub fn check_open_account(account: &Account) -> Outcome {
    require(!account.is(account_flag::CLOSED), Code::AccountClosed)?;
    require(!account.is_frozen(), Code::AccountFrozen)
}

/// Stage state: what was promised does not get a suspended account's money out to its owner.
#[inline]
pub fn check_not_kept(state: &State, payer: &Account, payee: &Account) -> Outcome {
    let is_suspended = payer.is(account_flag::SUSPENDED) && payer.owner == payee.owner;
    let is_kept = is_suspended && state.rules.suspension_keeps;
    require(!is_kept, Code::AccountFrozen)
}

/// Stage state: money may go from one account to the other. In a deferred unit both are members.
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

/// Stage funds of `amount` on an account that is no issuance account.
#[inline]
pub fn check_funds(account: &Account, amount: u128) -> Outcome {
    let available = account.available();
    if amount <= available {
        return Ok(());
    }
    // Neither sum leaves u128: available + debits_pending is credits + limit - debits_posted.
    let with_held = sum(available, account.debits_pending, "funds leave u128");
    Err(if amount <= with_held {
        Code::FundsHeld
    } else {
        Code::InsufficientFunds
    })
}

/// Stage overflow: the column takes `amount` more.
#[inline]
pub fn check_room(column: u128, amount: u128) -> Outcome {
    require(column.checked_add(amount).is_some(), Code::AmountOverflow)
}

/// Stage overflow: `credits_posted` takes `amount` more, together with the credit limit.
#[inline]
pub fn check_credit_room(account: &Account, amount: u128) -> Outcome {
    let taken = sum(
        account.credits_posted,
        account.credit_limit,
        "credits and credit limit leave u128",
    );
    check_room(taken, amount)
}
