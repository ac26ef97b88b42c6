//! In-memory rows for rate cards, price lines and the pricing terms of holds.

use hashbrown::HashMap;

use super::deadline_queue::NEVER;
use super::table::{keyed, Row, Slot};
use crate::format::limits::{LATE_CAPTURE_NS, MAX_PERMITTED};
use crate::format::{Genesis, Hash32, Id16, Overrun, Rules, ZERO_ID};
use crate::tree::LeafStack;

pub const MINUTES_PER_DAY: u16 = 1_440;
const MINUTES_PER_WEEK: u64 = 7 * MINUTES_PER_DAY as u64;
const NS_PER_MINUTE: u64 = 60_000_000_000;
/// The minute of the week at the Unix epoch, which was a Thursday.
const EPOCH_MINUTE: u64 = 3 * MINUTES_PER_DAY as u64;
pub const ALL_DAYS: u8 = 0x7F;

/// Identifies a price within a rate card: (model, meter, tier, region).
pub type Place = (Id16, Id16, Id16, Id16);

/// The mutable lifecycle fields of a rate card.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CardLife {
    /// When the rate card was published, or 0 while it is a draft.
    pub published_at_ns: u64,
    /// When the card stops being effective, or 0 if it has not been superseded.
    pub superseded_from_ns: u64,
    pub is_published: bool,
}

#[derive(Debug, Clone)]
pub struct Card {
    pub id: Id16,
    pub owner: Slot,
    pub unit: Slot,
    pub root: Hash32,
    pub supersedes: Id16,
    pub effective_from_ns: u64,
    pub created_at_ns: u64,
    pub line_count: u32,
    pub life: CardLife,
    /// The meters that are summed to get a request's context length, which selects the price
    /// bracket.
    pub length_meters: Vec<Id16>,
    /// The card's price lines, in index order.
    pub lines: Vec<Slot>,
    /// Incremental Merkle tree of the lines, so that publishing need not rehash them.
    pub tree: LeafStack,
    /// Index of the price lines by model, meter, tier and region.
    pub places: HashMap<Place, Vec<Slot>>,
    /// Number of price lines per model.
    pub models: HashMap<Id16, u32>,
}

/// A weekly UTC time window: start and end minute of the day, and a weekday mask.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Window {
    pub start: u16,
    pub end: u16,
    pub weekdays: u8,
}

#[derive(Debug, Clone, Copy)]
pub struct PriceLine {
    pub id: Id16,
    pub card: Slot,
    pub index: u32,
    pub model: Id16,
    pub meter: Id16,
    pub tier: Id16,
    pub region: Id16,
    pub same_as: Id16,
    pub price: u128,
    pub leaf: Hash32,
    pub above: u64,
    pub flags: u16,
    pub window: Window,
}

/// The tiers or regions that a hold allows, ascending and padded with zero IDs.
pub type Permitted = [Id16; MAX_PERMITTED];

/// The pricing terms of a hold that is priced by a rate card or quote.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Terms {
    /// ID of the rate card, or of the quote if `is_quote` is set.
    pub card: Id16,
    pub is_quote: bool,
    pub model: Id16,
    pub tiers: Permitted,
    pub regions: Permitted,
    pub end_user: Id16,
    pub overrun: Overrun,
    /// Maximum debt that captures may create above the hold's maximum. 0 unless `overrun` is
    /// `Debt`.
    pub debt_limit: u128,
    /// The mandate under which the payee placed the hold, or the zero ID.
    pub mandate: Id16,
    /// The amount charged so far that the hold did not cover.
    pub beyond: u128,
}

keyed!(Card, id: Id16);
keyed!(PriceLine, id: Id16);

impl Card {
    /// Returns whether the card is published and in effect at time `t`.
    pub fn is_effective(&self, t: u64) -> bool {
        let ends = self.life.superseded_from_ns;
        self.life.is_published && self.effective_from_ns <= t && (ends == 0 || t < ends)
    }
}

impl PriceLine {
    pub fn place(&self) -> Place {
        (self.model, self.meter, self.tier, self.region)
    }

    /// Returns whether two price lines have the same context length threshold and overlapping time
    /// windows.
    ///
    /// Only meaningful for lines with the same [`Place`].
    pub fn overlaps(&self, other: &Self) -> bool {
        self.above == other.above && self.window.overlaps(other.window)
    }
}

impl Terms {
    /// Returns the model and regions that the payer agreed to.
    pub fn agreed(&self) -> (Id16, &[Id16]) {
        (self.model, &self.regions)
    }

    /// Returns whether the terms allow this tier and region.
    ///
    /// If the terms list no tiers or no regions, only the zero ID is allowed there.
    pub fn permit(&self, tier: Id16, region: Id16) -> bool {
        permits(&self.tiers, tier) && permits(&self.regions, region)
    }

    /// Returns the amount to bill, limited to `maximum` if `overrun` is `Cap`.
    pub fn billed(&self, maximum: u128, amount: u128) -> u128 {
        match self.overrun {
            Overrun::Reject | Overrun::Debt => amount,
            Overrun::Cap => amount.min(maximum),
        }
    }
}

fn permits(list: &Permitted, name: Id16) -> bool {
    if list[0] == ZERO_ID {
        name == ZERO_ID
    } else {
        name != ZERO_ID && list.contains(&name)
    }
}

/// Returns whether the IDs are strictly ascending, ignoring trailing zero IDs.
pub fn is_ascending(ids: &[Id16]) -> bool {
    let count = ids
        .iter()
        .position(|&id| id == ZERO_ID)
        .unwrap_or(ids.len());
    let (used, rest) = ids.split_at(count);
    used.windows(2).all(|pair| pair[0] < pair[1]) && rest.iter().all(|&id| id == ZERO_ID)
}

/// Returns the minutes since Monday 00:00 UTC.
pub fn minute_of_week(at_ns: u64) -> u64 {
    (at_ns / NS_PER_MINUTE + EPOCH_MINUTE) % MINUTES_PER_WEEK
}

impl Window {
    pub fn is_valid(self) -> bool {
        let starts = self.start < MINUTES_PER_DAY;
        let ends = (1..=MINUTES_PER_DAY).contains(&self.end);
        starts && ends && (1..=ALL_DAYS).contains(&self.weekdays)
    }

    /// Returns the length in minutes. A window with `end <= start` crosses midnight.
    fn length(self) -> u64 {
        let day = u64::from(MINUTES_PER_DAY);
        (u64::from(self.end) + day - u64::from(self.start) - 1) % day + 1
    }

    fn starts(self) -> impl Iterator<Item = u64> {
        let is_day = move |day: &u64| self.weekdays >> day & 1 == 1;
        let day = u64::from(MINUTES_PER_DAY);
        (0..7)
            .filter(is_day)
            .map(move |number| number * day + u64::from(self.start))
    }

    pub fn covers(self, minute: u64) -> bool {
        let since = |start: u64| (minute + MINUTES_PER_WEEK - start) % MINUTES_PER_WEEK;
        self.starts().any(|start| since(start) < self.length())
    }

    /// Returns whether the two windows share a minute of the week.
    pub fn overlaps(self, other: Self) -> bool {
        self.starts().any(|minute| other.covers(minute))
            || other.starts().any(|minute| self.covers(minute))
    }
}

/// How long an unpublished draft card is retained: 24 hours.
const DRAFT_LIFETIME_NS: u64 = 86_400_000_000_000;

/// The retention rule for superseded rate cards, which are kept until no hold can need them.
#[derive(Debug, Clone, Copy, Default)]
pub struct CardRetention {
    superseded_ns: u64,
    /// Minimum time after a hold expires during which it may still need its rate card.
    grace_ns: u64,
}

/// Returns how long a hold can still be captured after it expires.
pub fn grace_ns(genesis: &Genesis, rules: &Rules) -> u64 {
    if rules.caps_come_late {
        return genesis.hold_retention_ns;
    }
    LATE_CAPTURE_NS.min(genesis.hold_retention_ns)
}

impl CardRetention {
    pub fn of(genesis: &Genesis) -> Self {
        let lifetime_ns = genesis.hold_max_lifetime_ns;
        Self {
            superseded_ns: lifetime_ns.saturating_add(genesis.hold_retention_ns),
            grace_ns: LATE_CAPTURE_NS.min(genesis.hold_retention_ns),
        }
    }

    pub fn grace_ns(self) -> u64 {
        self.grace_ns
    }

    /// Returns the time after which the card is pruned, or `None` if it is kept.
    pub fn forgotten_after(self, card: &Card) -> Option<u64> {
        let life = card.life;
        let after = if !life.is_published {
            card.created_at_ns.saturating_add(DRAFT_LIFETIME_NS)
        } else if life.superseded_from_ns != 0 {
            life.superseded_from_ns.saturating_add(self.superseded_ns)
        } else {
            NEVER
        };
        (after != NEVER).then_some(after)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn window(start: u16, end: u16, weekdays: u8) -> Window {
        Window {
            start,
            end,
            weekdays,
        }
    }

    #[test]
    fn minute_of_week_treats_epoch_as_thursday() {
        assert_eq!(minute_of_week(0), 3 * 1_440);
        assert_eq!(minute_of_week(4 * 86_400_000_000_000 - 1), 7 * 1_440 - 1);
        assert_eq!(minute_of_week(4 * 86_400_000_000_000), 0);
    }

    #[test]
    fn time_window_wraps_past_midnight_and_week_end() {
        let night = window(23 * 60, 60, 1 << 6);
        assert!(night.covers(6 * 1_440 + 23 * 60) && night.covers(0) && night.covers(59));
        assert!(!night.covers(60) && !night.covers(23 * 60));
        assert!(night.overlaps(window(0, 1, 1)) && !night.overlaps(window(60, 61, 1)));
        assert!(window(0, 1_440, ALL_DAYS).covers(10_079));
    }
}
