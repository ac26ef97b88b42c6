//! Verification of a single signature under ZIP 215 (format.md section 2).

use ed25519_zebra::{Signature, VerificationKey};

/// Returns whether a signature is valid under ZIP 215.
///
/// Uses the cofactored equation, accepts any A and R that decompress, and requires a canonical S.
/// For new input, use [`super::verify_strict`], which also requires a canonical R.
pub fn verify_zip215(key: &[u8; 32], message: &[u8], signature: &[u8; 64]) -> bool {
    VerificationKey::try_from(*key)
        .is_ok_and(|key| key.verify(&Signature::from(*signature), message).is_ok())
}
