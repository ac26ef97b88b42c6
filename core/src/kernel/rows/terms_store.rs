//! Stores the pricing terms of holds, with one copy of what they have in common.
//!
//! A finished hold stays in memory for an hour, and most holds agree on their model, tiers, regions
//! and overrun mode. Those are interned and reference-counted. Terms need no index of their own,
//! because their hold has their slot.

use std::hash::BuildHasher;

use hashbrown::DefaultHashBuilder;

use super::card::{Permitted, Terms};
use super::checked_math::broken;
use super::slab::{Slab, Slot};
use super::table::{keyed, Row, Table, TableKey};
use crate::format::{Id16, Overrun, ZERO_ID};

/// A `u128` without its alignment, which would pad each row.
type PackedAmount = [u8; 16];

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct SharedTerms {
    model: Id16,
    tiers: Permitted,
    regions: Permitted,
    overrun: Overrun,
    is_quote: bool,
}

impl TableKey for SharedTerms {
    fn hash_with(&self, hasher: &DefaultHashBuilder) -> u64 {
        hasher.hash_one(self)
    }
}

#[derive(Clone)]
struct SharedRow {
    terms: SharedTerms,
    hold_count: u32,
}

keyed!(SharedRow, terms: SharedTerms);

/// Who placed a hold. Only the payer can agree to debt.
#[derive(Clone, Copy)]
enum PlacedBy {
    Payer { debt_limit: PackedAmount },
    Payee { mandate: Id16 },
}

#[derive(Clone)]
struct OwnTerms {
    shared: Slot,
    /// Not shared, because each hold may have a quote of its own.
    card_or_quote: Id16,
    end_user: Id16,
    placed_by: PlacedBy,
    beyond: PackedAmount,
}

#[derive(Clone, Default)]
pub struct TermsStore {
    own: Slab<OwnTerms>,
    shared: Table<SharedRow>,
}

impl TermsStore {
    pub fn len(&self) -> usize {
        self.own.len()
    }

    /// Iterates over the used slots in ascending order.
    pub fn slots(&self) -> impl Iterator<Item = Slot> {
        self.own.slots_in(0..self.own.slot_count())
    }

    #[inline]
    pub fn get(&self, slot: Slot) -> Terms {
        let own = self.own.get(slot);
        let shared = &self.shared.get(own.shared).terms;
        let (debt_limit, mandate) = match own.placed_by {
            PlacedBy::Payer { debt_limit } => (u128::from_ne_bytes(debt_limit), ZERO_ID),
            PlacedBy::Payee { mandate } => (0, mandate),
        };
        Terms {
            card: own.card_or_quote,
            is_quote: shared.is_quote,
            model: shared.model,
            tiers: shared.tiers,
            regions: shared.regions,
            end_user: own.end_user,
            overrun: shared.overrun,
            debt_limit,
            mandate,
            beyond: u128::from_ne_bytes(own.beyond),
        }
    }

    pub fn insert(&mut self, terms: &Terms) -> Slot {
        let placed_by = match (terms.mandate, terms.debt_limit) {
            (ZERO_ID, limit) => PlacedBy::Payer {
                debt_limit: limit.to_ne_bytes(),
            },
            (mandate, 0) => PlacedBy::Payee { mandate },
            _ => broken("hold placed under a mandate allows debt"),
        };
        let shared = self.intern(SharedTerms {
            model: terms.model,
            tiers: terms.tiers,
            regions: terms.regions,
            overrun: terms.overrun,
            is_quote: terms.is_quote,
        });
        self.own.insert(OwnTerms {
            shared,
            card_or_quote: terms.card,
            end_user: terms.end_user,
            placed_by,
            beyond: terms.beyond.to_ne_bytes(),
        })
    }

    fn intern(&mut self, terms: SharedTerms) -> Slot {
        if let Some(slot) = self.shared.find(terms) {
            self.shared.get_mut(slot).hold_count += 1;
            return slot;
        }
        self.shared.insert(SharedRow {
            terms,
            hold_count: 1,
        })
    }

    pub fn remove(&mut self, slot: Slot) {
        let shared = self.own.get(slot).shared;
        self.own.remove(slot);
        let row = self.shared.get_mut(shared);
        row.hold_count -= 1;
        if row.hold_count == 0 {
            self.shared.remove(shared);
        }
    }

    pub fn set_beyond(&mut self, slot: Slot, beyond: u128) {
        self.own.get_mut(slot).beyond = beyond.to_ne_bytes();
    }

    /// Sets the mandate of terms that allow no debt. A snapshot has it in a later table.
    pub fn set_mandate(&mut self, slot: Slot, mandate: Id16) {
        self.own.get_mut(slot).placed_by = PlacedBy::Payee { mandate };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kernel::rows::Hold;

    fn mandated(number: u8) -> Terms {
        Terms {
            card: [number; 16],
            is_quote: true,
            model: [200; 16],
            tiers: Permitted::default(),
            regions: Permitted::default(),
            end_user: [number + 50; 16],
            overrun: Overrun::Cap,
            debt_limit: 0,
            mandate: [number + 100; 16],
            beyond: u128::MAX - u128::from(number),
        }
    }

    #[test]
    fn common_terms_are_stored_once_until_their_last_hold_is_removed() {
        let mut store = TermsStore::default();
        let [first, second] = [1, 2].map(|number| store.insert(&mandated(number)));
        assert_eq!(store.shared.len(), 1);
        store.remove(first);
        assert_eq!(store.shared.len(), 1);
        assert_eq!(store.get(second), mandated(2));
        store.remove(second);
        assert_eq!((store.len(), store.shared.len()), (0, 0));
    }

    #[test]
    fn a_snapshot_keeps_terms_whose_slots_are_reused() {
        let mut store = TermsStore::default();
        let slot = store.insert(&mandated(1));
        let snapshot = store.clone();
        store.remove(slot);
        let on_credit = Terms {
            overrun: Overrun::Debt,
            debt_limit: u128::MAX,
            mandate: ZERO_ID,
            ..mandated(2)
        };
        assert_eq!(store.insert(&on_credit), slot);
        assert_eq!(store.get(slot), on_credit);
        assert_eq!(snapshot.get(slot), mandated(1));
    }

    #[test]
    fn a_finished_hold_takes_at_most_200_bytes() {
        // The index of holds and the queue of ended holds, just after each has doubled.
        let index_bytes = 12 + 8;
        assert!(size_of::<Hold>() + size_of::<OwnTerms>() + index_bytes <= 200);
    }
}
