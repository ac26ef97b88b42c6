//! Continuation (CONT) records, which carry extra data for the "head" record before them (format.md
//! section 6).
//!
//! Checking the structure (heads, CONT counts, nonces) takes a few reads per record. Checking a
//! head's hash of its CONTs needs SHA-256 and is left to `verify`, which iterates with [`Heads`].

use sha2::{Digest, Sha256};

use super::bytes::Hash32;
use super::limits::{CONT_PREFIX, MAX_CONTS, RECORD_BYTES};
use super::numbers::kind;
use super::record::RecordView;
use super::{EnvelopeView, Refusal};

/// Returns the hash of a record's CONT records, or all zeros if it has none.
pub fn cont_hash(conts: &[u8]) -> Hash32 {
    if conts.is_empty() {
        return [0; 32];
    }
    Sha256::new()
        .chain_update(CONT_PREFIX)
        .chain_update(conts)
        .finalize()
        .into()
}

/// Checks that each record is followed by as many CONT records as it declares, and that nonces are
/// nonzero.
///
/// CONT hashes are not checked.
///
/// # Errors
/// `MALFORMED`, with the index of the invalid record.
pub fn check_record_structure(envelope: EnvelopeView<'_>) -> Result<(), Refusal> {
    let mut conts_due = 0;
    for (index, record) in envelope.records().enumerate() {
        let is_cont = record.kind() == kind::CONT;
        if is_cont != (conts_due > 0) {
            let what = if is_cont {
                "unexpected CONT record"
            } else {
                "expected a CONT record"
            };
            return Err(Refusal::malformed(format!("record {index}: {what}")));
        }
        if is_cont {
            conts_due -= 1;
            if !record.is_zero(2, 8) {
                return Err(Refusal::malformed(format!(
                    "record {index}: reserved bytes of a CONT are not zero"
                )));
            }
        } else {
            conts_due = usize::from(record.cont_count());
            if conts_due > MAX_CONTS {
                return Err(Refusal::malformed(format!(
                    "record {index}: more than 64 CONTs"
                )));
            }
        }
        let has_nonce = !matches!(
            record.kind(),
            kind::PRINCIPAL | kind::KEY | kind::RECOVER | kind::VOUCHER
        );
        if has_nonce && record.is_zero(112, RECORD_BYTES) {
            return Err(Refusal::malformed(format!(
                "record {index}: the nonce is zero"
            )));
        }
    }
    if conts_due > 0 {
        return Err(Refusal::malformed(
            "the last head record is missing CONT records",
        ));
    }
    Ok(())
}

/// An iterator over an envelope's head (non-CONT) records, each with its CONT records.
///
/// If the envelope fails [`check_record_structure`], iteration never panics. It stops at the first
/// head whose CONTs extend past the envelope.
#[derive(Debug, Clone)]
pub struct Heads<'a> {
    envelope: EnvelopeView<'a>,
    next: usize,
}

impl<'a> Heads<'a> {
    #[inline]
    pub fn new(envelope: EnvelopeView<'a>) -> Self {
        Self { envelope, next: 0 }
    }
}

impl<'a> Iterator for Heads<'a> {
    /// A non-CONT record's index in the envelope, the record, and the bytes of its CONT records.
    type Item = (u32, RecordView<'a>, &'a [u8]);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let records = self.envelope.records_bytes();
        let index = self.next;
        if index * RECORD_BYTES >= records.len() {
            return None;
        }
        let head = self.envelope.record(index);
        let end = index + 1 + usize::from(head.cont_count());
        let conts = records.get((index + 1) * RECORD_BYTES..end * RECORD_BYTES)?;
        self.next = end;
        // The cast is safe: the index is below 8,190.
        Some((index as u32, head, conts))
    }
}
