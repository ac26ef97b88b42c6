//! Rules for registering principals, names and accounts: PRINCIPAL, NAME and ACCOUNT.

use super::input::{check_ordinary, require, Input, Outcome};
use super::proposal::agree;
use crate::format::limits::{CONT_PAYLOAD_BYTES, MAX_NAME_BYTES, MAX_OPERATORS};
use crate::format::{
    account_flag, records, sha256, signed_by, AccountOperation, Code, Head, Id16, PrincipalType,
    Scope, ZERO_ID,
};
use crate::kernel::rows::{Account, Key, Name, Slot};
use crate::kernel::state::State;

/// Number of text bytes that fit in a NAME record itself, before any CONT records.
const HEAD_TEXT_BYTES: usize = 64;

/// Executes PRINCIPAL, which registers a principal and its first key.
///
/// The key's scope is OWNER, or OPERATE for an operator, which needs an approved proposal.
pub fn principal(state: &mut State, input: &Input<'_>) -> Outcome {
    let asked: records::Principal = input.read()?;
    let (kind, key) = (asked.principal_type.ok_or(Code::BadField)?, asked.key);
    let is_operator = kind == PrincipalType::Operator;
    let is_known = kind != PrincipalType::Node && (!is_operator || state.rules.operators_agree);
    require(is_known, Code::BadField)?;
    let (signers, scope, id) = if is_operator {
        let id = input.genesis.joined_operator_principal(&key);
        (&signed_by::PRINCIPAL_OF_TYPE_OPERATOR, Scope::Operate, id)
    } else {
        (&signed_by::PRINCIPAL, Scope::Owner, input.derived_id(state))
    };
    input.check_signer(state, signers)?;
    require(asked.principal == id, Code::PrincipalMismatch)?;
    require(!state.knows_key(key), Code::KeyExists)?;
    require(state.principals.find(id).is_none(), Code::IdConflict)?;
    if is_operator {
        let count = state.operators_without(Slot::MAX).len();
        require(count < MAX_OPERATORS, Code::CapExceeded)?;
        if !agree(state, input)? {
            return Ok(());
        }
    }

    let principal = state.insert_principal(id, kind, input.sequence);
    state.insert_key(Key {
        key,
        principal,
        scope,
        revoked: false,
        is_confined: false,
        registered_at: input.sequence,
        until_ns: 0,
        revoked_at: 0,
        line: Slot::MAX,
        parent: Slot::MAX,
    });
    Ok(())
}

/// Executes NAME, which registers a name for the signer's principal.
pub fn name(state: &mut State, input: &Input<'_>) -> Outcome {
    let record = input.record;
    let records::Name {
        name_kind,
        length,
        head_text,
    } = records::Name::of(record);
    input.check_flags::<records::Name>()?;
    input.check_reserved::<records::Name>()?;
    let kind = name_kind.ok_or(Code::BadField)?;
    let text_bytes = usize::from(length);
    require((1..=MAX_NAME_BYTES).contains(&text_bytes), Code::BadField)?;
    let conts = text_bytes
        .saturating_sub(HEAD_TEXT_BYTES)
        .div_ceil(CONT_PAYLOAD_BYTES);
    let announced = usize::from(record.cont_count());
    require(announced == conts, Code::ContNotAllowed)?;
    let field = [&head_text[..], &input.cont_content()].concat();
    let (text, rest) = field.split_at(text_bytes);
    require(rest.iter().all(|&byte| byte == 0), Code::ReservedNonzero)?;
    require(is_text(text), Code::BadField)?;
    input.check_signer(state, &signed_by::NAME)?;
    let text_hash = sha256(text);
    let is_taken = state
        .name_texts
        .contains(&(input.principal, kind, text_hash));
    require(!is_taken, Code::NameExists)?;
    let id = input.derived_id(state);
    require(state.names.find(id).is_none(), Code::IdConflict)?;
    let names = state.principals.get(input.principal).name_count;
    require(names < input.genesis.cap_names, Code::CapExceeded)?;

    state.insert_name(Name {
        id,
        owner: input.principal,
        kind,
        length,
        text_hash,
    });
    Ok(())
}

/// Returns whether the bytes are valid UTF-8 without ASCII control characters.
fn is_text(bytes: &[u8]) -> bool {
    std::str::from_utf8(bytes).is_ok_and(|text| !text.bytes().any(|b| b < 0x20 || b == 0x7F))
}

/// Executes ACCOUNT, which opens, freezes, unfreezes or closes an account.
pub fn account(state: &mut State, input: &Input<'_>) -> Outcome {
    let asked: records::Account = input.read()?;
    let operation = asked.operation.ok_or(Code::BadField)?;
    if operation == AccountOperation::Open {
        require(asked.account == ZERO_ID, Code::ReservedNonzero)?;
        return open_account(state, input, asked.unit);
    }
    require(asked.unit == ZERO_ID, Code::ReservedNonzero)?;
    input.check_signer(state, &signed_by::ACCOUNT)?;
    let slot = input.own_account(state, asked.account, Code::AccountNotFound)?;
    let account = state.accounts.get(slot);
    check_change(account, operation)?;
    let unit = account.unit;
    let owes = operation == AccountOperation::Close && state.has_open_claim(slot);
    require(!owes, Code::AccountNotEmpty)?;
    let is_leaving = operation == AccountOperation::Close && state.is_member(slot);
    if is_leaving {
        let is_even = !state.netting_of(unit).has_pair_of(slot);
        require(is_even, Code::AccountNotEmpty)?;
    }

    let account = state.account_mut(slot);
    match operation {
        AccountOperation::Open => {}
        AccountOperation::Freeze => account.flags |= account_flag::FROZEN,
        AccountOperation::Unfreeze => account.flags &= !account_flag::FROZEN,
        AccountOperation::Close => account.flags |= account_flag::CLOSED,
    }
    if operation == AccountOperation::Close && !account.is(account_flag::DEFERRED) {
        let limit = account.credit_limit;
        state.change_credit_granted(unit, limit, 0);
    }
    if is_leaving {
        state.put_member(unit, slot, None);
    }
    Ok(())
}

fn open_account(state: &mut State, input: &Input<'_>, unit_id: Id16) -> Outcome {
    input.check_signer(state, &signed_by::ACCOUNT)?;
    let unit = state.units.find(unit_id).ok_or(Code::UnitNotFound)?;
    let id = input.derived_id(state);
    require(state.accounts.find(id).is_none(), Code::IdConflict)?;
    let accounts = state.principals.get(input.principal).account_count;
    require(accounts < input.genesis.cap_accounts, Code::CapExceeded)?;

    let is_deferred = state.netting.contains_key(&unit);
    let flags = if is_deferred {
        account_flag::DEFERRED
    } else {
        0
    };
    state.insert_account(id, input.principal, unit, flags);
    Ok(())
}

/// Checks that the account's current state allows the operation.
fn check_change(account: &Account, operation: AccountOperation) -> Outcome {
    check_ordinary(account)?;
    require(!account.is(account_flag::CLOSED), Code::AccountClosed)?;
    let is_frozen = account.is(account_flag::FROZEN);
    match operation {
        AccountOperation::Open => Ok(()),
        AccountOperation::Freeze => require(!is_frozen, Code::AccountState),
        AccountOperation::Unfreeze => require(is_frozen, Code::AccountState),
        AccountOperation::Close => {
            let nothing_pending = account.debits_pending == 0 && account.credits_pending == 0;
            let is_even = account.credits_posted == account.debits_posted;
            let is_pool = account.pool_count > 0;
            let is_empty = nothing_pending && is_even && !is_pool;
            require(is_empty, Code::AccountNotEmpty)
        }
    }
}
