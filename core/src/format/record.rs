//! Zero-copy, unvalidated access to 128-byte records (format.md section 6).

use super::bytes::{all_zero, array_at, array_ref, id16_at, u128_at, u16_at, u32_at, u64_at};
use super::bytes::{Hash32, Id16};
use super::limits::RECORD_BYTES;

/// A zero-copy view of one 128-byte record.
#[derive(Debug, Clone, Copy)]
pub struct RecordView<'a>(&'a [u8; RECORD_BYTES]);

impl<'a> RecordView<'a> {
    /// Wraps the record bytes without validating them.
    #[inline]
    pub fn new(bytes: &'a [u8; RECORD_BYTES]) -> Self {
        Self(bytes)
    }

    #[inline]
    pub fn bytes(self) -> &'a [u8; RECORD_BYTES] {
        self.0
    }

    #[inline]
    pub fn kind(self) -> u16 {
        self.u16(0)
    }

    #[inline]
    pub fn flags(self) -> u16 {
        self.u16(2)
    }

    #[inline]
    pub fn cont_count(self) -> u16 {
        self.u16(4)
    }

    /// Returns the hash of the record's CONTs. Not for kinds that embed a signature.
    #[inline]
    pub fn cont_hash(self) -> Hash32 {
        array_at(self.0, 80)
    }

    #[inline]
    pub fn cont_payload(self) -> &'a [u8; 104] {
        array_ref(self.0, 8)
    }

    /// Returns the nonce in the last 16 bytes, for kinds that have one.
    #[inline]
    pub fn nonce(self) -> Id16 {
        self.id16(112)
    }

    /// Returns the ID of the hold, channel, mandate, etc. that the record acts on.
    #[inline]
    pub fn subject(self) -> Id16 {
        self.id16(8)
    }

    /// Returns the sequence number that a correction record cites.
    #[inline]
    pub fn cited(self) -> u64 {
        self.u64(8)
    }

    /// Returns the signer's reference (idempotency key), for kinds that have one.
    #[inline]
    pub fn reference(self) -> Id16 {
        self.id16(56)
    }

    #[inline]
    pub fn u8(self, offset: usize) -> u8 {
        self.0[offset]
    }

    /// Reads a little-endian `u16` at `offset`.
    #[inline]
    pub fn u16(self, offset: usize) -> u16 {
        u16_at(self.0, offset)
    }

    /// Reads a little-endian `u32` at `offset`.
    #[inline]
    pub fn u32(self, offset: usize) -> u32 {
        u32_at(self.0, offset)
    }

    /// Reads a little-endian `u64` at `offset`.
    #[inline]
    pub fn u64(self, offset: usize) -> u64 {
        u64_at(self.0, offset)
    }

    /// Reads a little-endian `u128` at `offset`.
    #[inline]
    pub fn u128(self, offset: usize) -> u128 {
        u128_at(self.0, offset)
    }

    #[inline]
    pub fn id16(self, offset: usize) -> Id16 {
        id16_at(self.0, offset)
    }

    #[inline]
    pub fn array<const N: usize>(self, offset: usize) -> &'a [u8; N] {
        array_ref(self.0, offset)
    }

    #[inline]
    pub fn slice(self, start: usize, end: usize) -> &'a [u8] {
        &self.0[start..end]
    }

    /// Returns whether all bytes in `start..end` are zero.
    #[inline]
    pub fn is_zero(self, start: usize, end: usize) -> bool {
        all_zero(&self.0[start..end])
    }
}

#[derive(Debug, Clone)]
pub struct Records<'a>(std::slice::ChunksExact<'a, u8>);

impl<'a> Records<'a> {
    /// Creates an iterator that ignores a trailing partial record.
    #[inline]
    pub fn new(bytes: &'a [u8]) -> Self {
        Self(bytes.chunks_exact(RECORD_BYTES))
    }
}

impl<'a> Iterator for Records<'a> {
    type Item = RecordView<'a>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        self.0.next().map(|chunk| RecordView(array_ref(chunk, 0)))
    }

    #[inline]
    fn size_hint(&self) -> (usize, Option<usize>) {
        self.0.size_hint()
    }
}

impl ExactSizeIterator for Records<'_> {}
