//! Rules for MANDATE and MANDATE_END, and checks for charges under a mandate.

use super::input::{check_usable, require, Input, Outcome};
use super::pricing;
use crate::format::limits::{MAX_MANDATED_HOLD_NS, MAX_MANDATES, MAX_MANDATE_NS, MIN_MANDATE_NS};
use crate::format::records::{self, MandateEnd};
use crate::format::{id16_at, signed_by, Code, Head, Id16, ZERO_ID};
use crate::kernel::rows::{Mandate, Slot};
use crate::kernel::state::State;

/// Executes MANDATE, which allows a payee to charge an account up to a cap.
pub fn mandate(state: &mut State, input: &Input<'_>) -> Outcome {
    let records::Mandate {
        payer_account: payer_id,
        payee: payee_id,
        cap,
        cap_each,
        expires_at_ns,
    } = records::Mandate::of(input.record);
    let card = parse_card(input)?;
    require(payee_id != ZERO_ID, Code::BadField)?;
    require(cap != 0 && cap_each != 0, Code::ZeroAmount)?;
    require(cap_each <= cap, Code::BadField)?;
    input.check_signer(state, &signed_by::MANDATE)?;
    let payer = input.own_account(state, payer_id, Code::DebitNotFound)?;
    let payee = state
        .principals
        .find(payee_id)
        .ok_or(Code::PrincipalNotFound)?;
    let priced = match card {
        ZERO_ID => None,
        card => Some(pricing::published_card(state, card)?),
    };
    let id = input.derived_id(state);
    require(state.mandates.find(id).is_none(), Code::IdConflict)?;
    let account = state.accounts.get(payer);
    check_usable(account)?;
    if let Some(priced) = priced {
        require(priced.owner == payee, Code::NotProvider)?;
        require(priced.unit == account.unit, Code::UnitMismatch)?;
    }
    let soonest = u128::from(input.t) + u128::from(MIN_MANDATE_NS);
    let latest = u128::from(input.t) + u128::from(MAX_MANDATE_NS);
    let fits = (soonest..=latest).contains(&u128::from(expires_at_ns));
    require(fits, Code::ExpiryInvalid)?;
    let count = state.principals.get(input.principal).mandate_count;
    require(count < MAX_MANDATES, Code::CapExceeded)?;

    state.insert_mandate(Mandate {
        id,
        payer,
        payee,
        card,
        cap,
        cap_each,
        used: 0,
        expires_at_ns,
        created_at_ns: input.t,
        ended_at_ns: 0,
    });
    Ok(())
}

/// Validates a MANDATE's format and returns its rate card ID, or the zero ID for any.
fn parse_card(input: &Input<'_>) -> Result<Id16, Code> {
    let record = input.record;
    input.check_flags::<records::Mandate>()?;
    require(record.cont_count() <= 1, Code::ContNotAllowed)?;
    input.check_reserved::<records::Mandate>()?;
    if record.cont_count() == 0 {
        return Ok(ZERO_ID);
    }
    let content = input.cont_content();
    let mut reserved = content[16..].iter();
    require(reserved.all(|&byte| byte == 0), Code::ReservedNonzero)?;
    let card = id16_at(&content, 0);
    require(card != ZERO_ID, Code::BadField)?;
    Ok(card)
}

/// Executes MANDATE_END, with which either party ends a mandate.
pub fn mandate_end(state: &mut State, input: &Input<'_>) -> Outcome {
    let MandateEnd { mandate: id } = input.read()?;
    input.check_signer(state, &signed_by::MANDATE_END)?;
    let slot = mandate_of_party(state, input, id)?;
    let mandate = *state.mandates.get(slot);
    require(!mandate.is_over(input.t), Code::MandateEnded)?;

    state.change_mandate(
        slot,
        Mandate {
            ended_at_ns: input.t,
            ..mandate
        },
    );
    Ok(())
}

/// Looks up a mandate, failing with "not found" unless the signer is its payer or payee.
fn mandate_of_party(state: &State, input: &Input<'_>, id: Id16) -> Result<Slot, Code> {
    let slot = state.mandates.find(id).ok_or(Code::MandateNotFound)?;
    let mandate = state.mandates.get(slot);
    let payer = state.accounts.get(mandate.payer).owner;
    let is_party = [payer, mandate.payee].contains(&input.principal);
    require(is_party, Code::MandateNotFound)?;
    Ok(slot)
}

/// Looks up a mandate whose payee must be the signer's principal.
fn payees_mandate(state: &State, input: &Input<'_>, id: Id16) -> Result<Slot, Code> {
    let slot = mandate_of_party(state, input, id)?;
    let is_payee = state.mandates.get(slot).payee == input.principal;
    require(is_payee, Code::NotPayee)?;
    Ok(slot)
}

/// The accounts of a charge, and the mandate that authorizes it, if any.
pub struct Parties {
    pub payer: Slot,
    pub payee: Slot,
    pub mandate: Option<Slot>,
}

/// Resolves a charge's accounts. The signer is the payer, or a mandate's payee.
pub fn parties(
    state: &State,
    input: &Input<'_>,
    [payer_id, payee_id]: [Id16; 2],
    mandate: Id16,
) -> Result<Parties, Code> {
    if mandate == ZERO_ID {
        return Ok(Parties {
            payer: input.own_account(state, payer_id, Code::DebitNotFound)?,
            payee: state.accounts.find(payee_id).ok_or(Code::CreditNotFound)?,
            mandate: None,
        });
    }
    let slot = payees_mandate(state, input, mandate)?;
    let payer = state.mandates.get(slot).payer;
    require(
        state.accounts.get(payer).id == payer_id,
        Code::DebitNotFound,
    )?;
    Ok(Parties {
        payer,
        payee: input.own_account(state, payee_id, Code::CreditNotFound)?,
        mandate: Some(slot),
    })
}

/// Checks that a mandate is active at time `t` and allows the rate card.
pub fn check_permits(mandate: &Mandate, card: Id16, t: u64) -> Outcome {
    require(!mandate.is_over(t), Code::MandateEnded)?;
    let is_agreed = [ZERO_ID, card].contains(&mandate.card);
    require(is_agreed, Code::PriceNotAgreed)
}

/// Checks that a hold expires no later than its mandate, and at most `MAX_MANDATED_HOLD_NS` after
/// `t`.
pub fn check_lifetime(mandate: &Mandate, expires_at_ns: u64, t: u64) -> Outcome {
    let latest_ns = t.saturating_add(MAX_MANDATED_HOLD_NS);
    let ends = expires_at_ns <= latest_ns.min(mandate.expires_at_ns);
    require(ends, Code::ExpiryInvalid)
}

/// Checks that `amount` fits in a mandate's remaining total cap, and that `held + amount` fits in
/// its per-charge cap.
pub fn check_covers(mandate: &Mandate, amount: u128, held: u128) -> Outcome {
    let fits = |before: u128, cap| {
        let total = before.checked_add(amount);
        total.is_some_and(|total| total <= cap)
    };
    let is_within = fits(held, mandate.cap_each) && fits(mandate.used, mandate.cap);
    require(is_within, Code::MandateExceeded)
}
