//! Rules for existing holds: EXTEND, TAKE, CAPTURE and RELEASE. See `reserve.rs` for RESERVE.

use super::effect::{Cause, Effects, Source};
use super::grant_ratio::{self, Parts};
use super::input::{
    check_credit_room, check_funds, check_not_suspended_self_payment, check_open_account,
    check_room, require, Input, Outcome,
};
use super::limit_usage::{check_limits, Pinning};
use super::mandate::{check_covers, check_lifetime};
use super::quote;
use super::reserve::check_expiry;
use super::{grant_shares, hold_overrun, pricing};
use crate::format::records::{Capture, Extend, Release, Take};
use crate::format::{flag, signed_by, Code, Head, HoldStatus, Id16, ZERO_ID};
use crate::kernel::rows::{difference, grace_ns, sum, Hold, Slot, Terms};
use crate::kernel::state::State;

/// Looks up a hold whose payee must be the signer's principal.
fn payees_hold(state: &State, input: &Input<'_>, id: Id16) -> Result<Slot, Code> {
    let slot = state.holds.find(id).ok_or(Code::HoldNotFound)?;
    let hold = state.holds.get(slot);
    check_side(state, input, [hold.payee, hold.payer], Code::NotPayee)?;
    Ok(slot)
}

/// Looks up a hold whose payer must be the signer's principal.
fn payers_hold(state: &State, input: &Input<'_>, id: Id16) -> Result<Slot, Code> {
    let slot = state.holds.find(id).ok_or(Code::HoldNotFound)?;
    let hold = state.holds.get(slot);
    check_side(state, input, [hold.payer, hold.payee], Code::NotPayer)?;
    Ok(slot)
}

/// Looks up a hold that the signer placed, and its mandate if there is one.
fn hold_to_extend(
    state: &State,
    input: &Input<'_>,
    id: Id16,
    is_mandated: bool,
) -> Result<(Slot, Option<Slot>), Code> {
    if !is_mandated {
        let slot = payers_hold(state, input, id)?;
        let is_payers = state.mandate_of(state.holds.get(slot)) == ZERO_ID;
        require(is_payers, Code::NotPayee)?;
        return Ok((slot, None));
    }
    let slot = payees_hold(state, input, id)?;
    let mandate = state.mandate_of(state.holds.get(slot));
    let mandate = state.mandates.find(mandate).ok_or(Code::MandateNotFound)?;
    Ok((slot, Some(mandate)))
}

/// Checks that the signer owns the hold's account `right`. The other party gets `wrong_side`, and
/// anyone else `HoldNotFound`.
fn check_side(
    state: &State,
    input: &Input<'_>,
    [right, wrong]: [Slot; 2],
    wrong_side: Code,
) -> Outcome {
    let is_own = |account: Slot| state.accounts.get(account).owner == input.principal;
    if is_own(right) {
        return Ok(());
    }
    Err(if is_own(wrong) {
        wrong_side
    } else {
        Code::HoldNotFound
    })
}

/// Executes EXTEND, which raises a hold's maximum or postpones its expiry.
pub fn extend(state: &mut State, effects: &mut Effects, input: &Input<'_>) -> Outcome {
    let is_mandated = input.is_mandated(state)?;
    let Extend {
        hold: id,
        additional,
        expires_at_ns,
    } = input.read()?;
    require(additional != 0 || expires_at_ns != 0, Code::BadField)?;
    let signers = if is_mandated {
        &signed_by::EXTEND_UNDER_A_MANDATE
    } else {
        &signed_by::EXTEND_WITHOUT_A_MANDATE
    };
    input.check_signer(state, signers)?;
    let (slot, mandate) = hold_to_extend(state, input, id, is_mandated)?;
    let hold = *state.holds.get(slot);
    require(hold.destination == Slot::MAX, Code::HoldMode)?;
    check_open(&hold, input.t)?;
    let given = mandate.map(|slot| state.mandates.get(slot));
    require(
        given.is_none_or(|mandate| !mandate.is_over(input.t)),
        Code::MandateEnded,
    )?;
    let payer = state.accounts.get(hold.payer);
    let payee = state.accounts.get(hold.payee);
    check_open_account(payer)?;
    check_open_account(payee)?;
    if expires_at_ns != 0 {
        require(expires_at_ns >= hold.expires_at_ns, Code::ExpiryInvalid)?;
        check_expiry(input, expires_at_ns, hold.created_at_ns)?;
    }
    if let Some(mandate) = given {
        check_lifetime(mandate, expires_at_ns, input.t)?;
        check_covers(mandate, additional, hold.maximum)?;
    }
    let quote = quoted(state, &hold, additional);
    if let Some(slot) = quote {
        let quote = state.quotes.get(slot);
        quote::check_key(state, quote, input.t)?;
        quote::check_not_expired(quote, input.t)?;
        quote::check_covers(quote, additional, 0)?;
    }
    let pin = Pinning::of(id, payee.id);
    let counting = check_limits(state, input, payer, additional, pin)?;
    let increases = grant_ratio::increases(state, &hold, additional, input.t);
    let own = additional - increases.iter().sum::<u128>();
    check_funds(payer, own)?;
    check_room(hold.maximum, additional)?;
    check_room(payee.credits_pending, additional)?;

    state.add_pending((&hold).into(), own);
    let maximum = sum(hold.maximum, additional, "hold maximum overflows u128");
    // The requested expiry is either 0 (unchanged) or not before the current one.
    let expires_at_ns = expires_at_ns.max(hold.expires_at_ns);
    state.extend_hold(slot, maximum, expires_at_ns);
    grant_ratio::reserve_increases(state, effects, (input.index, slot), own, increases);
    let payer = state.accounts.get(hold.payer).owner;
    state.count(counting, payer, Some(id));
    if let Some(slot) = mandate {
        state.use_mandate(slot, additional);
    }
    if let Some(slot) = quote {
        let key = state.quotes.get(slot).key;
        state.redeem_again(slot, additional, key);
    }
    Ok(())
}

/// Returns the quote whose cap an increase of the hold counts against, if any.
fn quoted(state: &State, hold: &Hold, additional: u128) -> Option<Slot> {
    if additional == 0 || hold.terms == Slot::MAX {
        return None;
    }
    quote::of_terms(state, &state.terms.get(hold.terms))
}

/// Executes TAKE, with which the payee claims a hold for one call.
pub fn take(state: &mut State, input: &Input<'_>) -> Outcome {
    require(state.rules.holds_are_taken, Code::UnknownKind)?;
    let Take { hold: id } = input.read()?;
    input.check_signer(state, &signed_by::TAKE)?;
    let slot = payees_hold(state, input, id)?;
    let hold = state.holds.get(slot);
    require(hold.destination == Slot::MAX, Code::HoldMode)?;
    check_open(hold, input.t)?;
    check_open_account(state.accounts.get(hold.payee))?;
    require(!hold.is_taken && hold.captured == 0, Code::HoldTaken)?;

    state.take_hold(slot);
    Ok(())
}

/// Executes CAPTURE, which bills a hold up to a cumulative amount.
///
/// With the FINAL flag, it also ends the hold and frees the remainder.
pub fn capture(state: &mut State, effects: &mut Effects, input: &Input<'_>) -> Outcome {
    let asked = Capture::of(input.record);
    let (hold_id, cumulative) = (asked.hold, asked.amount);
    let is_final = input.record.flags() & flag::FINAL != 0;
    let usage = parse_capture_conts(state, input, &asked)?;
    let destination = input.destination(state, asked.destination)?;
    let is_delivered = asked.delivered != 0;
    let is_whole = destination.is_some() == is_delivered && (is_final || !is_delivered);
    require(is_whole, Code::BadField)?;
    require(asked.source.is_some(), Code::BadField)?;
    require(cumulative != 0 || is_final, Code::ZeroAmount)?;
    input.check_signer(state, &signed_by::CAPTURE)?;
    let slot = payees_hold(state, input, hold_id)?;
    let hold = *state.holds.get(slot);
    let terms = state.terms_of(&hold);
    let terms = terms.as_ref();
    require(terms.is_some() == usage.is_some(), Code::HoldMode)?;
    // A payee that does not support destinations can still capture any FLAT hold.
    let crossing = state.destination_of(&hold).filter(|row| {
        destination == Some(row.destination) && (row.delivered != 0 || hold.captured == 0)
    });
    require(crossing.is_some() == is_delivered, Code::HoldMode)?;
    let expected = cumulative;
    let cumulative = terms.map_or(expected, |terms| terms.billed(hold.maximum, expected));
    let charged = hold.charged(terms);
    let rules = state.rules_at(hold.expires_at_ns);
    let is_late = is_final && hold.allows_late_capture(terms, &rules);
    let is_same =
        cumulative == charged && crossing.is_none_or(|row| row.delivered == asked.delivered);
    if is_same && (is_late || hold.status == HoldStatus::Captured) {
        close_expired(state, slot, HoldStatus::Captured);
        return Ok(());
    }
    if is_late {
        let grace_ns = grace_ns(input.genesis, &rules);
        let is_in_time = hold.is_late_payable(grace_ns, input.t);
        require(is_in_time, Code::HoldExpired)?;
    } else {
        check_open(&hold, input.t)?;
    }
    let payee = state.accounts.get(hold.payee);
    check_open_account(payee)?;
    check_not_suspended_self_payment(state, state.accounts.get(hold.payer), payee)?;
    if hold.shares != Slot::MAX && !is_late {
        grant_shares::check_not_suspended_self_payment(state, &hold, payee)?;
    }
    if let (Some(terms), Some(usage)) = (terms, &usage) {
        pricing::check_price(state, &hold, terms, usage, expected)?;
    }
    let funding = fund(state, input, (&hold, terms), cumulative)?;

    let card = terms.map(|terms| terms.card);
    pay(state, effects, input, slot, funding, card);
    if is_delivered {
        state.set_delivered(hold.destination, asked.delivered);
    }
    if is_late {
        close_expired(state, slot, HoldStatus::Captured);
    } else if is_final {
        end(state, effects, input, slot, HoldStatus::Captured);
    }
    Ok(())
}

/// Checks that a hold can be charged up to `cumulative`, and returns who pays what: also each
/// grant's part, if the hold has expired.
#[inline]
fn fund(
    state: &State,
    input: &Input<'_>,
    (hold, terms): (&Hold, Option<&Terms>),
    cumulative: u128,
) -> Result<(hold_overrun::Split, Parts), Code> {
    let charged = hold.charged(terms);
    require(cumulative >= charged, Code::CaptureLowered)?;
    let debt_limit = terms.map_or(0, |terms| terms.debt_limit);
    let is_below = cumulative.saturating_sub(hold.maximum) <= debt_limit;
    require(is_below, Code::CaptureExceedsHold)?;
    let step = difference(cumulative, charged, "capture is below prior charges");
    let late = grant_ratio::late_parts(state, hold, [step, cumulative], input.t);
    let parts = hold_overrun::split(state, hold, step, late.iter().sum());
    // A hold placed under a mandate never creates a claim.
    let may_owe = state.mandate_of(hold) == ZERO_ID;
    require(parts.claimed == 0 || may_owe, Code::InsufficientFunds)?;
    hold_overrun::check_claim_cap(state, input, hold, parts.claimed)?;
    check_credit_room(state.accounts.get(hold.payee), parts.posted())?;
    Ok((parts, late))
}

/// Pays a capture from the hold, its grants and the payer's available funds. Any shortfall becomes
/// a claim.
#[inline]
fn pay(
    state: &mut State,
    effects: &mut Effects,
    input: &Input<'_>,
    slot: Slot,
    (parts, late): (hold_overrun::Split, Parts),
    card: Option<Id16>,
) {
    let hold = *state.holds.get(slot);
    let source = Source {
        card,
        grant: None,
        beyond: parts.available,
    };
    let captured = sum(
        hold.captured,
        parts.pinned,
        "captured amount overflows u128",
    );
    if hold.shares != Slot::MAX && parts.pinned > 0 {
        let at = (input.index, input.t);
        let due = grant_ratio::cumulative_shares(state, &hold, captured);
        grant_shares::pay(state, effects, at, (&hold, captured, due), source);
    } else if parts.posted() > 0 {
        let (pin, posted) = ((&hold).into(), parts.posted() - parts.granted);
        state.post_pending(pin, parts.pinned);
        effects.push_from(state, Cause::Capture, input.index, pin, posted, source);
    }
    if parts.granted > 0 {
        grant_ratio::pay_late(state, effects, (input.index, card), &hold, late);
    }
    if parts.pinned > 0 {
        state.set_captured(slot, captured);
    }
    hold_overrun::charge_beyond(state, &hold, parts);
    hold_overrun::add_claim(state, effects, input, &hold, parts.claimed);
}

#[inline]
fn parse_capture_conts(
    state: &State,
    input: &Input<'_>,
    asked: &Capture,
) -> Result<Option<pricing::Usage>, Code> {
    let record = input.record;
    input.check_flags::<Capture>()?;
    let conts = record.cont_count();
    require(conts <= pricing::MAX_USAGE_CONTS, Code::ContNotAllowed)?;
    input.check_reserved::<Capture>()?;
    Input::check_crossing(state, asked.delivered != 0)?;
    if conts > 0 {
        return pricing::parse_usage(&input.cont_content(), 0).map(Some);
    }
    Ok(None)
}

/// Executes RELEASE, in which the payee ends a hold and frees the remainder.
pub fn release(state: &mut State, effects: &mut Effects, input: &Input<'_>) -> Outcome {
    let Release { hold, reason } = input.read()?;
    Input::check_crossing(state, reason != 0)?;
    input.check_signer(state, &signed_by::RELEASE)?;
    let slot = payees_hold(state, input, hold)?;
    if state.rules.expired_holds_close && state.allows_late_capture(state.holds.get(slot)) {
        close_expired(state, slot, HoldStatus::Released);
        return Ok(());
    }
    check_open(state.holds.get(slot), input.t)?;

    end(state, effects, input, slot, HoldStatus::Released);
    Ok(())
}

/// Checks that a hold is open at time `t`. A hold past its expiry fails even if the expiry is not
/// processed yet.
fn check_open(hold: &Hold, t: u64) -> Outcome {
    match hold.status {
        HoldStatus::Captured | HoldStatus::Released => Err(Code::HoldEnded),
        HoldStatus::Expired => Err(Code::HoldExpired),
        HoldStatus::Open => require(hold.expires_at_ns > t, Code::HoldExpired),
    }
}

/// From rules version 5, closes a hold if it has expired.
fn close_expired(state: &mut State, slot: Slot, status: HoldStatus) {
    if state.rules.expired_holds_close && state.holds.get(slot).status == HoldStatus::Expired {
        state.end_grace(slot, status);
    }
}

/// Ends a hold and frees its uncaptured remainder.
fn end(
    state: &mut State,
    effects: &mut Effects,
    input: &Input<'_>,
    slot: Slot,
    status: HoldStatus,
) {
    let hold = *state.holds.get(slot);
    let rest = hold.rest();
    if hold.shares != Slot::MAX {
        let at = (input.index, input.t);
        grant_shares::free(state, effects, Cause::Release, at, &hold);
    } else if rest > 0 {
        state.free_pending((&hold).into(), rest);
        effects.push(state, Cause::Release, input.index, (&hold).into(), rest);
    }
    state.end_hold(slot, status, input.t);
}
