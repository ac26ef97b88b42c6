//! A sparse, copy-on-write matrix of the debts between netting members.
//!
//! Each member has a small index (its [`Place`]) and two rows: what it owes and what it is owed. A
//! row stores its nonzero amounts contiguously, with a bit set of counterparties whose rank gives
//! each amount's position. 65,000 pairs take 2 MiB. Clones share rows until they change, and rows
//! cache their totals, so most netting operations never visit individual pairs.

use std::sync::Arc;

use super::checked_math::{difference, sum};

/// A member's index in the debt matrix.
pub type Place = u8;

/// A bit set of member indexes with constant-time rank queries.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Places {
    words: [u64; 4],
    /// For each 64-bit word of the set, the number of bits set in all preceding words.
    before: [u8; 4],
}

/// One member's nonzero amounts with each counterparty, in index order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Row {
    others: Places,
    amounts: Vec<u128>,
    /// Sum of `amounts`.
    total: u128,
}

/// The debts between members in one netting window, indexed in both directions.
///
/// FAIL needs both what a member owes and what it is owed.
#[derive(Debug, Clone, Default)]
pub struct Pairs {
    /// Rows by debtor.
    debts: Vec<Arc<Row>>,
    /// Rows by creditor: the transpose of `debts`.
    dues: Vec<Arc<Row>>,
}

/// The members excluded from a settlement, and the totals of those that remain.
pub struct Rest {
    pub gone: Places,
    /// For each member index, (total that the member owes, total that it is owed).
    sides: Vec<(u128, u128)>,
}

/// A netting window's debts, split when it closes into disputed debts that are held back and debts
/// to settle.
pub struct Cut {
    /// The disputed debts that stay in the open window.
    pub held: Pairs,
    pub closed: Pairs,
    /// (debtor, creditor, debt) of each pair whose debt is below the disputed amount.
    pub short: Vec<(Place, Place, u128)>,
}

/// Caches how each row was split when a netting window last closed, so that a retry can skip
/// unchanged rows.
#[derive(Debug, Clone, Default)]
pub struct KnownCuts {
    debts: Vec<KnownCut>,
    dues: Vec<KnownCut>,
}

/// One cached split of a matrix row: the debts, the amounts to hold back, and the debts left to
/// settle.
type KnownCut = [Arc<Row>; 3];

impl Places {
    #[inline]
    pub fn has(&self, place: Place) -> bool {
        self.words[usize::from(place / 64)] & bit(place) != 0
    }

    pub fn insert(&mut self, place: Place) {
        if !self.has(place) {
            let word = usize::from(place / 64);
            self.words[word] |= bit(place);
            self.before[word + 1..]
                .iter_mut()
                .for_each(|count| *count += 1);
        }
    }

    fn remove(&mut self, place: Place) {
        if self.has(place) {
            let word = usize::from(place / 64);
            self.words[word] &= !bit(place);
            self.before[word + 1..]
                .iter_mut()
                .for_each(|count| *count -= 1);
        }
    }

    /// Returns the number of set members with an index below `place`.
    #[inline]
    fn below(&self, place: Place) -> usize {
        let word = usize::from(place / 64);
        let here = self.words[word] & (bit(place) - 1);
        usize::from(self.before[word]) + here.count_ones() as usize
    }

    fn iter(&self) -> impl Iterator<Item = Place> + '_ {
        places_in(self.words)
    }

    fn in_both(&self, other: &Self) -> impl Iterator<Item = Place> {
        places_in(std::array::from_fn(|word| {
            self.words[word] & other.words[word]
        }))
    }
}

fn places_in(words: [u64; 4]) -> impl Iterator<Item = Place> {
    (0_u8..).zip(words).flat_map(|(word, mut bits)| {
        std::iter::from_fn(move || {
            // Below 64 unless no bits remain.
            let place = bits.trailing_zeros() as u8;
            bits &= bits.checked_sub(1)?;
            Some(word * 64 + place)
        })
    })
}

#[inline]
fn bit(place: Place) -> u64 {
    1 << (place % 64)
}

impl Row {
    #[inline]
    fn get(&self, other: Place) -> u128 {
        if self.others.has(other) {
            self.amounts[self.others.below(other)]
        } else {
            0
        }
    }

    fn set(&mut self, other: Place, amount: u128) {
        let at = self.others.below(other);
        let is_there = self.others.has(other);
        let before = if is_there { self.amounts[at] } else { 0 };
        let rest = difference(self.total, before, "debt exceeds its row's total");
        self.total = sum(rest, amount, "total debt overflows u128");
        match (is_there, amount) {
            (false, 0) => {}
            (false, _) => {
                self.others.insert(other);
                self.amounts.insert(at, amount);
            }
            (true, 0) => {
                self.others.remove(other);
                self.amounts.remove(at);
            }
            (true, _) => self.amounts[at] = amount,
        }
    }

    fn iter(&self) -> impl Iterator<Item = (Place, u128)> + '_ {
        self.others.iter().zip(self.amounts.iter().copied())
    }

    /// Calls `see` for each entry. Faster than [`Self::iter`].
    fn each(&self, mut see: impl FnMut(Place, u128)) {
        let mut amounts = self.amounts.iter();
        for (word, mut bits) in (0_u8..).zip(self.others.words) {
            while bits != 0 {
                // Below 64.
                let place = word * 64 + bits.trailing_zeros() as u8;
                bits &= bits - 1;
                amounts
                    .next()
                    .into_iter()
                    .for_each(|&amount| see(place, amount));
            }
        }
    }

    /// Appends an entry whose index is above all existing ones.
    fn push(&mut self, other: Place, amount: u128) {
        self.others.insert(other);
        self.amounts.push(amount);
        self.total = sum(self.total, amount, "total debt overflows u128");
    }

    /// Splits the row into the entries for members in `gone` and all others.
    fn split(&self, gone: &Places) -> [Self; 2] {
        let mut leaving = Self::default();
        for other in self.others.in_both(gone) {
            leaving.push(other, self.get(other));
        }
        let staying = self.with(&leaving, |_, _, _| 0);
        [leaving, staying]
    }

    /// Returns a copy with `change(index, own, other)` applied for each entry of `row`.
    fn with(&self, row: &Self, mut change: impl FnMut(Place, u128, u128) -> u128) -> Self {
        let most = (self.amounts.len() + row.amounts.len()).min(1 << Place::BITS);
        let mut all = Self {
            others: self.others,
            amounts: Vec::with_capacity(most),
            total: self.total,
        };
        let mut next = 0;
        row.each(|other, amount| {
            let at = self.others.below(other);
            all.amounts.extend_from_slice(&self.amounts[next..at]);
            next = at;
            let mut own = 0;
            if self.others.has(other) {
                own = self.amounts[at];
                next += 1;
            }
            let changed = change(other, own, amount);
            let rest = difference(all.total, own, "debt exceeds its row's total");
            all.total = sum(rest, changed, "total debt overflows u128");
            if changed == 0 {
                all.others.remove(other);
            } else {
                all.others.insert(other);
                all.amounts.push(changed);
            }
        });
        all.amounts.extend_from_slice(&self.amounts[next..]);
        all
    }
}

impl Rest {
    /// Returns (total a member owes, total it is owed), counting only members that were not
    /// excluded.
    pub fn sides_of(&self, place: Place) -> (u128, u128) {
        self.sides[usize::from(place)]
    }
}

fn row_of(rows: &[Arc<Row>], place: Place) -> Option<&Row> {
    rows.get(usize::from(place)).map(Arc::as_ref)
}

fn set(rows: &mut Vec<Arc<Row>>, place: Place, other: Place, amount: u128) {
    let at = usize::from(place);
    if rows.len() <= at {
        rows.resize_with(at + 1, Arc::default);
    }
    Arc::make_mut(&mut rows[at]).set(other, amount);
}

/// Removes and returns all entries that involve a member in `gone`.
fn take(rows: &mut [Arc<Row>], gone: &Places) -> Vec<Arc<Row>> {
    let rows = (0..=Place::MAX).zip(rows);
    let taken = rows.map(|(place, row)| {
        if gone.has(place) {
            std::mem::take(row)
        } else if row.others.in_both(gone).next().is_none() {
            Arc::default()
        } else {
            let [leaving, staying] = row.split(gone);
            *row = Arc::new(staying);
            Arc::new(leaving)
        }
    });
    taken.collect()
}

fn add(rows: &mut Vec<Arc<Row>>, more: Vec<Arc<Row>>) {
    if rows.len() < more.len() {
        rows.resize_with(more.len(), Arc::default);
    }
    for (row, more) in rows.iter_mut().zip(more) {
        if row.total == 0 {
            *row = more;
        } else if more.total > 0 {
            *row = Arc::new(row.with(&more, |_, own, more| {
                sum(own, more, "debt between two members overflows u128")
            }));
        }
    }
}

/// Subtracts each amount in `most` from the matching entry of `rows`. Calls `short` for entries
/// smaller than that amount.
fn cut(
    rows: &mut [Arc<Row>],
    most: &[Arc<Row>],
    known: &mut Vec<KnownCut>,
    mut short: impl FnMut(Place, Place, u128),
) {
    known.resize_with(rows.len(), KnownCut::default);
    let rows = rows.iter_mut().zip(most).zip(known);
    for (place, ((row, most), known)) in (0..=Place::MAX).zip(rows) {
        if Arc::ptr_eq(row, most) {
            // Nothing has changed since the last cut-off.
            *row = Arc::default();
        } else if Arc::ptr_eq(row, &known[0]) && Arc::ptr_eq(most, &known[1]) {
            *row = Arc::clone(&known[2]);
        } else if most.total > 0 {
            let mut is_short = false;
            let closed = Arc::new(row.with(most, |other, own, most| {
                if own < most {
                    is_short = true;
                    short(place, other, own);
                }
                own.saturating_sub(most)
            }));
            let before = std::mem::replace(row, Arc::clone(&closed));
            if !is_short {
                *known = [before, Arc::clone(most), closed];
            }
        }
    }
}

impl Pairs {
    #[inline]
    pub fn get(&self, debtor: Place, creditor: Place) -> u128 {
        row_of(&self.debts, debtor).map_or(0, |row| row.get(creditor))
    }

    pub fn set(&mut self, debtor: Place, creditor: Place, amount: u128) {
        set(&mut self.debts, debtor, creditor, amount);
        set(&mut self.dues, creditor, debtor, amount);
    }

    /// Iterates over the nonzero debts as (debtor, creditor, amount).
    pub fn iter(&self) -> impl Iterator<Item = (Place, Place, u128)> + '_ {
        (0..=Place::MAX).zip(&self.debts).flat_map(|(debtor, row)| {
            row.iter()
                .map(move |(creditor, amount)| (debtor, creditor, amount))
        })
    }

    pub fn len(&self) -> usize {
        self.debts.iter().map(|row| row.amounts.len()).sum()
    }

    /// Returns (total that a member owes, total that it is owed).
    pub fn sides_of(&self, place: Place) -> (u128, u128) {
        let total = |rows| row_of(rows, place).map_or(0, |row| row.total);
        (total(&self.debts), total(&self.dues))
    }

    /// Returns whether `amount` can be added without overflowing either party's total.
    pub fn has_room(&self, debtor: Place, creditor: Place, amount: u128) -> bool {
        let sums = [self.sides_of(debtor).0, self.sides_of(creditor).1];
        sums.iter().all(|sum| sum.checked_add(amount).is_some())
    }

    /// Returns whether `dues` is exactly the transpose of `debts`.
    pub fn is_even(&self) -> bool {
        let dues = (0..=Place::MAX).zip(&self.dues);
        let dues = dues.flat_map(|(creditor, row)| {
            row.iter()
                .map(move |(debtor, amount)| (debtor, creditor, amount))
        });
        let mut dues: Vec<_> = dues.collect();
        dues.sort_unstable();
        self.iter().eq(dues)
    }

    /// Returns the sum of all debts, saturating on overflow.
    pub fn gross(&self) -> u128 {
        let totals = self.debts.iter().map(|row| row.total);
        totals.fold(0, u128::saturating_add)
    }

    /// Excludes member `first` from settlement, then keeps excluding any member whose net debit now
    /// exceeds its maximum.
    ///
    /// `members` gives each member's maximum. Each pair is visited once, however many members are
    /// excluded.
    pub fn without(&self, first: Place, members: &[(Place, u128)]) -> Rest {
        let mut sides: Vec<(u128, u128)> =
            (0..=Place::MAX).map(|place| self.sides_of(place)).collect();
        let mut gone = Places::default();
        let mut staying = members.to_vec();
        staying.retain(|&(place, _)| place != first);
        let mut going = vec![first];
        while !going.is_empty() {
            for place in going {
                gone.insert(place);
                if let Some(row) = row_of(&self.debts, place) {
                    row.each(|creditor, amount| sides[usize::from(creditor)].1 -= amount);
                }
                if let Some(row) = row_of(&self.dues, place) {
                    row.each(|debtor, amount| sides[usize::from(debtor)].0 -= amount);
                }
            }
            going = Vec::new();
            staying.retain(|&(place, most)| {
                let (debts, dues) = sides[usize::from(place)];
                let is_above = debts.saturating_sub(dues) > most;
                if is_above {
                    going.push(place);
                }
                !is_above
            });
        }
        for place in gone.iter() {
            sides[usize::from(place)] = (0, 0);
        }
        Rest { gone, sides }
    }

    /// Removes and returns all debts that involve a member in `gone`.
    pub fn take(&mut self, gone: &Places) -> Self {
        Self {
            debts: take(&mut self.debts, gone),
            dues: take(&mut self.dues, gone),
        }
    }

    pub fn add(&mut self, other: Self) {
        add(&mut self.debts, other.debts);
        add(&mut self.dues, other.dues);
    }

    /// Splits the debts when a netting window closes. Each debt is held back up to the matching
    /// amount in `most`.
    pub fn cut(&self, most: &Self, known: &mut KnownCuts) -> Cut {
        let mut closed = self.clone();
        let mut short = Vec::new();
        let mut note = |debtor, creditor, left| short.push((debtor, creditor, left));
        cut(&mut closed.debts, &most.debts, &mut known.debts, &mut note);
        cut(&mut closed.dues, &most.dues, &mut known.dues, |_, _, _| {});
        let mut held = most.clone();
        for &(debtor, creditor, left) in &short {
            held.set(debtor, creditor, left);
        }
        Cut {
            held,
            closed,
            short,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    type Plain = BTreeMap<(Place, Place), u128>;

    const PLACES: std::ops::RangeInclusive<Place> = 0..=Place::MAX;

    /// Returns pseudo-random debts for about `share / 8` of all pairs of members.
    fn some(seed: u128, share: u128) -> Plain {
        let pairs = PLACES.flat_map(|debtor| PLACES.map(move |creditor| (debtor, creditor)));
        let amounts = pairs.map(|(debtor, creditor)| {
            let hash = (u128::from(debtor) * 257 + u128::from(creditor) + seed) * 0x9E37_79B9_7F4A;
            (
                (debtor, creditor),
                (hash >> 20) % 7 * u128::from((hash >> 9) % 8 < share),
            )
        });
        let are_pairs = |&((debtor, creditor), amount): &((Place, Place), u128)| {
            debtor != creditor && amount > 0
        };
        amounts.filter(are_pairs).collect()
    }

    fn pairs_of(plain: &Plain) -> Pairs {
        let mut pairs = Pairs::default();
        for (&(debtor, creditor), &amount) in plain {
            pairs.set(debtor, creditor, amount);
        }
        pairs
    }

    fn plain_of(pairs: &Pairs) -> Plain {
        assert!(pairs.is_even());
        let rows = pairs.iter();
        rows.map(|(debtor, creditor, amount)| ((debtor, creditor), amount))
            .collect()
    }

    #[test]
    fn deferred_amount_never_exceeds_obligation() {
        for share in [1, 8] {
            let open = some(1, 8);
            let mut wanted = some(2, share);
            wanted.retain(|pair, _| open.contains_key(pair));
            let (all, most, mut known) = (pairs_of(&open), pairs_of(&wanted), KnownCuts::default());
            all.cut(&most, &mut known);
            // Repeat, as if the first cut-off had been rolled back.
            let cut = all.cut(&most, &mut known);
            let [mut held, mut closed, mut short] = [(); 3].map(|()| Plain::new());
            for (&pair, &amount) in &open {
                let most = wanted.get(&pair).copied().unwrap_or(0);
                let parts = [
                    (&mut held, amount.min(most)),
                    (&mut closed, amount - amount.min(most)),
                ];
                for (part, amount) in parts {
                    if amount > 0 {
                        part.insert(pair, amount);
                    }
                }
                if amount < most {
                    short.insert(pair, amount);
                }
            }
            assert_eq!(plain_of(&cut.held), held);
            assert_eq!(plain_of(&cut.closed), closed);
            let listed = cut.short.into_iter();
            let listed: Plain = listed
                .map(|(debtor, creditor, left)| ((debtor, creditor), left))
                .collect();
            assert_eq!(listed, short);
            let next = cut.held.cut(&cut.held, &mut known);
            assert_eq!(plain_of(&next.closed), Plain::new());
        }
    }

    #[test]
    fn removing_member_removes_all_its_pairs() {
        for count in [1, 100, 256] {
            let (mut closed, mut open) = (some(1, 8), some(2, 4));
            let mut pairs = [pairs_of(&closed), pairs_of(&open)];
            // The first `count` members may owe nothing; the others have no limit.
            let most = |place| {
                if usize::from(place) < count {
                    0
                } else {
                    u128::MAX
                }
            };
            let members: Vec<_> = PLACES.map(|place| (place, most(place))).collect();
            let rest = pairs[0].without(3, &members);
            let gone = rest.gone;
            let stays = |place: &Place| !gone.has(*place);
            let leaving = closed.iter().filter(|((a, b), _)| !stays(a) || !stays(b));
            for (&pair, &amount) in leaving {
                *open.entry(pair).or_default() += amount;
            }
            closed.retain(|(a, b), _| stays(a) && stays(b));
            let taken = pairs[0].take(&rest.gone);
            pairs[1].add(taken);
            assert_eq!(pairs.each_ref().map(plain_of), [closed, open]);
        }
    }
}
