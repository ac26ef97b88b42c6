//! Parsing and checks for price quotes used by RESERVE and METER.
//!
//! A provider signs a quote off-ledger for one principal. The first record that uses it carries the
//! whole quote, and its signature is verified. Later records refer to the stored row by ID. The row
//! also tracks the amount used.

use sha2::{Digest, Sha256};

use super::input::{require, Input, Outcome};
use super::pricing;
use crate::format::limits::{
    CONT_PAYLOAD_BYTES, MAX_QUOTES, MAX_QUOTE_LINES, MAX_QUOTE_NS, QUOTE_PREFIX,
};
use crate::format::{id16_at, u128_at, u16_at, u64_at, Code, Hash32, Id16, Key32, Scope, ZERO_ID};
use crate::kernel::rows::quote::{line_of, LINE_BYTES};
use crate::kernel::rows::{Account, Key, Quote, QuoteLine, Slot, Terms};
use crate::kernel::state::State;
use crate::verify::{verify_strict, Item};

/// Size of an encoded quote's fixed fields, before its lines.
const HEAD_BYTES: usize = 112;
const SIGNATURE_BYTES: usize = 64;
/// The key stored for quotes that were redeemed before rules version 3.
const NO_KEY: Key32 = [0; 32];
pub const MAX_QUOTE_CONTS: u16 = 14;

/// A signed quote attached to a record: parsed, but not yet verified.
pub struct Offer {
    id: Id16,
    key: Key32,
    beneficiary: Id16,
    unit: Id16,
    cap: u128,
    not_after_ns: u64,
    lines: Vec<QuoteLine>,
    /// The signed bytes after the domain separator: ledger ID and quote body.
    message: Vec<u8>,
    signature: [u8; SIGNATURE_BYTES],
}

fn parse_offer(content: &[u8], ledger_id: &Hash32) -> Result<Offer, Code> {
    let count = usize::from(u16_at(content, 0));
    require((1..=MAX_QUOTE_LINES).contains(&count), Code::BadField)?;
    let lines_end = HEAD_BYTES + LINE_BYTES * count;
    let end = lines_end + SIGNATURE_BYTES;
    let conts = end.div_ceil(CONT_PAYLOAD_BYTES);
    require(
        content.len() / CONT_PAYLOAD_BYTES == conts,
        Code::ContNotAllowed,
    )?;
    let mut reserved = content[2..8].iter().chain(&content[end..]);
    require(reserved.all(|&byte| byte == 0), Code::ReservedNonzero)?;
    let bytes = content[HEAD_BYTES..lines_end].chunks_exact(LINE_BYTES);
    let lines: Vec<QuoteLine> = bytes.map(line_of).collect();
    let is_ordered = lines.windows(2).all(|pair| pair[0].place < pair[1].place);
    let are_named = lines
        .iter()
        .all(|line| line.place.0 != ZERO_ID && line.place.1 != ZERO_ID);
    require(is_ordered && are_named, Code::BadField)?;
    let cap = u128_at(content, 72);
    let are_priced = lines.iter().all(|line| line.price != 0);
    require(cap != 0 && are_priced, Code::ZeroAmount)?;
    let message = [ledger_id.as_slice(), &content[8..lines_end]].concat();
    let (mut key, mut signature, mut id) = ([0; 32], [0; SIGNATURE_BYTES], ZERO_ID);
    key.copy_from_slice(&content[8..40]);
    signature.copy_from_slice(&content[lines_end..end]);
    let hash = Sha256::new()
        .chain_update(QUOTE_PREFIX)
        .chain_update(&content[8..lines_end])
        .finalize();
    id.copy_from_slice(&hash[..16]);
    Ok(Offer {
        id,
        key,
        beneficiary: id16_at(content, 40),
        unit: id16_at(content, 56),
        cap,
        not_after_ns: u64_at(content, 88),
        lines,
        message,
        signature,
    })
}

/// Parses the attached quote, if there is one, and checks that its ID is `id`.
pub fn parse_named(rest: &[u8], ledger_id: &Hash32, id: Id16) -> Result<Option<Box<Offer>>, Code> {
    if rest.is_empty() {
        return Ok(None);
    }
    let offer = parse_offer(rest, ledger_id)?;
    require(offer.id == id, Code::BadField)?;
    Ok(Some(Box::new(offer)))
}

/// Resolves a record's prices. Returns the quote, or `None` for a rate card or flat hold.
#[inline]
pub fn existing(
    state: &State,
    input: &Input<'_>,
    priced_by: Option<(Id16, bool)>,
    offer: Option<&Offer>,
    payer: Slot,
) -> Result<Option<Quote>, Code> {
    let Some((priced_by, is_quote)) = priced_by else {
        return Ok(None);
    };
    if !is_quote {
        return pricing::published_card(state, priced_by).map(|_| None);
    }
    let beneficiary = state.accounts.get(payer).owner;
    let Some(row) = state.quotes.find_row(priced_by) else {
        let offer = offer.ok_or(Code::QuoteNotFound)?;
        return signed(state, input, offer, beneficiary).map(Some);
    };
    require(row.beneficiary == beneficiary, Code::QuoteNotFound)?;
    let mut quote = row.clone();
    if state.rules.quotes_need_keys {
        if quote.key == NO_KEY {
            quote.key = offer.ok_or(Code::QuoteNotFound)?.key;
        }
        good_key(state, &quote.key, input.t)?;
    }
    Ok(Some(quote))
}

/// Looks up a quote's signing key, which must be an active OWNER or PRICE key.
fn good_key<'a>(state: &'a State, key: &Key32, t: u64) -> Result<&'a Key, Code> {
    let key = state.keys.find_row(*key).ok_or(Code::BadQuote)?;
    let may_price = [Scope::Owner, Scope::Price].contains(&key.scope);
    require(may_price && key.is_active(t), Code::BadQuote)?;
    Ok(key)
}

/// Checks that a quote's signing key, if recorded, is still valid at time `t`.
pub fn check_key(state: &State, quote: &Quote, t: u64) -> Outcome {
    if quote.key == NO_KEY {
        return Ok(());
    }
    good_key(state, &quote.key, t).map(|_| ())
}

/// Verifies a quote on first use and builds its row.
fn signed(
    state: &State,
    input: &Input<'_>,
    offer: &Offer,
    beneficiary: Slot,
) -> Result<Quote, Code> {
    let is_for = state.principals.get(beneficiary).id == offer.beneficiary;
    require(is_for, Code::QuoteNotFound)?;
    let unit = state.units.find(offer.unit).ok_or(Code::UnitNotFound)?;
    let key = good_key(state, &offer.key, input.t)?;
    let item = Item {
        key: &offer.key,
        signature: &offer.signature,
        prefix: QUOTE_PREFIX,
        body: &offer.message,
    };
    require(verify_strict(&item), Code::BadQuote)?;
    let is_kept = state.rules.quotes_need_keys;
    Ok(Quote {
        id: offer.id,
        provider: key.principal,
        beneficiary,
        unit,
        key: if is_kept { offer.key } else { NO_KEY },
        cap: offer.cap,
        agreed: 0,
        not_after_ns: offer.not_after_ns,
        lines: offer.lines.clone(),
    })
}

/// Checks that a quote is the payee's, is in its unit, and is valid at time `t`.
pub fn check_in_force(quote: &Quote, payee: &Account, t: u64) -> Outcome {
    require(payee.owner == quote.provider, Code::NotProvider)?;
    require(payee.unit == quote.unit, Code::UnitMismatch)?;
    check_not_expired(quote, t)?;
    require(quote.not_after_ns - t <= MAX_QUOTE_NS, Code::ExpiryInvalid)
}

pub fn check_not_expired(quote: &Quote, t: u64) -> Outcome {
    require(t <= quote.not_after_ns, Code::QuoteExpired)
}

/// Checks that `amount` plus `debt` fits within the unused part of a quote's cap.
pub fn check_covers(quote: &Quote, amount: u128, debt: u128) -> Outcome {
    let total = quote.agreed.checked_add(amount);
    let total = total.and_then(|total| total.checked_add(debt));
    let is_within = total.is_some_and(|total| total <= quote.cap);
    require(is_within, Code::QuoteExceeded)
}

pub fn check_cap(state: &State, quote: &Quote) -> Outcome {
    let is_known = state.quotes.find(quote.id).is_some();
    let count = state.principals.get(quote.beneficiary).quote_count;
    require(is_known || count < MAX_QUOTES, Code::CapExceeded)
}

pub fn of_terms(state: &State, terms: &Terms) -> Option<Slot> {
    if terms.is_quote {
        state.quotes.find(terms.card)
    } else {
        None
    }
}
