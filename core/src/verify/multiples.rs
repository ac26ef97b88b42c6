//! Tables of multiples, for keys whose signatures often come alone.
//!
//! A signature without company shares its doublings with no other, and they are most of its cost.
//! With all multiples that a digit of a scalar can stand for, one addition per digit is left. The
//! sum is the same point, whatever the order of the key: tables show in time only, never in an
//! answer. Nothing here is secret, so the time may depend on the scalars.

use std::sync::{Arc, LazyLock};

use curve25519_dalek::constants::ED25519_BASEPOINT_POINT;
use curve25519_dalek::edwards::EdwardsPoint;
use curve25519_dalek::scalar::Scalar;
use curve25519_dalek::traits::Identity;
use hashbrown::HashMap;
use parking_lot::Mutex;

/// A key gets its table with so many good signatures: making one costs as much as checking two.
const SIGNATURES_FOR_TABLE: u32 = 16;
/// A table takes 80 KiB.
const MOST_TABLES: usize = 128;
/// After so many signatures of keys without a table, all have to earn theirs anew.
const ROUND_SIGNATURES: usize = 32_768;

/// Those of the base point, 640 KiB.
pub(super) static OF_BASE: LazyLock<Multiples<8>> =
    LazyLock::new(|| Multiples::of(ED25519_BASEPOINT_POINT));
pub(super) static REGULARS: LazyLock<Mutex<Regulars>> = LazyLock::new(Mutex::default);

/// For each place of a signed digit of `BITS` bits, which divides 8: its value times 1, 2, 3, …
pub(super) struct Multiples<const BITS: usize>(Vec<EdwardsPoint>);

impl<const BITS: usize> Multiples<BITS> {
    const LARGEST_DIGIT: usize = 1 << (BITS - 1);
    const PLACES: usize = 256 / BITS;

    fn of(point: EdwardsPoint) -> Self {
        let mut points = Vec::with_capacity(Self::PLACES * Self::LARGEST_DIGIT);
        let mut value = point;
        for _ in 0..Self::PLACES {
            let mut multiple = EdwardsPoint::identity();
            for _ in 0..Self::LARGEST_DIGIT {
                multiple += value;
                points.push(multiple);
            }
            value = multiple + multiple;
        }
        Self(points)
    }

    /// The point, so many times. A scalar is below 2^253, so its last digit carries nothing.
    pub(super) fn times(&self, scalar: &Scalar) -> EdwardsPoint {
        let base = 2 * Self::LARGEST_DIGIT;
        // Fetched before any is added, so that the waits for memory overlap.
        let mut terms = Vec::with_capacity(Self::PLACES);
        let mut carry = 0;
        for (place, row) in self.0.chunks_exact(Self::LARGEST_DIGIT).enumerate() {
            let bit = place * BITS;
            let digit = (usize::from(scalar[bit / 8]) >> (bit % 8)) % base + carry;
            let is_negative = digit > Self::LARGEST_DIGIT;
            let size = if is_negative { base - digit } else { digit };
            if size > 0 {
                terms.push((is_negative, row[size - 1]));
            }
            carry = usize::from(is_negative);
        }
        let add = |sum, (is_negative, term): &(bool, EdwardsPoint)| {
            if *is_negative {
                sum - term
            } else {
                sum + term
            }
        };
        terms.iter().fold(EdwardsPoint::identity(), add)
    }
}

/// The keys whose good signatures have come alone in this round; the first to earn a table get one.
#[derive(Default)]
pub(super) struct Regulars {
    counted: usize,
    counts: HashMap<[u8; 32], u32>,
    tables: HashMap<[u8; 32], Arc<Multiples<4>>>,
}

impl Regulars {
    /// The table of a key, if it has earned one.
    pub(super) fn table(&self, key: &[u8; 32]) -> Option<Arc<Multiples<4>>> {
        self.tables.get(key).cloned()
    }

    /// Counts a good signature of a key without a table; `point` is what the key encodes.
    pub(super) fn count(&mut self, key: &[u8; 32], point: EdwardsPoint) {
        if self.counted == ROUND_SIGNATURES {
            *self = Self::default();
        }
        self.counted += 1;
        let count = self.counts.entry(*key).or_default();
        *count += 1;
        if *count == SIGNATURES_FOR_TABLE && self.tables.len() < MOST_TABLES {
            self.tables.insert(*key, Arc::new(Multiples::of(point)));
        }
    }
}

#[cfg(test)]
mod tests {
    use curve25519_dalek::constants::EIGHT_TORSION;
    use rand_chacha::ChaCha20Rng;
    use rand_core::{RngCore, SeedableRng};

    use super::*;

    /// Each byte at each place, so all digits and chains of carries; the ends; and random ones.
    fn scalars() -> Vec<Scalar> {
        let mut random = ChaCha20Rng::from_seed([5; 32]);
        let mut scalars = vec![Scalar::ONE, -Scalar::ONE];
        for byte in 0..=255 {
            let mut bytes = [byte; 32];
            bytes[31] &= 0x0f;
            scalars.push(Scalar::from_bytes_mod_order(bytes));
            random.fill_bytes(&mut bytes);
            scalars.push(Scalar::from_bytes_mod_order(bytes));
        }
        scalars
    }

    #[test]
    fn tables_multiply_as_the_library_does_whatever_the_order() {
        let prime = ED25519_BASEPOINT_POINT * Scalar::from(77_u64);
        let points = [prime, prime + EIGHT_TORSION[1], EIGHT_TORSION[3]];
        let tables = points.map(Multiples::<4>::of);
        for scalar in scalars() {
            assert_eq!(OF_BASE.times(&scalar), EdwardsPoint::mul_base(&scalar));
            for (table, point) in tables.iter().zip(points) {
                assert_eq!(table.times(&scalar), point * scalar);
            }
        }
    }

    #[test]
    fn tables_are_earned_and_few_and_last_for_a_round() {
        let key = |n: usize| Scalar::from(n as u64).to_bytes();
        let mut regulars = Regulars::default();
        for _ in 0..SIGNATURES_FOR_TABLE {
            assert!(regulars.tables.is_empty());
            for n in 0..2 * MOST_TABLES {
                regulars.count(&key(n), ED25519_BASEPOINT_POINT);
            }
        }
        for n in regulars.counted..ROUND_SIGNATURES {
            regulars.count(&key(n), ED25519_BASEPOINT_POINT);
        }
        for n in 0..2 * MOST_TABLES {
            assert_eq!(regulars.table(&key(n)).is_some(), n < MOST_TABLES);
        }
        regulars.count(&key(MOST_TABLES), ED25519_BASEPOINT_POINT);
        assert_eq!((regulars.counts.len(), regulars.tables.len()), (1, 0));
    }
}
