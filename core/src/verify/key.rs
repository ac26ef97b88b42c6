//! Validation of Ed25519 public keys and point encodings.

use curve25519_dalek::edwards::{CompressedEdwardsY, EdwardsPoint};
use curve25519_dalek::traits::IsIdentity;

/// The field prime 2^255 - 19, little-endian.
const P: [u8; 32] = {
    let mut p = [0xff; 32];
    p[0] = 0xed;
    p[31] = 0x7f;
    p
};

/// Returns whether a point encoding is canonical, without checking the curve equation.
///
/// Canonical means that y is below p, and that the sign bit is clear when x is zero (y = 1 or -1).
pub fn point_is_canonical(encoding: &[u8; 32]) -> bool {
    let mut y = *encoding;
    y[31] &= 0x7f;
    let sign = encoding[31] & 0x80 != 0;
    let below_p = y.iter().rev().lt(P.iter().rev());
    let mut one = [0; 32];
    one[0] = 1;
    let mut minus_one = P;
    minus_one[0] -= 1;
    below_p && !(sign && (y == one || y == minus_one))
}

/// Returns whether a key can be registered: canonical and of prime order.
///
/// Prime order excludes the identity and any point with a torsion component.
pub fn key_is_acceptable(key: &[u8; 32]) -> bool {
    point_of(key).is_some_and(|point| point.is_torsion_free())
}

/// Decompresses a canonical key. Returns `None` if it is invalid or the identity.
///
/// The point's order is not checked.
pub(super) fn point_of(key: &[u8; 32]) -> Option<EdwardsPoint> {
    if !point_is_canonical(key) {
        return None;
    }
    let point = CompressedEdwardsY(*key).decompress()?;
    (!point.is_identity()).then_some(point)
}
