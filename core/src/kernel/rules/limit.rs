//! Rules for spending limits and their time zones: LIMIT and ZONE.

use super::input::{require, Input, Outcome};
use super::proposal::agree;
use crate::format::limits::{CONT_PAYLOAD_BYTES, MAX_LIMITS, MAX_TRANSITIONS, MAX_ZONES};
use crate::format::{
    id16_at, records, signed_by, Code, Head, Id16, Key32, LimitOperation, LimitTarget, LimitWindow,
    Scope, ZERO_ID,
};
use crate::kernel::rows::limit::{transitions_of, zone_id, TRANSITION_BYTES};
use crate::kernel::rows::{broken, Limit, LimitKey, Zone};
use crate::kernel::state::State;

struct Asked {
    target: LimitTarget,
    window: LimitWindow,
    subject: Key32,
    unit: Id16,
    zone: Id16,
    amount: u128,
    is_end: bool,
}

/// Executes LIMIT, which sets or removes a spending limit.
pub fn limit(state: &mut State, input: &Input<'_>) -> Outcome {
    let asked = parse(input)?;
    let signers = match asked.target {
        LimitTarget::Key => &signed_by::LIMIT_OF_TARGET_KEY,
        _ => &signed_by::LIMIT_OF_OTHER_TARGETS,
    };
    input.check_signer(state, signers)?;
    let has_unit = state.units.find(asked.unit).is_some();
    require(has_unit, Code::UnitNotFound)?;
    let subject = subject_of(state, input, &asked)?;
    let has_zone = asked.zone == ZERO_ID || state.zones.contains_key(&asked.zone);
    require(has_zone, Code::ZoneNotFound)?;
    if matches!(asked.target, LimitTarget::Account | LimitTarget::Payee) {
        let account = state.accounts.find_row(id16_at(&asked.subject, 0));
        let is_of_unit =
            account.is_some_and(|account| state.units.get(account.unit).id == asked.unit);
        require(is_of_unit, Code::UnitMismatch)?;
    }
    let key = LimitKey {
        target: asked.target,
        window: asked.window,
        subject,
        unit: asked.unit,
    };
    let old = state.limits.get(&key).copied();
    if let (Some(old), true) = (old, input.is_spend(state)) {
        let narrows = asked.amount <= old.amount && asked.zone == old.zone;
        require(!asked.is_end && narrows, Code::LimitWidened)?;
    }
    if asked.is_end {
        if old.is_some() {
            state.put_limit(key, None);
        }
        return Ok(());
    }
    let is_of_key = asked.target == LimitTarget::Key;
    let adds_unit = is_of_key && input.is_spend(state) && state.is_shut_out(subject, asked.unit);
    require(!adds_unit, Code::LimitWidened)?;
    let row = build_row(state, input, (&asked, &key), old)?;
    let count = state.principals.get(input.principal).limit_count;
    require(old.is_some() || count < MAX_LIMITS, Code::CapExceeded)?;

    state.put_limit(key, Some(row));
    if is_of_key && state.rules.limits_confine_keys {
        let first = state.keys.find(subject);
        let first = first.unwrap_or_else(|| broken("limited key not found"));
        state.key_mut(first).is_confined = true;
    }
    Ok(())
}

/// Builds a limit's new row, keeping the usage of an existing limit.
fn build_row(
    state: &State,
    input: &Input<'_>,
    (asked, key): (&Asked, &LimitKey),
    old: Option<Limit>,
) -> Result<Limit, Code> {
    Ok(match old {
        Some(old) => {
            let changed = Limit {
                amount: asked.amount,
                zone: asked.zone,
                ..old
            };
            state.current_window(key, changed, input.t)?
        }
        None => Limit {
            owner: input.principal,
            zone: asked.zone,
            amount: asked.amount,
            used: 0,
            since_ns: input.t,
            ends_at_ns: state.end_of_window(key.window, asked.zone, input.t)?,
            marked: 0,
        },
    })
}

fn parse(input: &Input<'_>) -> Result<Asked, Code> {
    let record: records::Limit = input.read()?;
    let asked = Asked {
        target: record.target.ok_or(Code::BadField)?,
        window: record.window.ok_or(Code::BadField)?,
        subject: record.subject,
        unit: record.unit,
        zone: record.zone,
        amount: record.amount,
        is_end: record.operation.ok_or(Code::BadField)? == LimitOperation::End,
    };
    let of_payee = asked.target == LimitTarget::Payee;
    let has_days = matches!(asked.window, LimitWindow::Day | LimitWindow::Month);
    let (first, second) = asked.subject.split_at(16);
    let is_one = matches!(asked.target, LimitTarget::Account | LimitTarget::Principal);
    let fits = of_payee == (asked.window == LimitWindow::Held)
        && (has_days || asked.zone == ZERO_ID)
        && (!asked.is_end || (asked.amount == 0 && asked.zone == ZERO_ID))
        && (!is_one || second == ZERO_ID)
        && (!of_payee || first != second);
    require(fits, Code::BadField)?;
    Ok(asked)
}

/// Checks that the signer may set a limit on the given key, account or principal, and returns its
/// `LimitKey::subject`.
///
/// A key is replaced by the first key of its rotation chain.
fn subject_of(state: &State, input: &Input<'_>, asked: &Asked) -> Result<Key32, Code> {
    let (first, second) = (id16_at(&asked.subject, 0), id16_at(&asked.subject, 16));
    match asked.target {
        LimitTarget::Key => {
            let scopes: &[Scope] = if state.rules.returns_count {
                &[Scope::Spend, Scope::Meter]
            } else {
                &[Scope::Spend]
            };
            let slot = input.own_key(state, asked.subject, scopes)?;
            input.check_is_above_or_owner(state, slot)?;
            return Ok(state.keys.get(state.line_of(slot)).key);
        }
        LimitTarget::Principal => {
            let own = state.principals.get(input.principal).id;
            require(first == own, Code::PrincipalMismatch)?;
        }
        _ => {
            input.own_account(state, first, Code::AccountNotFound)?;
            let has_payee =
                asked.target == LimitTarget::Account || state.accounts.find(second).is_some();
            require(has_payee, Code::CreditNotFound)?;
        }
    }
    Ok(asked.subject)
}

/// Executes ZONE, an operator proposal that adds or updates a time zone.
pub fn zone(state: &mut State, input: &Input<'_>) -> Outcome {
    let asked = records::Zone::of(input.record);
    let count = usize::from(asked.transition_count);
    input.check_flags::<records::Zone>()?;
    require(count <= MAX_TRANSITIONS, Code::BadField)?;
    let content_bytes = TRANSITION_BYTES * count;
    let announced = usize::from(input.record.cont_count());
    let conts = content_bytes.div_ceil(CONT_PAYLOAD_BYTES);
    require(announced == conts, Code::ContNotAllowed)?;
    input.check_reserved::<records::Zone>()?;
    let content = input.cont_content();
    let (transitions, rest) = content.split_at(content_bytes);
    require(rest.iter().all(|&byte| byte == 0), Code::ReservedNonzero)?;
    let zone = Zone {
        name: asked.name,
        version: asked.version,
        from_ns: asked.from_ns,
        horizon_ns: asked.horizon_ns,
        first_offset: asked.first_offset,
        transitions: transitions_of(transitions),
    };
    require(zone.version > 0 && zone.is_right(), Code::BadField)?;
    input.check_signer(state, &signed_by::ZONE)?;
    let id = zone_id(&input.genesis.ledger_id, &zone.name);
    let old = state.zones.get(&id);
    let version = old.map_or(Some(1), |old| old.version.checked_add(1));
    require(version == Some(zone.version), Code::ZoneState)?;
    let has_room = old.is_some() || state.zones.len() < MAX_ZONES;
    require(has_room, Code::CapExceeded)?;

    if agree(state, input)? {
        state.put_zone(id, zone);
    }
    Ok(())
}
