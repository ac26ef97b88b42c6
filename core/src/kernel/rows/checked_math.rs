//! Checked arithmetic that panics on a violated invariant.

/// Panics with a message about a violated kernel invariant.
#[cold]
#[inline(never)]
pub fn broken(what: &str) -> ! {
    panic!("kernel invariant violated: {what}");
}

/// Returns `a + b`, or panics with `what` on overflow.
#[inline]
pub fn sum(a: u128, b: u128, what: &str) -> u128 {
    match a.checked_add(b) {
        Some(sum) => sum,
        None => broken(what),
    }
}

/// Returns the 256-bit product `a * b` as (high, low) halves.
pub fn product(a: u128, b: u128) -> (u128, u128) {
    let halves = |x: u128| (x >> 64, x & u128::from(u64::MAX));
    let ((a_high, a_low), (b_high, b_low)) = (halves(a), halves(b));
    let (middle, carried) = (a_high * b_low).overflowing_add(a_low * b_high);
    let (low, carried_low) = (a_low * b_low).overflowing_add(middle << 64);
    let high = a_high * b_high + (middle >> 64);
    let carries = (u128::from(carried) << 64) + u128::from(carried_low);
    // Cannot overflow: the product of two 128-bit numbers fits in 256 bits.
    (high + carries, low)
}

/// Returns `a - b`, or panics with `what` on underflow.
#[inline]
pub fn difference(a: u128, b: u128, what: &str) -> u128 {
    match a.checked_sub(b) {
        Some(difference) => difference,
        None => broken(what),
    }
}

/// A sum of `u128` amounts that cannot overflow.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Total {
    // The derived ordering compares this field first.
    carries: u128,
    low: u128,
}

impl From<u128> for Total {
    fn from(low: u128) -> Self {
        Self { carries: 0, low }
    }
}

impl Total {
    pub fn add(&mut self, amount: u128) {
        let (low, carried) = self.low.overflowing_add(amount);
        self.low = low;
        self.carries += u128::from(carried);
    }

    pub fn subtract(&mut self, amount: u128) {
        let (low, borrowed) = self.low.overflowing_sub(amount);
        self.low = low;
        self.carries = difference(self.carries, borrowed.into(), "a total is negative");
    }

    /// Returns the sum as a 256-bit little-endian integer.
    pub fn to_le_bytes(self) -> Vec<u8> {
        [self.low, self.carries].map(u128::to_le_bytes).concat()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn products_have_256_bits() {
        assert_eq!(product(3, 5), (0, 15));
        assert_eq!(product(1 << 127, 2), (1, 0));
        assert_eq!(product(u128::MAX, u128::MAX), (u128::MAX - 1, 1));
        let odd = u128::MAX / 3;
        assert_eq!(product(odd, 3), (0, u128::MAX));
        assert_eq!(product((1 << 64) + 1, (1 << 64) - 1), (0, u128::MAX));
    }
}
