//! Batch check that curve points are in the prime-order subgroup.
//!
//! It costs a tenth of checking each point. Every point is the sum of a prime-order part and a
//! small-order part, and testing whether the latter is zero takes a multiplication by the group
//! order. This module tests the sums of random subsets instead. If a point is bad, then of two
//! subsets that differ only in that point, at least one has a bad sum. A bad point therefore
//! escapes [`ROUNDS`] subsets with probability at most 2^-64, provided that the subsets are
//! unpredictable. Sums of good points are always good.
//!
//! Subset sums are looked up in tables that cover a few points each.

use curve25519_dalek::edwards::EdwardsPoint;
use curve25519_dalek::traits::Identity;
use rand_core::RngCore;

/// Number of random subsets to test. Each misses a bad point with probability 1/2.
const ROUNDS: usize = 64;
/// Number of points per table of subset sums. Building the 2^6 sums costs about as much as using
/// them in 64 rounds.
const TABLE_POINTS: usize = 6;
/// Minimum number of points for a batch check, which costs `ROUNDS` multiplications. Fewer points
/// are checked one by one.
const MIN_BATCH: usize = 160;
/// Number of parts that a failed batch is split into.
const SEARCH_PARTS: usize = 8;

/// Returns whether each point is free of a small-order component.
///
/// `random` must be unpredictable to whoever chose the points.
pub(super) fn have_prime_order(points: &[EdwardsPoint], random: &mut impl RngCore) -> Vec<bool> {
    if points.len() < MIN_BATCH {
        points.iter().map(EdwardsPoint::is_torsion_free).collect()
    } else if subsets_have_prime_order(points, random) {
        vec![true; points.len()]
    } else {
        let parts = points.chunks(points.len().div_ceil(SEARCH_PARTS));
        parts
            .flat_map(|part| have_prime_order(part, random))
            .collect()
    }
}

fn subsets_have_prime_order(points: &[EdwardsPoint], random: &mut impl RngCore) -> bool {
    let mut sums = [EdwardsPoint::identity(); ROUNDS];
    let mut table = [EdwardsPoint::identity(); 1 << TABLE_POINTS];
    for group in points.chunks(TABLE_POINTS) {
        for (bit, point) in group.iter().enumerate() {
            let (known, next) = table.split_at_mut(1 << bit);
            for (sum, without) in next.iter_mut().zip(known) {
                *sum = *without + point;
            }
        }
        let mut subsets = [0; ROUNDS];
        random.fill_bytes(&mut subsets);
        for (sum, subset) in sums.iter_mut().zip(subsets) {
            *sum += &table[usize::from(subset) % (1 << group.len())];
        }
    }
    sums.iter().all(EdwardsPoint::is_torsion_free)
}

#[cfg(test)]
mod tests {
    use curve25519_dalek::constants::{ED25519_BASEPOINT_POINT, EIGHT_TORSION};
    use rand_chacha::ChaCha20Rng;
    use rand_core::SeedableRng;

    use super::*;

    fn good_points(count: usize) -> Vec<EdwardsPoint> {
        let next = |point: &EdwardsPoint| Some(point + ED25519_BASEPOINT_POINT);
        std::iter::successors(Some(ED25519_BASEPOINT_POINT), next)
            .take(count)
            .collect()
    }

    #[test]
    fn non_prime_order_points_are_found_at_any_position() {
        let mut random = ChaCha20Rng::from_seed([5; 32]);
        for count in [0, 1, MIN_BATCH - 1, MIN_BATCH, 500] {
            let points = good_points(count);
            assert!(have_prime_order(&points, &mut random)
                .iter()
                .all(|good| *good));
        }
        for part in &EIGHT_TORSION[1..] {
            for bad in [vec![0], vec![499], vec![7, 8, 300]] {
                let mut points = good_points(500);
                bad.iter().for_each(|&at| points[at] += part);
                let found = have_prime_order(&points, &mut random);
                let wrong = (0..500).filter(|&at| !found[at]).collect::<Vec<_>>();
                assert_eq!(wrong, bad);
            }
        }
    }
}
