//! In-memory rows for price quotes and exchange quotes that have been used.

use super::card::Place;
use super::table::{keyed, Row, Slot};
use crate::format::{id16_at, u128_at, Id16, Key32};

pub const LINE_BYTES: usize = 80;

#[derive(Debug, Clone, Copy)]
pub struct QuoteLine {
    /// (model, meter, tier, region). A zero tier or region matches any.
    pub place: Place,
    pub price: u128,
}

/// Prices that a provider signed for one principal, and the amount used so far.
#[derive(Debug, Clone)]
pub struct Quote {
    pub id: Id16,
    pub provider: Slot,
    /// The principal that may use the quote.
    pub beneficiary: Slot,
    pub unit: Slot,
    /// The key that signed the quote. Zero if it was only redeemed under older rules.
    pub key: Key32,
    pub cap: u128,
    /// The part of `cap` that has been used.
    pub agreed: u128,
    pub not_after_ns: u64,
    /// Sorted by `place`.
    pub lines: Vec<QuoteLine>,
}

/// An offer to exchange one unit for another, and the amount used so far.
#[derive(Debug, Clone, Copy)]
pub struct Exchange {
    pub id: Id16,
    pub maker: Slot,
    pub cap: u128,
    /// The part of `cap` that has been used.
    pub given: u128,
    pub not_after_ns: u64,
}

keyed!(Quote, id: Id16);
keyed!(Exchange, id: Id16);

impl Quote {
    pub fn has_model(&self, model: Id16) -> bool {
        self.lines.iter().any(|line| line.place.0 == model)
    }

    pub fn price_at(&self, place: &Place) -> Option<u128> {
        let at = self.lines.binary_search_by_key(place, |line| line.place);
        at.ok().map(|at| self.lines[at].price)
    }
}

pub fn line_of(bytes: &[u8]) -> QuoteLine {
    let name = |number: usize| id16_at(bytes, 16 * number);
    QuoteLine {
        place: (name(0), name(1), name(2), name(3)),
        price: u128_at(bytes, 64),
    }
}
