//! An Ed25519 signing key with an optional faster x86-64 implementation.
//!
//! Ed25519 signatures are deterministic (RFC 8032), so both implementations give the same bytes.
//! This module never verifies, so which signatures a ledger accepts does not depend on the build or
//! CPU.

use ed25519_zebra::{SigningKey, VerificationKeyBytes};

use crate::format::limits::SIGNATURE_BYTES;

pub struct Key {
    portable: SigningKey,
    #[cfg(all(feature = "quick-signing", target_arch = "x86_64"))]
    quick: Option<graviola::signing::eddsa::Ed25519SigningKey>,
}

impl Key {
    pub fn new(seed: [u8; 32]) -> Self {
        Self {
            portable: SigningKey::from(seed),
            #[cfg(all(feature = "quick-signing", target_arch = "x86_64"))]
            quick: quick_key(&seed),
        }
    }

    pub fn public(&self) -> [u8; 32] {
        VerificationKeyBytes::from(&self.portable).into()
    }

    pub fn sign(&self, message: &[u8]) -> [u8; SIGNATURE_BYTES] {
        #[cfg(all(feature = "quick-signing", target_arch = "x86_64"))]
        if let Some(quick) = &self.quick {
            return quick.sign(message);
        }
        self.portable.sign(message).into()
    }
}

/// Returns a graviola key if the CPU has the instructions that graviola needs.
#[cfg(all(feature = "quick-signing", target_arch = "x86_64"))]
fn quick_key(seed: &[u8; 32]) -> Option<graviola::signing::eddsa::Ed25519SigningKey> {
    macro_rules! has {
        ($($name:tt),*) => { $(std::is_x86_feature_detected!($name))&&* };
    }
    if !has!("adx", "aes", "avx", "avx2", "bmi1", "bmi2", "pclmulqdq") {
        return None;
    }
    graviola::signing::eddsa::Ed25519SigningKey::from_bytes(seed).ok()
}
