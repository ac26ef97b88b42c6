//! The rule for METER, which prices usage and pays for it without a hold.
//!
//! Either the payer signs it, or the payee does under a mandate.

use super::effect::{Cause, Effects, Source};
use super::grant_shares;
use super::input::{
    check_between, check_credit_room, check_funds, check_usable, require, Input, Outcome,
};
use super::limit_usage::check_limits;
use super::mandate::{check_covers, check_permits, parties, Parties};
use super::pricing::{self, Agreed, Prices, Usage};
use super::quote::{self, Offer};
use crate::format::{flag, id16_at, records, signed_by, Code, Group, Head, Id16, Scopes, ZERO_ID};
use crate::kernel::rows::{difference, Account, Pin, Quote, Shares};
use crate::kernel::state::State;

const GROUP: Group = Group::Metering;
/// Size of the fixed fields that precede the usage in a METER's CONT content.
const TERMS_BYTES: usize = 64;
const MAX_CONTS: u16 = 9;
/// The value of `by_quote` when a quote sets the prices.
const BY_QUOTE: u8 = 1;

struct Metered {
    /// ID of the rate card, or of the quote if `is_quote` is set.
    card: Id16,
    is_quote: bool,
    offer: Option<Box<Offer>>,
    model: Id16,
    /// The mandate under which the payee charges, or the zero ID if the payer signs.
    mandate: Id16,
    usage: Usage,
}

impl Metered {
    const fn signers(&self) -> &'static Scopes {
        match self.mandate {
            ZERO_ID => &signed_by::METER_WITHOUT_A_MANDATE,
            _ => &signed_by::METER_UNDER_A_MANDATE,
        }
    }
}

/// Executes METER, which prices usage and pays for it immediately.
pub fn meter(state: &mut State, effects: &mut Effects, input: &Input<'_>) -> Outcome {
    let asked = records::Meter::of(input.record);
    let (payer_id, payee_id, amount) = (asked.payer_account, asked.payee_account, asked.amount);
    let metered = well_formed(state, input, &asked)?;
    input.check_signer(state, metered.signers())?;
    input.check_reference(state, GROUP)?;
    let priced_at_ns = time_of_prices(state, input, asked.occurred_at_ns)?;
    let Parties {
        payer: payer_slot,
        payee: payee_slot,
        mandate,
    } = parties(state, input, [payer_id, payee_id], metered.mandate)?;
    let priced_by = Some((metered.card, metered.is_quote));
    let offer = metered.offer.as_deref();
    let quote = quote::existing(state, input, priced_by, offer, payer_slot)?;
    let payer = state.accounts.get(payer_slot);
    let payee = state.accounts.get(payee_slot);
    let given = mandate.map(|slot| state.mandates.get(slot));
    if let Some(mandate) = given {
        check_permits(mandate, metered.card, input.t)?;
    }
    check_usable(payer)?;
    check_usable(payee)?;
    check_between(state, payer, payee)?;
    let times_ns = [input.t, priced_at_ns];
    let agreed = Agreed {
        prices: in_force(state, quote.as_ref(), metered.card, payee, times_ns)?,
        model: metered.model,
        at_ns: priced_at_ns,
    };
    pricing::check_amount(state, &agreed, &metered.usage, amount)?;
    if let Some(mandate) = given {
        check_covers(mandate, amount, 0)?;
    }
    if let Some(quote) = &quote {
        quote::check_covers(quote, amount, 0)?;
    }
    input.check_reference_cap(state)?;
    if let Some(quote) = &quote {
        quote::check_cap(state, quote)?;
    }
    let counting = check_limits(state, input, payer, amount, None)?;
    let regions = [metered.usage.region];
    let served = Some((metered.model, &regions[..]));
    let shares = grant_shares::of_grants(state, input.t, [payer, payee], served, amount);
    let shares = shares.unwrap_or_else(|| Shares::none(amount));
    let own = difference(amount, shares.totals().0, "shares exceed amount");
    check_funds(payer, own)?;
    check_credit_room(payee, amount)?;

    let pin = Pin {
        id: metered.mandate,
        payer: payer_slot,
        payee: payee_slot,
    };
    if let Some(slot) = mandate {
        state.use_mandate(slot, amount);
    }
    if let Some(quote) = &quote {
        state.redeem(quote, amount);
    }
    pay_all(state, effects, (input.index, metered.card), pin, &shares);
    state.count(counting, input.principal, None);
    input.remember_reference(state, GROUP);
    Ok(())
}

fn is_dated(input: &Input<'_>) -> bool {
    input.record.flags() & flag::DATED != 0
}

/// Checks a METER's shape, and returns the content of its CONTs.
#[inline]
fn well_formed(state: &State, input: &Input<'_>, asked: &records::Meter) -> Result<Metered, Code> {
    let has_known_flags = !is_dated(input) || state.rules.meters_are_dated;
    require(has_known_flags, Code::UnknownFlags)?;
    let metered = parse(input, asked.by_quote)?;
    require(asked.source.is_some(), Code::BadField)?;
    input.check_reference_shape()?;
    require(asked.amount != 0, Code::ZeroAmount)?;
    require(
        asked.payer_account != asked.payee_account,
        Code::SelfTransfer,
    )?;
    Ok(metered)
}

/// Returns the time whose prices apply: `used_ns` for a DATED record.
///
/// That time may be only so old that its rate card, and the idempotency key of an earlier charge
/// for it, are certainly retained.
fn time_of_prices(state: &State, input: &Input<'_>, used_ns: u64) -> Result<u64, Code> {
    if !is_dated(input) {
        return Ok(input.t);
    }
    let age_ns = input.t.checked_sub(used_ns).ok_or(Code::UsageTooEarly)?;
    let keys_ns = state.remembering(input.genesis).window_ns;
    let max_age_ns = input.genesis.hold_max_lifetime_ns.min(keys_ns);
    require(age_ns <= max_age_ns, Code::UsageTooOld)?;
    Ok(used_ns)
}

/// Posts the payer's part and each grant's share, and records their effects.
fn pay_all(
    state: &mut State,
    effects: &mut Effects,
    (index, card): (u32, Id16),
    payers: Pin,
    shares: &Shares,
) {
    let own = difference(shares.whole, shares.totals().0, "shares exceed amount");
    state.post(payers.payer, payers.payee, own);
    let source = Source::of_card(card);
    effects.push_from(state, Cause::Meter, index, payers, own, source);
    for share in shares.parts() {
        let pin = Pin {
            payer: share.account,
            ..payers
        };
        state.post(pin.payer, pin.payee, share.maximum);
        let source = Source {
            grant: Some(state.accounts.get(share.account).id),
            ..source
        };
        effects.push_from(state, Cause::Meter, index, pin, share.maximum, source);
    }
}

fn parse(input: &Input<'_>, by_quote: u8) -> Result<Metered, Code> {
    let record = input.record;
    input.check_flags::<records::Meter>()?;
    let is_quote = by_quote == BY_QUOTE;
    let most = MAX_CONTS + if is_quote { quote::MAX_QUOTE_CONTS } else { 0 };
    let has_conts = (1..=most).contains(&record.cont_count());
    require(has_conts, Code::ContNotAllowed)?;
    let content = input.cont_content();
    let (content, rest) = if is_quote {
        content.split_at(pricing::usage_conts_end(&content, TERMS_BYTES)?)
    } else {
        content.split_at(content.len())
    };
    let card = id16_at(content, 0);
    let usage = pricing::parse_usage(content, TERMS_BYTES)?;
    require(by_quote <= BY_QUOTE, Code::BadField)?;
    Ok(Metered {
        card,
        is_quote,
        offer: quote::parse_named(rest, &input.genesis.ledger_id, card)?,
        model: id16_at(content, 16),
        mandate: id16_at(content, 32),
        usage,
    })
}

/// Returns the prices of the quote, which must be valid at `t`, or of the rate card, which must be
/// in effect at `priced_at_ns`.
fn in_force<'a>(
    state: &'a State,
    quote: Option<&'a Quote>,
    card: Id16,
    payee: &Account,
    [t, priced_at_ns]: [u64; 2],
) -> Result<Prices<'a>, Code> {
    if let Some(quote) = quote {
        quote::check_in_force(quote, payee, t)?;
        return Ok(Prices::Quote(quote));
    }
    let card = pricing::published_card(state, card)?;
    pricing::check_in_force(card, payee, priced_at_ns)?;
    Ok(Prices::Card(card))
}
