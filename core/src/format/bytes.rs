//! Fixed-size byte array types and little-endian read helpers.
//!
//! Callers know the length of their input, so an out-of-bounds offset is a bug and panics.

pub type Id16 = [u8; 16];
/// A SHA-256 hash.
pub type Hash32 = [u8; 32];
/// An Ed25519 public key.
pub type Key32 = [u8; 32];

/// The all-zero ID, which means "none".
pub const ZERO_ID: Id16 = [0; 16];

/// Copies `N` bytes at `offset`. Panics if out of bounds.
#[inline]
pub(crate) fn array_at<const N: usize>(bytes: &[u8], offset: usize) -> [u8; N] {
    let mut out = [0; N];
    out.copy_from_slice(&bytes[offset..offset + N]);
    out
}

/// Borrows `N` bytes at `offset`. Panics if out of bounds.
#[inline]
pub(crate) fn array_ref<const N: usize>(bytes: &[u8], offset: usize) -> &[u8; N] {
    match bytes[offset..].first_chunk() {
        Some(array) => array,
        None => panic!(
            "offset {offset} + {N} is out of bounds for {} bytes",
            bytes.len()
        ),
    }
}

/// Reads a little-endian `u16` at `offset`.
#[inline]
pub fn u16_at(bytes: &[u8], offset: usize) -> u16 {
    u16::from_le_bytes(array_at(bytes, offset))
}

/// Reads a little-endian `u32` at `offset`.
#[inline]
pub fn u32_at(bytes: &[u8], offset: usize) -> u32 {
    u32::from_le_bytes(array_at(bytes, offset))
}

/// Reads a little-endian `u64` at `offset`.
#[inline]
pub fn u64_at(bytes: &[u8], offset: usize) -> u64 {
    u64::from_le_bytes(array_at(bytes, offset))
}

/// Reads a little-endian `u128` at `offset`.
#[inline]
pub fn u128_at(bytes: &[u8], offset: usize) -> u128 {
    u128::from_le_bytes(array_at(bytes, offset))
}

#[inline]
pub fn id16_at(bytes: &[u8], offset: usize) -> Id16 {
    array_at(bytes, offset)
}

#[inline]
pub(crate) fn all_zero(bytes: &[u8]) -> bool {
    bytes.iter().fold(0, |acc, byte| acc | byte) == 0
}
