//! A key that signs, in the quickest way that this build and this processor have.
//!
//! Ed25519 signatures are deterministic (RFC 8032), so all ways give the same bytes. Nothing here
//! verifies: which signatures a ledger takes never depends on a build or a processor.

use ed25519_zebra::{SigningKey, VerificationKeyBytes};

use crate::format::limits::SIGNATURE_BYTES;

/// A secret key with what each signature needs of it.
pub struct Key {
    portable: SigningKey,
    #[cfg(all(feature = "quick-signing", target_arch = "x86_64"))]
    quick: Option<graviola::signing::eddsa::Ed25519SigningKey>,
}

impl Key {
    /// The key of a seed.
    pub fn new(seed: [u8; 32]) -> Self {
        Self {
            portable: SigningKey::from(seed),
            #[cfg(all(feature = "quick-signing", target_arch = "x86_64"))]
            quick: quick_key(&seed),
        }
    }

    /// The public key.
    pub fn public(&self) -> [u8; 32] {
        VerificationKeyBytes::from(&self.portable).into()
    }

    /// R and S.
    pub fn sign(&self, message: &[u8]) -> [u8; SIGNATURE_BYTES] {
        #[cfg(all(feature = "quick-signing", target_arch = "x86_64"))]
        if let Some(quick) = &self.quick {
            return quick.sign(message);
        }
        self.portable.sign(message).into()
    }
}

/// None on a processor that lacks one of the instructions which `graviola` takes for granted.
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
