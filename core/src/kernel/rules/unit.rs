//! Rules for units: UNIT, ISSUE, BURN and CREDIT_LIMIT.

use super::input::{
    check_credit_room, check_funds, check_open_account, check_ordinary, check_room, require, Input,
    Outcome,
};
use crate::format::records::{self, Burn, CreditLimit, Issue};
use crate::format::{account_flag, flag, signed_by, Code, Group, Id16, ZERO_ID};
use crate::kernel::rows::{sum, Member, Netting, Slot, Total};
use crate::kernel::state::State;

const GROUP: Group = Group::Unit;
const MAX_EXPONENT: u8 = 18;
/// The detail of `CAP_EXCEEDED` when a record would raise a unit's supply above its ceiling.
const CEILING_DETAIL: u32 = 1;

/// Executes UNIT, which registers a unit and creates its issuance account.
pub fn unit(state: &mut State, input: &Input<'_>) -> Outcome {
    let records::Unit {
        exponent,
        issuer: issuer_id,
        symbol,
        settlement_unit: settlement_id,
    } = input.read()?;
    let is_deferred = input.record.flags() & flag::DEFERRED != 0;
    require(
        is_deferred || settlement_id == ZERO_ID,
        Code::ReservedNonzero,
    )?;
    require(exponent <= MAX_EXPONENT, Code::BadField)?;
    require(is_symbol(&symbol), Code::BadField)?;
    require(issuer_id != ZERO_ID, Code::BadField)?;
    let is_named = !is_deferred || settlement_id != ZERO_ID;
    require(is_named, Code::BadField)?;
    input.check_signer(state, &signed_by::UNIT)?;
    let issuer = state
        .principals
        .find(issuer_id)
        .ok_or(Code::PrincipalNotFound)?;
    require(!state.symbols.contains_key(&symbol), Code::UnitExists)?;
    let settlement = if is_deferred {
        let found = state.units.find(settlement_id);
        Some(found.ok_or(Code::UnitNotFound)?)
    } else {
        None
    };
    let id = input.derived_id(state);
    let is_new = state.units.find(id).is_none() && state.accounts.find(id).is_none();
    require(is_new, Code::IdConflict)?;
    if let Some(settlement) = settlement {
        check_not_deferred(state, settlement)?;
        let is_alike = state.units.get(settlement).exponent == exponent;
        require(is_alike, Code::UnitMismatch)?;
    }
    let accounts = state.principals.get(issuer).account_count;
    require(accounts < input.genesis.cap_accounts, Code::CapExceeded)?;

    let slot = state.insert_unit(id, issuer, symbol, exponent);
    if let Some(settlement) = settlement {
        let netting = Netting::new(settlement, 1, input.sequence);
        state.netting.insert(slot, netting);
    }
    Ok(())
}

/// Returns whether the field is 1 to 16 characters of `A-Z 0-9 . - _`, zero-padded.
fn is_symbol(field: &[u8; 16]) -> bool {
    let length = field.iter().position(|&byte| byte == 0).unwrap_or(16);
    let (text, padding) = field.split_at(length);
    length > 0
        && padding.iter().all(|&byte| byte == 0)
        && text
            .iter()
            .all(|byte| matches!(byte, b'A'..=b'Z' | b'0'..=b'9' | b'.' | b'-' | b'_'))
}

/// Executes ISSUE, which creates money and credits it to an account.
pub fn issue(state: &mut State, input: &Input<'_>) -> Outcome {
    let Issue {
        unit: unit_id,
        credit_account: credit_id,
        amount,
        ..
    } = input.read()?;
    input.check_reference_shape()?;
    require(amount != 0, Code::ZeroAmount)?;
    require(unit_id != credit_id, Code::SelfTransfer)?;
    input.check_signer(state, &signed_by::ISSUE)?;
    input.check_reference(state, GROUP)?;
    let unit_slot = own_unit(state, input, unit_id)?;
    let unit = *state.units.get(unit_slot);
    let credit_slot = state.accounts.find(credit_id).ok_or(Code::CreditNotFound)?;
    let credit = state.accounts.get(credit_slot);
    check_not_deferred(state, unit_slot)?;
    check_open_account(credit)?;
    require(credit.unit == unit_slot, Code::UnitMismatch)?;
    check_ordinary(credit)?;
    input.check_reference_cap(state)?;
    check_ceiling(state, input, unit_slot, amount)?;
    check_room(state.accounts.get(unit.account).debits_posted, amount)?;
    check_credit_room(credit, amount)?;

    let issuance = state.account_mut(unit.account);
    issuance.debits_posted = sum(
        issuance.debits_posted,
        amount,
        "debits_posted overflows u128",
    );
    let credit = state.account_mut(credit_slot);
    credit.credits_posted = sum(
        credit.credits_posted,
        amount,
        "credits_posted overflows u128",
    );
    input.remember_reference(state, GROUP);
    Ok(())
}

/// Executes BURN, which destroys money in one of the issuer's accounts.
pub fn burn(state: &mut State, input: &Input<'_>) -> Outcome {
    let Burn {
        unit: unit_id,
        debit_account: debit_id,
        amount,
        ..
    } = input.read()?;
    input.check_reference_shape()?;
    require(amount != 0, Code::ZeroAmount)?;
    require(unit_id != debit_id, Code::SelfTransfer)?;
    input.check_signer(state, &signed_by::BURN)?;
    input.check_reference(state, GROUP)?;
    let unit_slot = own_unit(state, input, unit_id)?;
    let issuance_slot = state.units.get(unit_slot).account;
    let debit_slot = input.own_account(state, debit_id, Code::DebitNotFound)?;
    let debit = state.accounts.get(debit_slot);
    check_not_deferred(state, unit_slot)?;
    check_open_account(debit)?;
    require(debit.unit == unit_slot, Code::UnitMismatch)?;
    check_ordinary(debit)?;
    input.check_reference_cap(state)?;
    check_funds(debit, amount)?;
    check_credit_room(state.accounts.get(issuance_slot), amount)?;

    let debit = state.account_mut(debit_slot);
    debit.debits_posted = sum(debit.debits_posted, amount, "debits_posted overflows u128");
    let issuance = state.account_mut(issuance_slot);
    issuance.credits_posted = sum(
        issuance.credits_posted,
        amount,
        "credits_posted overflows u128",
    );
    input.remember_reference(state, GROUP);
    Ok(())
}

/// Executes CREDIT_LIMIT, in which the issuer sets an account's credit limit.
///
/// In a deferred unit, it instead caps the maximum debit that JOIN may set.
pub fn credit_limit(state: &mut State, input: &Input<'_>) -> Outcome {
    let CreditLimit {
        unit: unit_id,
        account: account_id,
        limit,
    } = input.read()?;
    input.check_signer(state, &signed_by::CREDIT_LIMIT)?;
    let unit_slot = own_unit(state, input, unit_id)?;
    let account_slot = state
        .accounts
        .find(account_id)
        .ok_or(Code::AccountNotFound)?;
    let account = state.accounts.get(account_slot);
    if !state.rules.issuers_admit {
        check_not_deferred(state, unit_slot)?;
    }
    require(!account.is(account_flag::CLOSED), Code::AccountClosed)?;
    require(account.unit == unit_slot, Code::UnitMismatch)?;
    check_ordinary(account)?;
    if state.netting.contains_key(&unit_slot) {
        admit(state, unit_slot, account_slot, limit);
        return Ok(());
    }
    let old_limit = account.credit_limit;
    check_ceiling(state, input, unit_slot, limit.saturating_sub(old_limit))?;
    require(account.use_of_credit() <= limit, Code::CreditInUse)?;
    check_room(account.credits_posted, limit)?;

    state.account_mut(account_slot).credit_limit = limit;
    state.change_credit_granted(unit_slot, old_limit, limit);
    Ok(())
}

/// Sets the issuer's upper bound on the maximum net debit that an account may choose when it joins
/// netting.
///
/// An existing member's maximum is lowered to match.
fn admit(state: &mut State, unit: Slot, slot: Slot, highest: u128) {
    let id = state.accounts.get(slot).id;
    state.put_admission(id, highest);
    let member = state.netting_of(unit).members.get(&slot).copied();
    let Some(member) = member.filter(|member| member.maximum > highest) else {
        return;
    };
    let lowered = Member {
        maximum: highest,
        ..member
    };
    state.put_member(unit, slot, Some(lowered));
    let account = state.account_mut(slot);
    account.credit_limit = highest.max(account.use_of_credit());
}

/// Rejects an increase of a unit's supply that would leave it above the unit's ceiling.
fn check_ceiling(state: &State, input: &Input<'_>, unit: Slot, increase: u128) -> Outcome {
    let unit = state.units.get(unit);
    let Some(ceiling) = unit.ceiling.filter(|_| increase > 0) else {
        return Ok(());
    };
    let issuance = state.accounts.get(unit.account);
    let mut supply = unit.credit_granted;
    supply.add(increase);
    supply.add(issuance.debits_posted);
    // Whatever was burned had been issued, or is still covered by a credit limit.
    supply.subtract(issuance.credits_posted);
    if supply > Total::from(ceiling) {
        input.detail.set(CEILING_DETAIL);
        return Err(Code::CapExceeded);
    }
    Ok(())
}

pub fn check_not_deferred(state: &State, unit: Slot) -> Outcome {
    require(!state.netting.contains_key(&unit), Code::UnitDeferred)
}

pub fn own_unit(state: &State, input: &Input<'_>, id: Id16) -> Result<Slot, Code> {
    match state.units.find(id) {
        Some(slot) if state.units.get(slot).issuer == input.principal => Ok(slot),
        _ => Err(Code::UnitNotFound),
    }
}
