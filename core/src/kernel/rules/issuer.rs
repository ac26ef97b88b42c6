//! Rules that bound and replace a unit's issuer: CEILING, SUCCESSION and ISSUER.

use super::input::{require, Input, Outcome};
use super::proposal::agree;
use super::unit::check_not_deferred;
use crate::format::limits::MAX_CONSENTS;
use crate::format::records::{Ceiling, Issuer, Succession};
use crate::format::{signed_by, Code, SuccessionOperation};
use crate::kernel::state::State;

/// Executes CEILING, a proposal that bounds a unit's supply. It may be below the supply.
pub fn ceiling(state: &mut State, input: &Input<'_>) -> Outcome {
    require(state.rules.issuers_are_bounded, Code::UnknownKind)?;
    let asked: Ceiling = input.read()?;
    input.check_signer(state, &signed_by::CEILING)?;
    let slot = state.units.find(asked.unit).ok_or(Code::UnitNotFound)?;
    check_not_deferred(state, slot)?;
    let unit = state.units.get(slot);
    let is_next = asked.revision.checked_sub(1) == Some(unit.ceiling_revision);
    require(
        is_next && unit.ceiling != Some(asked.ceiling),
        Code::CeilingState,
    )?;
    if agree(state, input)? {
        let unit = state.unit_mut(slot);
        unit.ceiling = Some(asked.ceiling);
        unit.ceiling_revision = asked.revision;
    }
    Ok(())
}

/// Executes SUCCESSION, with which an issuer or a successor agrees to a replacement.
pub fn succession(state: &mut State, input: &Input<'_>) -> Outcome {
    require(state.rules.issuers_are_bounded, Code::UnknownKind)?;
    let asked: Succession = input.read()?;
    let operation = asked.operation.ok_or(Code::BadField)?;
    input.check_signer(state, &signed_by::SUCCESSION)?;
    let slot = state.units.find(asked.unit).ok_or(Code::UnitNotFound)?;
    let unit = state.units.get(slot);
    let signer = state.principals.get(input.principal).id;
    let consent = (signer, asked.unit);
    match operation {
        SuccessionOperation::Allow => {
            require(unit.issuer == input.principal, Code::UnitNotFound)?;
            state.unit_mut(slot).is_replaceable = true;
        }
        SuccessionOperation::Consent => {
            require(unit.is_replaceable, Code::NotReplaceable)?;
            require(unit.issuer != input.principal, Code::IssuerState)?;
            if !state.has_consent(consent) {
                require(
                    state.consent_count(signer) < MAX_CONSENTS,
                    Code::CapExceeded,
                )?;
                state.insert_consent(consent);
            }
        }
        SuccessionOperation::Retract => {
            require(state.has_consent(consent), Code::ConsentNotFound)?;
            state.remove_consent(consent);
        }
    }
    Ok(())
}

/// Executes ISSUER, a proposal that gives a unit and its issuance account to a successor.
pub fn issuer(state: &mut State, input: &Input<'_>) -> Outcome {
    require(state.rules.issuers_are_bounded, Code::UnknownKind)?;
    let asked: Issuer = input.read()?;
    input.check_signer(state, &signed_by::ISSUER)?;
    let slot = state.units.find(asked.unit).ok_or(Code::UnitNotFound)?;
    let unit = state.units.get(slot);
    require(unit.is_replaceable, Code::NotReplaceable)?;
    let present = state.principals.get(unit.issuer).id;
    let is_change = asked.issuer == present && asked.successor != present;
    require(is_change, Code::IssuerState)?;
    let consent = (asked.successor, asked.unit);
    let found = state.principals.find(asked.successor);
    let successor = found
        .filter(|_| state.has_consent(consent))
        .ok_or(Code::ConsentNotFound)?;
    if agree(state, input)? {
        state.remove_consent(consent);
        state.remove_issuance_limits(slot);
        state.replace_issuer(slot, successor);
    }
    Ok(())
}
