//! Exact pro-rata arithmetic for splitting an amount between grants and the payer.

use super::checked_math::product;
use crate::format::limits::MAX_SHARES;

/// Returns `floor(amount * part / whole)` without overflow, for `part <= whole`.
pub fn portion(amount: u128, part: u128, whole: u128) -> u128 {
    if let Some(product) = amount.checked_mul(part) {
        // Fast path: 128-bit division is many times slower than 64-bit.
        return match (u64::try_from(product), u64::try_from(whole)) {
            (Ok(product), Ok(whole)) => (product / whole).into(),
            _ => product / whole,
        };
    }
    let (mut high, low) = product(amount, part);
    // Since part <= whole, `high` stays below `whole`, so the quotient fits in 128 bits.
    let mut quotient = 0;
    for bit in (0..128).rev() {
        let carry = high >> 127 == 1;
        high = high << 1 | low >> bit & 1;
        if carry || high >= whole {
            high = high.wrapping_sub(whole);
            quotient |= 1 << bit;
        }
    }
    quotient
}

/// Gives each grant its pro-rata part of `amount`, `parts[i] / whole`. The rest falls to the payer.
///
/// Each part in turn takes its proportion of what is left, rounded down.
pub fn split(
    mut amount: u128,
    parts: impl Iterator<Item = u128>,
    mut whole: u128,
) -> [u128; MAX_SHARES] {
    let mut falls = [0; MAX_SHARES];
    for (fall, part) in falls.iter_mut().zip(parts) {
        *fall = portion(amount, part, whole);
        amount -= *fall;
        whole -= part;
    }
    falls
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn portion_is_exact_for_large_amounts() {
        let max = u128::MAX;
        assert_eq!(portion(max, max, max), max);
        assert_eq!(portion(max, max - 1, max), max - 1);
        assert_eq!(portion(max - 1, max - 1, max), max - 2);
        assert_eq!(portion(max, 1, 3), max / 3);
        assert_eq!(
            portion(max, 333_333, 1_000_000),
            (max / 1_000_000) * 333_333 + max % 1_000_000 * 333_333 / 1_000_000
        );
        assert_eq!(portion(7, 2, 3), 4);
        assert_eq!(portion(0, max, max), 0);
    }

    #[test]
    fn pro_rata_parts_are_monotonic_and_sum_to_total() {
        for parts in [vec![1, 1, 1], vec![2, 1, 5], vec![7], vec![3, 3, 3, 1]] {
            let total: u128 = parts.iter().sum();
            for whole in total..total + 4 {
                let mut before = [0; MAX_SHARES];
                let mut own_before = 0;
                for amount in 0..=whole {
                    let falls = split(amount, parts.iter().copied(), whole);
                    let own = amount - falls.iter().sum::<u128>();
                    assert!(own_before <= own && own <= whole - total);
                    assert!(falls.iter().zip(before).all(|(&now, then)| now >= then));
                    assert!(parts.iter().zip(falls).all(|(&part, fall)| fall <= part));
                    (before, own_before) = (falls, own);
                }
                assert!(parts.iter().zip(before).all(|(&part, fall)| fall == part));
            }
        }
    }
}
