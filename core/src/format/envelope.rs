//! Envelopes: a header, a signature and records (format.md section 5).
//!
//! Parsing has two steps, because a stream can skip an invalid envelope only if its length is
//! known. [`EnvelopeView::frame`] finds the end of the envelope (magic, version, record count,
//! length). [`EnvelopeView::check_shape`] validates the other fixed header fields.

use sha2::{Digest, Sha256};

use super::bytes::{all_zero, array_ref, id16_at, u128_at, u16_at, u32_at, u64_at};
use super::bytes::{Hash32, Id16, Key32};
use super::limits::{
    ALGORITHM_ED25519, ENVELOPE_MAGIC, FLAG_ATOMIC, FORMAT_VERSION, HEADER_BYTES, MAX_RECORDS,
    RECORDS_OFFSET, RECORD_BYTES, SIGNATURE_BYTES,
};
use super::record::{RecordView, Records};
use super::{Code, Refusal};

const NS_PER_MS: u64 = 1_000_000;

/// A zero-copy view of an envelope header, the part that is signed.
#[derive(Debug, Clone, Copy)]
pub struct EnvelopeHeader<'a>(&'a [u8; HEADER_BYTES]);

impl<'a> EnvelopeHeader<'a> {
    /// Wraps the header bytes without validating them.
    #[inline]
    pub fn new(bytes: &'a [u8; HEADER_BYTES]) -> Self {
        Self(bytes)
    }

    #[inline]
    pub fn bytes(self) -> &'a [u8; HEADER_BYTES] {
        self.0
    }

    #[inline]
    pub fn flags(self) -> u16 {
        u16_at(self.0, 6)
    }

    /// Returns whether the records must all succeed or all fail.
    #[inline]
    pub fn is_atomic(self) -> bool {
        self.flags() & FLAG_ATOMIC != 0
    }

    #[inline]
    pub fn algorithm(self) -> u16 {
        u16_at(self.0, 8)
    }

    #[inline]
    pub fn record_count(self) -> u32 {
        u32_at(self.0, 12)
    }

    #[inline]
    pub fn ledger_id(self) -> &'a Hash32 {
        array_ref(self.0, 16)
    }

    #[inline]
    pub fn signer(self) -> &'a Key32 {
        array_ref(self.0, 48)
    }

    /// Returns the envelope ID in wire byte order.
    #[inline]
    pub fn envelope_id(self) -> Id16 {
        id16_at(self.0, 80)
    }

    #[inline]
    pub fn envelope_id_u128(self) -> u128 {
        u128_at(self.0, 80)
    }

    /// Returns the creation time embedded in the envelope ID (format.md section 4).
    ///
    /// The ID holds 48 bits of milliseconds, which can overflow as nanoseconds. The result is then
    /// `u64::MAX`, which no `valid_until` or block timestamp accepts.
    #[inline]
    pub fn id_time_ns(self) -> u64 {
        // The shift leaves 48 bits.
        let milliseconds = (self.envelope_id_u128() >> 80) as u64;
        milliseconds.saturating_mul(NS_PER_MS)
    }

    /// Returns the last log time at which the envelope may be executed.
    #[inline]
    pub fn valid_until_ns(self) -> u64 {
        u64_at(self.0, 96)
    }

    /// Returns the Merkle root of the envelope's records.
    #[inline]
    pub fn records_root(self) -> &'a Hash32 {
        array_ref(self.0, 104)
    }

    /// Returns the SHA-256 hash of the header.
    pub fn digest(self) -> Hash32 {
        Sha256::digest(self.0).into()
    }

    /// Returns whether the expiry is 0 to `max_lifetime_ns` after the ID's timestamp.
    #[inline]
    pub fn id_time_fits(self, max_lifetime_ns: u64) -> bool {
        let made = self.id_time_ns();
        let until = self.valid_until_ns();
        // An overflowed ID time is u64::MAX. Reject it even if valid_until is equal.
        made != u64::MAX && made <= until && until - made <= max_lifetime_ns
    }
}

#[derive(Debug, Clone, Copy)]
pub struct HeaderFields<'a> {
    /// Whether the records must all succeed or all fail.
    pub atomic: bool,
    /// Number of records, from 1 to 8,190.
    pub record_count: u32,
    pub ledger_id: &'a Hash32,
    pub signer: &'a Key32,
    pub envelope_id: &'a Id16,
    /// The last log time at which the envelope may be executed.
    pub valid_until_ns: u64,
    pub records_root: &'a Hash32,
}

pub fn write_envelope_header(fields: &HeaderFields<'_>) -> [u8; HEADER_BYTES] {
    let mut out = [0; HEADER_BYTES];
    out[..4].copy_from_slice(ENVELOPE_MAGIC);
    out[4..6].copy_from_slice(&FORMAT_VERSION.to_le_bytes());
    out[6..8].copy_from_slice(&(u16::from(fields.atomic) * FLAG_ATOMIC).to_le_bytes());
    out[8..10].copy_from_slice(&ALGORITHM_ED25519.to_le_bytes());
    out[12..16].copy_from_slice(&fields.record_count.to_le_bytes());
    out[16..48].copy_from_slice(fields.ledger_id);
    out[48..80].copy_from_slice(fields.signer);
    out[80..96].copy_from_slice(fields.envelope_id);
    out[96..104].copy_from_slice(&fields.valid_until_ns.to_le_bytes());
    out[104..136].copy_from_slice(fields.records_root);
    out
}

/// A zero-copy view of one envelope: header, signature and records.
#[derive(Debug, Clone, Copy)]
pub struct EnvelopeView<'a> {
    bytes: &'a [u8],
}

impl<'a> EnvelopeView<'a> {
    /// Finds the envelope at the start of `bytes`, ignoring any trailing data.
    ///
    /// # Errors
    /// `MALFORMED` if the input is truncated, the magic or version is wrong, or the record count is
    /// not 1 to 8,190.
    pub fn frame(bytes: &'a [u8]) -> Result<Self, Refusal> {
        let Some(header) = bytes.first_chunk::<HEADER_BYTES>() else {
            return Err(Refusal::malformed("envelope is shorter than its header"));
        };
        if &header[..4] != ENVELOPE_MAGIC {
            return Err(Refusal::malformed("invalid envelope magic"));
        }
        if u16_at(header, 4) != FORMAT_VERSION {
            return Err(Refusal::malformed(
                "unsupported envelope version, expected 1",
            ));
        }
        let records = EnvelopeHeader(header).record_count() as usize;
        if records == 0 || records > MAX_RECORDS {
            return Err(Refusal::malformed("record count must be 1 to 8190"));
        }
        match bytes.get(..RECORDS_OFFSET + records * RECORD_BYTES) {
            Some(bytes) => Ok(Self { bytes }),
            None => Err(Refusal::malformed("envelope records are truncated")),
        }
    }

    /// Parses exactly one envelope and validates its header.
    ///
    /// # Errors
    /// `MALFORMED` if [`Self::frame`] or [`Self::check_shape`] fails, or there are trailing bytes.
    pub fn parse(bytes: &'a [u8]) -> Result<Self, Refusal> {
        let view = Self::frame(bytes)?;
        if view.bytes.len() != bytes.len() {
            return Err(Refusal::malformed("trailing bytes after the last record"));
        }
        view.check_shape()?;
        Ok(view)
    }

    /// Validates the header's flags, algorithm and reserved bytes.
    ///
    /// # Errors
    /// `MALFORMED` if any of them is invalid.
    pub fn check_shape(self) -> Result<(), Refusal> {
        let header = self.header();
        if header.flags() & !FLAG_ATOMIC != 0 {
            return Err(Refusal::malformed("unknown envelope flags"));
        }
        if header.algorithm() != ALGORITHM_ED25519 {
            return Err(Refusal::malformed("unknown signature algorithm"));
        }
        if u16_at(self.bytes, 10) != 0 || !all_zero(&self.bytes[136..HEADER_BYTES]) {
            return Err(Refusal::malformed(
                "reserved bytes of the envelope header are not zero",
            ));
        }
        Ok(())
    }

    /// Checks the envelope's ledger ID and lifetime against the ledger's settings.
    ///
    /// # Errors
    /// `WRONG_LEDGER` or `BAD_ID_TIME` (format.md section 4).
    pub fn check_binding(self, ledger_id: &Hash32, max_lifetime_ns: u64) -> Result<(), Refusal> {
        if self.header().ledger_id() != ledger_id {
            return Err(Refusal::new(
                Code::WrongLedger,
                "envelope is for a different ledger",
            ));
        }
        if !self.header().id_time_fits(max_lifetime_ns) {
            return Err(Refusal::new(
                Code::BadIdTime,
                "valid_until is before the envelope ID's timestamp or too long after it",
            ));
        }
        Ok(())
    }

    #[inline]
    pub fn bytes(self) -> &'a [u8] {
        self.bytes
    }

    #[inline]
    pub fn header(self) -> EnvelopeHeader<'a> {
        EnvelopeHeader(array_ref(self.bytes, 0))
    }

    #[inline]
    pub fn signature(self) -> &'a [u8; SIGNATURE_BYTES] {
        array_ref(self.bytes, HEADER_BYTES)
    }

    #[inline]
    pub fn records_bytes(self) -> &'a [u8] {
        &self.bytes[RECORDS_OFFSET..]
    }

    #[inline]
    pub fn record_count(self) -> u32 {
        self.header().record_count()
    }

    /// Returns an iterator over all records, including CONT records.
    #[inline]
    pub fn records(self) -> Records<'a> {
        Records::new(self.records_bytes())
    }

    /// Returns the record at `index`. Panics if out of bounds.
    #[inline]
    pub fn record(self, index: usize) -> RecordView<'a> {
        RecordView::new(array_ref(self.records_bytes(), index * RECORD_BYTES))
    }
}
