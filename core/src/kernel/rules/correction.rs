//! Rules for correcting payments: REFUND, DISPUTE, DISPUTE_ANSWER and REPRICE.

use super::citation::Cited;
use super::effect::{Cause, Effects, Source};
use super::input::{check_credit_room, check_funds, check_open_account, require, Input, Outcome};
use super::limit_usage::check_returns;
use super::pricing::{self, Agreed, Prices, Usage};
use crate::format::limits::{CORRECTION_WINDOW_NS, MAX_WAITING_DISPUTES, MIN_DISPUTE_NS};
use crate::format::records::{self, DisputeAnswer, Refund, Reprice};
use crate::format::{
    account_flag, id16_at, signed_by, Code, DisputeStatus, Group, Head, Id16, ZERO_ID,
};
use crate::kernel::rows::pro_rata::split;
use crate::kernel::rows::{
    broken, difference, sum, Account, Citation, Correction, Dispute, Pin, Slot,
};
use crate::kernel::state::State;

const GROUP: Group = Group::Correction;
/// Size of the card and model IDs that precede the usage in a REPRICE.
const REPRICE_TERMS_BYTES: usize = 32;
const MAX_REPRICE_CONTS: u16 = 9;

/// Executes REFUND, in which the payee returns part or all of a payment.
pub fn refund(state: &mut State, effects: &mut Effects, input: &Input<'_>) -> Outcome {
    let Refund {
        reason,
        cited: sequence,
        amount,
        ..
    } = input.read()?;
    require(reason.is_some(), Code::BadField)?;
    input.check_reference_shape()?;
    require(sequence != 0, Code::BadField)?;
    require(amount != 0, Code::ZeroAmount)?;
    input.check_signer(state, &signed_by::REFUND)?;
    input.check_reference(state, GROUP)?;
    let found = cited_of_party(state, input, sequence)?;
    let cited = &found.moved;
    let payer = state.accounts.get(cited.payer);
    let payee = state.accounts.get(cited.payee);
    require(payee.owner == input.principal, Code::NotPayee)?;
    check_window(input, cited)?;
    check_refundable(payer, payee)?;
    let row = corrected_so_far(state, cited);
    check_ceiling(&row, amount)?;
    check_correction_cap(state, input, &row)?;
    input.check_reference_cap(state)?;
    let counting = check_returns(state, input, payee, amount)?;
    check_funds(payee, amount)?;
    let parts = parts(state, found, &row, amount);
    check_rooms(state, &parts)?;

    state.count(counting, input.principal, None);
    give_back(
        state,
        effects,
        (Cause::Refund, input.index, None),
        &row,
        &parts,
    );
    input.remember_reference(state, GROUP);
    Ok(())
}

/// Executes DISPUTE, in which the payer contests part or all of a payment.
pub fn dispute(state: &mut State, input: &Input<'_>) -> Outcome {
    let records::Dispute {
        reason,
        cited: sequence,
        amount,
        deadline_ns,
    } = input.read()?;
    let reason = reason.ok_or(Code::BadField)?;
    require(sequence != 0, Code::BadField)?;
    require(amount != 0, Code::ZeroAmount)?;
    input.check_signer(state, &signed_by::DISPUTE)?;
    let cited = cited_of_party(state, input, sequence)?.moved;
    let payer = state.accounts.get(cited.payer);
    require(payer.owner == input.principal, Code::NotPayer)?;
    check_window(input, &cited)?;
    require(!payer.is(account_flag::CLOSED), Code::AccountClosed)?;
    let before = disputed_before(state, &cited);
    let is_open = before.is_some_and(|dispute| dispute.is_open_at(input.t));
    require(!is_open, Code::DisputeOpen)?;
    check_ceiling(&corrected_so_far(state, &cited), amount)?;
    let is_answerable = u128::from(deadline_ns) >= u128::from(input.t) + u128::from(MIN_DISPUTE_NS)
        && u128::from(deadline_ns) <= end_of_window(&cited);
    require(is_answerable, Code::ExpiryInvalid)?;
    // A lapsed dispute counts as rejected.
    let was_rejected =
        |before: Dispute| before.is_repeated || before.status != DisputeStatus::Accepted;
    let is_repeated = state.rules.disputes_hold_once && before.is_some_and(was_rejected)
        || state.rules.netting_is_bounded && is_at_dispute_limit(state, &cited);
    let count = state.principals.get(input.principal).dispute_count;
    let has_room = before.is_some() || count < input.genesis.cap_references;
    require(has_room, Code::CapExceeded)?;

    state.put_dispute(Dispute {
        cited,
        disputed: amount,
        accepted: 0,
        deadline_ns,
        opened_at_ns: input.t,
        answered_at_ns: 0,
        reason,
        status: DisputeStatus::Open,
        is_repeated,
    });
    Ok(())
}

/// Returns whether the payer has the maximum number of disputes delaying netting.
fn is_at_dispute_limit(state: &State, cited: &Citation) -> bool {
    let unit = state.accounts.get(cited.payer).unit;
    state.netting.get(&unit).is_some_and(|netting| {
        let own = netting.waiting.of_payer(cited.payer);
        let mut others = own.filter(|&sequence| sequence != cited.sequence);
        others.nth(MAX_WAITING_DISPUTES - 1).is_some()
    })
}

/// Executes DISPUTE_ANSWER, in which the payee accepts or rejects a dispute.
pub fn dispute_answer(state: &mut State, effects: &mut Effects, input: &Input<'_>) -> Outcome {
    let DisputeAnswer {
        cited: sequence,
        amount,
    } = input.read()?;
    require(sequence != 0, Code::BadField)?;
    input.check_signer(state, &signed_by::DISPUTE_ANSWER)?;
    let asked = *state.disputes.get(&sequence).ok_or(Code::DisputeNotFound)?;
    let payer = state.accounts.get(asked.cited.payer);
    let payee = state.accounts.get(asked.cited.payee);
    let is_party = [payer.owner, payee.owner].contains(&input.principal);
    require(is_party, Code::DisputeNotFound)?;
    require(payee.owner == input.principal, Code::NotPayee)?;
    let found = input.citations.find(sequence)?;
    if found.moved != asked.cited {
        broken("disputed payment differs from its earlier citation");
    }
    let is_open = asked.status == DisputeStatus::Open;
    require(is_open, Code::DisputeAnswered)?;
    require(asked.is_open_at(input.t), Code::DisputeLapsed)?;
    require(amount <= asked.disputed, Code::AnswerExceeds)?;
    if amount == 0 {
        state.put_dispute(Dispute {
            answered_at_ns: input.t,
            status: DisputeStatus::Rejected,
            ..asked
        });
        return Ok(());
    }
    check_refundable(payer, payee)?;
    let row = corrected_so_far(state, &asked.cited);
    check_ceiling(&row, amount)?;
    check_correction_cap(state, input, &row)?;
    let counting = check_returns(state, input, payee, amount)?;
    check_funds(payee, amount)?;
    let parts = parts(state, found, &row, amount);
    check_rooms(state, &parts)?;

    state.count(counting, input.principal, None);
    state.put_dispute(Dispute {
        accepted: amount,
        answered_at_ns: input.t,
        status: DisputeStatus::Accepted,
        ..asked
    });
    give_back(
        state,
        effects,
        (Cause::Dispute, input.index, None),
        &row,
        &parts,
    );
    Ok(())
}

struct Repriced {
    card: Id16,
    model: Id16,
    usage: Usage,
}

/// Executes REPRICE, which reprices a payment and refunds the difference.
pub fn reprice(state: &mut State, effects: &mut Effects, input: &Input<'_>) -> Outcome {
    let repriced = parse_reprice(input)?;
    let Reprice {
        cited: sequence,
        amount,
        ..
    } = Reprice::of(input.record);
    require(sequence != 0, Code::BadField)?;
    input.check_signer(state, &signed_by::REPRICE)?;
    let found = cited_of_party(state, input, sequence)?;
    let cited = found.moved;
    let payer = state.accounts.get(cited.payer);
    let payee = state.accounts.get(cited.payee);
    require(payee.owner == input.principal, Code::NotPayee)?;
    let card = pricing::published_card(state, repriced.card)?;
    check_window(input, &cited)?;
    require(found.card != ZERO_ID, Code::CitedNotPriced)?;
    check_refundable(payer, payee)?;
    require(payee.owner == card.owner, Code::NotProvider)?;
    require(payee.unit == card.unit, Code::UnitMismatch)?;
    let agreed = Agreed {
        prices: Prices::Card(card),
        model: repriced.model,
        at_ns: cited.timestamp_ns,
    };
    pricing::check_amount(state, &agreed, &repriced.usage, amount)?;
    let row = corrected_so_far(state, &cited);
    let back = reprice_refund_amount(&row, amount)?;
    check_correction_cap(state, input, &row)?;
    let counting = check_returns(state, input, payee, back)?;
    check_funds(payee, back)?;
    let parts = parts(state, found, &row, back);
    check_rooms(state, &parts)?;

    state.count(counting, input.principal, None);
    let why = (Cause::Reprice, input.index, Some(repriced.card));
    give_back(state, effects, why, &row, &parts);
    Ok(())
}

fn parse_reprice(input: &Input<'_>) -> Result<Repriced, Code> {
    let record = input.record;
    input.check_flags::<Reprice>()?;
    let has_conts = (1..=MAX_REPRICE_CONTS).contains(&record.cont_count());
    require(has_conts, Code::ContNotAllowed)?;
    input.check_reserved::<Reprice>()?;
    let content = input.cont_content();
    Ok(Repriced {
        card: id16_at(&content, 0),
        model: id16_at(&content, 16),
        usage: pricing::parse_usage(&content, REPRICE_TERMS_BYTES)?,
    })
}

fn reprice_refund_amount(row: &Correction, repriced: u128) -> Result<u128, Code> {
    let left = difference(
        row.cited.amount,
        row.corrected,
        "corrections exceed the original payment",
    );
    let back = left.checked_sub(repriced).ok_or(Code::PriceNotLower)?;
    require(back > 0, Code::PriceNotLower)?;
    Ok(back)
}

/// Looks up a cited payment. It is reported as not found unless the signer is a party.
fn cited_of_party<'a>(state: &State, input: &Input<'a>, sequence: u64) -> Result<&'a Cited, Code> {
    let found = input.citations.find(sequence)?;
    let cited = &found.moved;
    let is_own = |slot| state.accounts.get(slot).owner == input.principal;
    let is_party = is_own(cited.payer) || is_own(cited.payee);
    require(is_party, Code::CitedNotFound)?;
    Ok(found)
}

/// Returns the last time at which a payment can be corrected.
fn end_of_window(cited: &Citation) -> u128 {
    u128::from(cited.timestamp_ns) + u128::from(CORRECTION_WINDOW_NS)
}

fn check_window(input: &Input<'_>, cited: &Citation) -> Outcome {
    let is_in_time = u128::from(input.t) <= end_of_window(cited);
    require(is_in_time, Code::CorrectionTooLate)
}

/// Checks that the payee's account is usable and the payer's is not closed.
///
/// A frozen payer can still be refunded, because freezing only blocks outgoing funds.
fn check_refundable(payer: &Account, payee: &Account) -> Outcome {
    check_open_account(payee)?;
    require(!payer.is(account_flag::CLOSED), Code::AccountClosed)
}

/// Returns a payment's correction row, or a zero row if it has no corrections.
fn corrected_so_far(state: &State, cited: &Citation) -> Correction {
    match state.corrections.get(&cited.sequence) {
        Some(row) if row.cited == *cited => *row,
        Some(_) => broken("cited payment differs from its earlier citation"),
        None => Correction {
            cited: *cited,
            corrected: 0,
        },
    }
}

fn disputed_before(state: &State, cited: &Citation) -> Option<Dispute> {
    let before = state.disputes.get(&cited.sequence).copied();
    if before.is_some_and(|dispute| dispute.cited != *cited) {
        broken("disputed payment differs from its earlier citation");
    }
    before
}

/// Checks that total corrections would not exceed the original payment.
fn check_ceiling(row: &Correction, amount: u128) -> Outcome {
    let is_below = row
        .corrected
        .checked_add(amount)
        .is_some_and(|total| total <= row.cited.amount);
    require(is_below, Code::CorrectionExceeds)
}

fn check_correction_cap(state: &State, input: &Input<'_>, row: &Correction) -> Outcome {
    let count = state.principals.get(input.principal).correction_count;
    let has_room = row.corrected > 0 || count < input.genesis.cap_references;
    require(has_room, Code::CapExceeded)
}

/// The part of a refund that goes to one account.
struct Part {
    account: Slot,
    grant: Option<Id16>,
    amount: u128,
}

/// Splits a refund pro rata between the payer and the grants that funded the payment.
fn parts(state: &State, found: &Cited, row: &Correction, amount: u128) -> Vec<Part> {
    let payers = |amount| Part {
        account: row.cited.payer,
        grant: None,
        amount,
    };
    if found.legs.is_empty() {
        return vec![payers(amount)];
    }
    let of = |total| {
        let legs = found.legs.iter().map(|leg| leg.amount);
        split(total, legs, row.cited.amount)
    };
    let (before, after) = (of(row.corrected), of(row.corrected + amount));
    let mut own = amount;
    let mut granted = Vec::with_capacity(found.legs.len());
    for (leg, (before, after)) in found.legs.iter().zip(before.into_iter().zip(after)) {
        let step = difference(after, before, "a grant's share of a correction decreased");
        own = difference(own, step, "grant shares exceed the refunded amount");
        granted.push(Part {
            account: source(state, leg.grant),
            grant: Some(leg.grant),
            amount: step,
        });
    }
    let all = std::iter::once(payers(own)).chain(granted);
    all.filter(|part| part.amount > 0).collect()
}

/// Returns the account for a grant's refund: its own if open, else its pool.
fn source(state: &State, grant: Id16) -> Slot {
    match state.grants.find_row(grant) {
        Some(grant) if grant.is_open() => grant.account,
        Some(grant) => grant.pool,
        None => broken("grant was pruned while its payment can still be corrected"),
    }
}

/// Checks that crediting the parts overflows no account.
///
/// Parts that go to the same pool account are summed first.
fn check_rooms(state: &State, parts: &[Part]) -> Outcome {
    parts.iter().try_for_each(|part| {
        let same = parts.iter().filter(|other| other.account == part.account);
        // Cannot overflow: these are parts of one amount.
        let total = same.map(|other| other.amount).sum();
        check_credit_room(state.accounts.get(part.account), total)
    })
}

/// Posts the parts of a refund, records their effects and updates the correction row.
fn give_back(
    state: &mut State,
    effects: &mut Effects,
    (cause, index, card): (Cause, u32, Option<Id16>),
    row: &Correction,
    parts: &[Part],
) {
    let mut corrected = row.corrected;
    for part in parts {
        state.post(row.cited.payee, part.account, part.amount);
        // In a refund, the original payee is debited.
        let pin = Pin {
            id: ZERO_ID,
            payer: row.cited.payee,
            payee: part.account,
        };
        let granted = Source {
            card,
            grant: part.grant,
            ..Source::default()
        };
        effects.push_from(state, cause, index, pin, part.amount, granted);
        corrected = sum(
            corrected,
            part.amount,
            "corrections exceed the original payment",
        );
    }
    state.put_correction(Correction { corrected, ..*row });
}
