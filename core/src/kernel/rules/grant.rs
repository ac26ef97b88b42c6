//! Rules for subsidies: LIST, GRANT, CLAW_BACK and RELATION.

use super::effect::{Cause, Effects, Source};
use super::grant_shares;
use super::input::{check_funds, check_usable, require, Input, Outcome};
use super::limit_usage::check_limits;
use crate::format::limits::{
    CONT_PAYLOAD_BYTES, MAX_GRANT_NS, MAX_LISTS, MAX_LIST_IDS, MAX_LIVE_GRANTS, MAX_SPONSOR_GRANTS,
    MIN_GRANT_NS, RATIO_UNITS,
};
use crate::format::records::{self, ClawBack};
use crate::format::{
    account_flag, id16_at, signed_by, u128_at, u32_at, Code, GrantStatus, Group, Head, Id16,
    RelationOperation, ZERO_ID,
};
use crate::kernel::rows::{is_ascending, sum, Earmarks, Grant, GrantLife, List, Pin, Slot};
use crate::kernel::state::State;

const GROUP: Group = Group::Subsidy;

/// Executes LIST, which registers a set of IDs that can restrict grants.
pub fn list(state: &mut State, input: &Input<'_>) -> Outcome {
    let record = input.record;
    let count = usize::from(records::List::of(record).count);
    input.check_flags::<records::List>()?;
    require((1..=MAX_LIST_IDS).contains(&count), Code::BadField)?;
    let conts = (16 * count).div_ceil(CONT_PAYLOAD_BYTES);
    let announced = usize::from(record.cont_count());
    require(announced == conts, Code::ContNotAllowed)?;
    input.check_reserved::<records::List>()?;
    let content = input.cont_content();
    let (ids, rest) = content.split_at(16 * count);
    require(rest.iter().all(|&byte| byte == 0), Code::ReservedNonzero)?;
    let ids: Vec<Id16> = ids.chunks_exact(16).map(|id| id16_at(id, 0)).collect();
    let is_set = is_ascending(&ids) && !ids.contains(&ZERO_ID);
    require(is_set, Code::BadField)?;
    input.check_signer(state, &signed_by::LIST)?;
    let id = input.derived_id(state);
    require(state.lists.find(id).is_none(), Code::IdConflict)?;
    let lists = state.principals.get(input.principal).list_count;
    require(lists < MAX_LISTS, Code::CapExceeded)?;

    state.insert_list(List {
        id,
        owner: input.principal,
        ids,
    });
    Ok(())
}

/// Executes GRANT, which moves funds from a sponsor's account into a new grant account.
pub fn grant(state: &mut State, effects: &mut Effects, input: &Input<'_>) -> Outcome {
    let record = input.record;
    let asked = records::Grant::of(record);
    let (amount, expires_at_ns) = (asked.amount, asked.expires_at_ns);
    input.check_flags::<records::Grant>()?;
    require(record.cont_count() == 1, Code::ContNotAllowed)?;
    let content = input.cont_content();
    let is_reserved_zero = content[100..].iter().all(|&byte| byte == 0);
    require(is_reserved_zero, Code::ReservedNonzero)?;
    let ratio = u32_at(&content, 96);
    require((1..=RATIO_UNITS).contains(&ratio), Code::BadField)?;
    input.check_reference_shape()?;
    require(amount != 0, Code::ZeroAmount)?;
    let registrar = id16_at(&content, 48);
    let is_declared = registrar == ZERO_ID || registrar != asked.grantee;
    require(is_declared, Code::SelfDeclared)?;
    input.check_signer(state, &signed_by::GRANT)?;
    input.check_reference(state, GROUP)?;
    let pool_slot = input.own_account(state, asked.pool_account, Code::DebitNotFound)?;
    let grantee = state.principals.find(asked.grantee);
    let grantee = grantee.ok_or(Code::PrincipalNotFound)?;
    let earmarks = Earmarks {
        providers: id16_at(&content, 0),
        models: id16_at(&content, 16),
        regions: id16_at(&content, 32),
    };
    let is_there = |&list: &Id16| list == ZERO_ID || state.lists.find(list).is_some();
    require(earmarks.lists().iter().all(is_there), Code::ListNotFound)?;
    let is_registrar = registrar == ZERO_ID || state.principals.find(registrar).is_some();
    require(is_registrar, Code::PrincipalNotFound)?;
    let id = input.derived_id(state);
    let is_taken = state.grants.find(id).is_some() || state.accounts.find(id).is_some();
    require(!is_taken, Code::IdConflict)?;
    let pool = state.accounts.get(pool_slot);
    check_usable(pool)?;
    require(!pool.is(account_flag::DEFERRED), Code::UnitDeferred)?;
    check_expiry(input, expires_at_ns)?;
    let exclusivity = id16_at(&content, 64);
    check_exclusivity(state, input, grantee, exclusivity)?;
    check_caps(state, input, grantee)?;
    let counting = check_limits(state, input, pool, amount, None)?;
    check_funds(pool, amount)?;

    let unit = pool.unit;
    let pool = state.account_mut(pool_slot);
    pool.debits_posted = sum(pool.debits_posted, amount, "debits_posted overflows u128");
    let account = state.insert_account(id, input.principal, unit, account_flag::GRANT);
    state.account_mut(account).credits_posted = amount;
    state.insert_grant(Grant {
        id,
        account,
        pool: pool_slot,
        grantee,
        earmarks,
        registrar,
        exclusivity,
        amount,
        cap: u128_at(&content, 80),
        expires_at_ns,
        created_at_ns: input.t,
        ratio,
        priority: asked.priority,
        life: GrantLife::open(),
    });
    tell(state, effects, input.index, [pool_slot, account], amount);
    state.count(counting, input.principal, None);
    input.remember_reference(state, GROUP);
    Ok(())
}

/// Records the effect of funding a grant.
fn tell(state: &State, effects: &mut Effects, index: u32, [payer, payee]: [Slot; 2], amount: u128) {
    let id = ZERO_ID;
    let pin = Pin { id, payer, payee };
    let granted = Source::of_grant(state.accounts.get(payee).id);
    effects.push_from(state, Cause::Grant, index, pin, amount, granted);
}

fn check_expiry(input: &Input<'_>, expires_at_ns: u64) -> Outcome {
    let soonest = u128::from(input.t) + u128::from(MIN_GRANT_NS);
    let latest = u128::from(input.t) + u128::from(MAX_GRANT_NS);
    let fits = (soonest..=latest).contains(&u128::from(expires_at_ns));
    require(fits, Code::ExpiryInvalid)
}

/// Checks that none of the grantee's active grants has the same `exclusivity` value as the new
/// grant.
fn check_exclusivity(state: &State, input: &Input<'_>, grantee: Slot, key: Id16) -> Outcome {
    let grants = state.principals.get(grantee).grants.iter();
    let mut live = grants
        .map(|&slot| state.grants.get(slot))
        .filter(|grant| grant.is_live(input.t));
    let is_taken = key != ZERO_ID && live.any(|grant| grant.exclusivity == key);
    require(!is_taken, Code::DoubleSubsidy)
}

fn check_caps(state: &State, input: &Input<'_>, grantee: Slot) -> Outcome {
    let live = &state.principals.get(grantee).grants;
    require(live.len() < MAX_LIVE_GRANTS, Code::CapExceeded)?;
    if state.rules.sponsors_share {
        let pools = live.iter().map(|&slot| state.grants.get(slot).pool);
        let own = pools.filter(|&pool| state.accounts.get(pool).owner == input.principal);
        require(own.count() < MAX_SPONSOR_GRANTS, Code::CapExceeded)?;
    }
    let accounts = state.principals.get(input.principal).account_count;
    require(accounts < input.genesis.cap_accounts, Code::CapExceeded)?;
    input.check_reference_cap(state)
}

/// Executes CLAW_BACK, which ends a grant early and returns its unused funds.
///
/// Funds reserved by holds are returned when those holds end.
pub fn claw_back(state: &mut State, effects: &mut Effects, input: &Input<'_>) -> Outcome {
    let ClawBack { grant: id } = input.read()?;
    input.check_signer(state, &signed_by::CLAW_BACK)?;
    let slot = state.grants.find(id);
    let slot = slot.ok_or(Code::GrantNotFound)?;
    let grant = state.grants.get(slot);
    let is_sponsor = state.accounts.get(grant.pool).owner == input.principal;
    let is_party = is_sponsor || grant.grantee == input.principal;
    require(is_party, Code::GrantNotFound)?;
    let may_end = is_sponsor || state.rules.grantees_return;
    require(may_end, Code::NotSponsor)?;
    require(grant.is_live(input.t), Code::GrantEnded)?;

    let ended = (GrantStatus::ClawedBack, Cause::ClawBack);
    end(state, effects, (slot, ended), (input.index, input.t));
    Ok(())
}

/// Ends a grant and returns its unreserved balance to the sponsor's account.
pub fn end(
    state: &mut State,
    effects: &mut Effects,
    (slot, (status, cause)): (Slot, (GrantStatus, Cause)),
    (index, t): (u32, u64),
) {
    let ended = GrantLife {
        status,
        ended_at_ns: t,
        settled_at_ns: 0,
    };
    state.change_grant(slot, ended);
    let account = state.grants.get(slot).account;
    let available = state.accounts.get(account).available();
    grant_shares::give_back(state, effects, (slot, available), cause, index);
    grant_shares::settle(state, account, t);
}

/// Executes RELATION, which declares that two principals are related parties or withdraws that
/// declaration.
pub fn relation(state: &mut State, input: &Input<'_>) -> Outcome {
    let records::Relation {
        operation,
        first,
        second,
    } = input.read()?;
    let operation = operation.ok_or(Code::BadField)?;
    require(first < second, Code::BadField)?;
    input.check_signer(state, &signed_by::RELATION)?;
    let is_there = |id| state.principals.find(id).is_some();
    let are_there = is_there(first) && is_there(second);
    require(are_there, Code::PrincipalNotFound)?;
    let registrar = state.principals.get(input.principal);
    let key = [registrar.id, first, second];
    let is_stated = state.relations.contains_key(&key);
    require(
        operation == RelationOperation::State || is_stated,
        Code::RelationNotFound,
    )?;
    let is_party = key[1..].contains(&registrar.id);
    require(!is_party, Code::SelfDeclared)?;
    if operation == RelationOperation::End {
        state.remove_relation(key, input.principal);
        return Ok(());
    }
    require(!is_stated, Code::RelationExists)?;
    let has_room = registrar.relation_count < input.genesis.cap_references;
    require(has_room, Code::CapExceeded)?;

    state.insert_relation(key, input.principal, input.t);
    Ok(())
}
