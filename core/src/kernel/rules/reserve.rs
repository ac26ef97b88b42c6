//! The rule for RESERVE, which places a hold.
//!
//! The hold reserves funds of the payer and of its grants. Either the payer signs it, or the payee
//! does under a mandate.
//!
//! Each stage either rejects the record or passes on what it found, and only the last one changes
//! the state. The stages match `spec/reserving.py`, with format validation as an extra first stage.

use super::effect::Effects;
use super::input::{check_between, check_funds, check_room, check_usable, require, Input, Outcome};
use super::limit_usage::{check_limits, Counting, Pinning};
use super::mandate::{self, Parties};
use super::quote::{self, Offer};
use super::{grant_shares, pricing};
use crate::format::limits::{CONT_PAYLOAD_BYTES, MIN_HOLD_NS};
use crate::format::records::Reserve;
use crate::format::rows::DestinationRow;
use crate::format::{signed_by, Code, Group, Head, HoldStatus, Id16, ReserveMode, Scopes, ZERO_ID};
use crate::kernel::rows::{difference, sum, Hold, Quote, Shares, Slot, Terms};
use crate::kernel::state::State;

const GROUP: Group = Group::Metering;

struct Asked {
    payer: Id16,
    payee: Id16,
    maximum: u128,
    expires_at_ns: u64,
    /// The pricing terms, or `None` if no rate card or quote prices the hold.
    terms: Option<Terms>,
    offer: Option<Box<Offer>>,
    /// The cross-ledger destination, if any.
    destination: Option<[u8; 32]>,
}

impl Asked {
    /// Returns the maximum debt that captures may create above the hold's maximum.
    fn debt(&self) -> u128 {
        self.terms.as_ref().map_or(0, |terms| terms.debt_limit)
    }

    /// Returns the ID of the mandate under which the payee signs, or the zero ID.
    fn mandate(&self) -> Id16 {
        self.terms.as_ref().map_or(ZERO_ID, |terms| terms.mandate)
    }

    fn signers(&self) -> &'static Scopes {
        match self.mandate() {
            ZERO_ID => &signed_by::RESERVE_WITHOUT_A_MANDATE,
            _ => &signed_by::RESERVE_UNDER_A_MANDATE,
        }
    }
}

/// The state objects that a RESERVE refers to.
struct Deal {
    hold: Id16,
    payer: Slot,
    payee: Slot,
    /// The mandate under which the payee signs, if any.
    mandate: Option<Slot>,
    quote: Option<Quote>,
}

/// How a new hold is funded and which limits it counts against.
struct Money {
    /// The amount reserved from the payer's own account.
    own: u128,
    /// The parts that grants fund, if any.
    shares: Option<Shares>,
    limits: Counting,
}

pub fn reserve(state: &mut State, effects: &mut Effects, input: &Input<'_>) -> Outcome {
    let asked = read_shape(state, input)?;
    input.check_signer(state, asked.signers())?;
    input.check_reference(state, GROUP)?;
    let deal = find_deal(state, input, &asked)?;
    check_accounts(state, input, &asked, &deal)?;
    check_prices(state, input, &asked, &deal)?;
    check_caps(state, input, &deal)?;
    let money = find_money(state, input, &asked, &deal)?;

    open_hold(state, effects, input, asked, &deal, money);
    Ok(())
}

#[inline]
fn read_shape(state: &State, input: &Input<'_>) -> Result<Asked, Code> {
    let is_mandated = input.is_mandated(state)?;
    let head = Reserve::of(input.record);
    let (terms, offer) = read_mode(input, head.mode, is_mandated)?;
    let destination = input.destination(state, head.destination)?;
    // A hold under a mandate must be priced.
    let is_priced = terms.is_some();
    require(
        head.mode.is_some() && (is_priced || !is_mandated),
        Code::BadField,
    )?;
    input.check_reference_shape()?;
    require(head.maximum != 0, Code::ZeroAmount)?;
    require(head.payer_account != head.payee_account, Code::SelfTransfer)?;
    Ok(Asked {
        payer: head.payer_account,
        payee: head.payee_account,
        maximum: head.maximum,
        expires_at_ns: head.expires_at_ns,
        terms,
        offer,
        destination,
    })
}

/// Looks up the accounts, mandate and prices, and derives the hold's ID.
#[inline]
fn find_deal(state: &State, input: &Input<'_>, asked: &Asked) -> Result<Deal, Code> {
    let Parties {
        payer,
        payee,
        mandate,
    } = mandate::parties(state, input, [asked.payer, asked.payee], asked.mandate())?;
    let terms = asked.terms.as_ref();
    let priced_by = terms.map(|terms| (terms.card, terms.is_quote));
    let quote = quote::existing(state, input, priced_by, asked.offer.as_deref(), payer)?;
    let hold = input.derived_id(state);
    require(state.holds.find(hold).is_none(), Code::IdConflict)?;
    Ok(Deal {
        hold,
        payer,
        payee,
        mandate,
        quote,
    })
}

/// Checks the accounts, mandate and expiry, and that the payer has no unpaid claim.
#[inline]
fn check_accounts(state: &State, input: &Input<'_>, asked: &Asked, deal: &Deal) -> Outcome {
    let mandate = deal.mandate.map(|slot| state.mandates.get(slot));
    if let (Some(mandate), Some(terms)) = (mandate, &asked.terms) {
        mandate::check_permits(mandate, terms.card, input.t)?;
    }
    let payer = state.accounts.get(deal.payer);
    let payee = state.accounts.get(deal.payee);
    check_usable(payer)?;
    check_usable(payee)?;
    check_between(state, payer, payee)?;
    check_expiry(input, asked.expires_at_ns, input.t)?;
    if let Some(mandate) = mandate {
        mandate::check_lifetime(mandate, asked.expires_at_ns, input.t)?;
    }
    require(!state.owes(deal.payer, deal.payee), Code::ClaimOpen)
}

/// Checks that the rate card or quote is in effect, and that the hold fits within the caps of any
/// mandate and quote.
#[inline]
fn check_prices(state: &State, input: &Input<'_>, asked: &Asked, deal: &Deal) -> Outcome {
    let Some(terms) = &asked.terms else {
        return Ok(());
    };
    let payee = state.accounts.get(deal.payee);
    if let Some(quote) = &deal.quote {
        quote::check_in_force(quote, payee, input.t)?;
        require(quote.has_model(terms.model), Code::Unpriced)?;
    } else {
        pricing::check_card(state, input, terms, payee)?;
    }
    if let Some(slot) = deal.mandate {
        mandate::check_covers(state.mandates.get(slot), asked.maximum, 0)?;
    }
    match &deal.quote {
        Some(quote) => quote::check_covers(quote, asked.maximum, terms.debt_limit),
        None => Ok(()),
    }
}

/// Checks the caps on open holds, idempotency keys and quotes.
#[inline]
fn check_caps(state: &State, input: &Input<'_>, deal: &Deal) -> Outcome {
    let payer = state.accounts.get(deal.payer).owner;
    input.check_pin_cap(state, payer, deal.mandate.is_some())?;
    input.check_reference_cap(state)?;
    match &deal.quote {
        Some(quote) => quote::check_cap(state, quote),
        None => Ok(()),
    }
}

/// Checks limits and funds, and splits the hold between the payer and grants.
#[inline]
fn find_money(state: &State, input: &Input<'_>, asked: &Asked, deal: &Deal) -> Result<Money, Code> {
    let payer = state.accounts.get(deal.payer);
    let payee = state.accounts.get(deal.payee);
    let pin = Pinning {
        id: deal.hold,
        payee: asked.payee,
        debt: asked.debt(),
    };
    let limits = check_limits(state, input, payer, asked.maximum, Some(pin))?;
    let agreed = asked.terms.as_ref().map(Terms::agreed);
    let shares = match asked.destination {
        None => grant_shares::of_grants(state, input.t, [payer, payee], agreed, asked.maximum),
        Some(_) => None, // Grants never fund cross-ledger payments.
    };
    let granted = shares.map_or(0, |shares| shares.totals().0);
    let own = difference(
        asked.maximum,
        granted,
        "grant shares exceed the hold's maximum",
    );
    check_funds(payer, own)?;
    check_room(payee.credits_pending, asked.maximum)?;
    Ok(Money {
        own,
        shares,
        limits,
    })
}

/// Creates the hold and reserves its funds. All checks have already passed.
#[inline]
fn open_hold(
    state: &mut State,
    effects: &mut Effects,
    input: &Input<'_>,
    asked: Asked,
    deal: &Deal,
    money: Money,
) {
    let debt = asked.debt();
    let terms = asked.terms.map(|terms| state.insert_terms(&terms));
    let destination = asked.destination.map(|destination| {
        state.destinations.insert(DestinationRow {
            hold: deal.hold,
            destination,
            delivered: 0,
        })
    });
    let mut hold = Hold {
        id: deal.hold,
        payer: deal.payer,
        payee: deal.payee,
        maximum: asked.maximum,
        captured: 0,
        expires_at_ns: asked.expires_at_ns,
        status: HoldStatus::Open,
        is_taken: false,
        ended_at_ns: 0,
        created_at_ns: input.t,
        terms: terms.unwrap_or(Slot::MAX),
        shares: Slot::MAX,
        destination: destination.unwrap_or(Slot::MAX),
    };
    state.add_pending((&hold).into(), money.own);
    if let Some(shares) = money.shares {
        hold.shares = grant_shares::pin(state, effects, input.index, &hold, shares);
    }
    state.insert_hold(hold);
    let payer = state.accounts.get(deal.payer).owner;
    state.count(money.limits, payer, Some(hold.id));
    if let Some(slot) = deal.mandate {
        state.use_mandate(slot, asked.maximum);
    }
    if let Some(quote) = &deal.quote {
        state.redeem(
            quote,
            sum(
                asked.maximum,
                debt,
                "maximum plus debt limit overflows u128",
            ),
        );
    }
    input.remember_reference(state, GROUP);
}

/// Parses the pricing terms and attached quote that the RESERVE's mode requires.
#[inline]
fn read_mode(
    input: &Input<'_>,
    mode: Option<ReserveMode>,
    is_mandated: bool,
) -> Result<(Option<Terms>, Option<Box<Offer>>), Code> {
    input.check_flags::<Reserve>()?;
    match mode {
        Some(ReserveMode::Card) => {
            read_card_mode(input, is_mandated).map(|terms| (Some(terms), None))
        }
        Some(ReserveMode::Quote) => read_quote_mode(input, is_mandated),
        _ => {
            input.read::<Reserve>()?;
            Ok((None, None))
        }
    }
}

#[inline(never)]
fn read_card_mode(input: &Input<'_>, is_mandated: bool) -> Result<Terms, Code> {
    let has_terms = input.record.cont_count() == pricing::TERMS_CONTS;
    require(has_terms, Code::ContNotAllowed)?;
    pricing::parse_terms(&input.cont_content(), false, is_mandated)
}

#[inline(never)]
fn read_quote_mode(
    input: &Input<'_>,
    is_mandated: bool,
) -> Result<(Option<Terms>, Option<Box<Offer>>), Code> {
    let most = pricing::TERMS_CONTS + quote::MAX_QUOTE_CONTS;
    let has_terms = (pricing::TERMS_CONTS..=most).contains(&input.record.cont_count());
    require(has_terms, Code::ContNotAllowed)?;
    let content = input.cont_content();
    let (terms, rest) = content.split_at(usize::from(pricing::TERMS_CONTS) * CONT_PAYLOAD_BYTES);
    let terms = pricing::parse_terms(terms, true, is_mandated)?;
    require(terms.card != ZERO_ID, Code::BadField)?;
    let offer = quote::parse_named(rest, &input.genesis.ledger_id, terms.card)?;
    Ok((Some(terms), offer))
}

/// Checks that `t + 1 s <= expires_at_ns <= created_at_ns + hold_max_lifetime_ns`.
pub fn check_expiry(input: &Input<'_>, expires_at_ns: u64, created_at_ns: u64) -> Outcome {
    let soonest = u128::from(input.t) + u128::from(MIN_HOLD_NS);
    let latest = u128::from(created_at_ns) + u128::from(input.genesis.hold_max_lifetime_ns);
    let fits = (soonest..=latest).contains(&u128::from(expires_at_ns));
    require(fits, Code::ExpiryInvalid)
}
