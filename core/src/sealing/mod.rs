//! Builds and signs envelopes for clients (format.md sections 2 and 5).
//!
//! Clients sign thousands of one-record envelopes per second. Assembling them in Python would add
//! twice the cost of the signature.

mod key;
#[cfg(feature = "python")]
mod python;
pub mod signing_thread;

pub use key::Key;
#[cfg(feature = "python")]
pub use python::register;

use crate::format::limits::{
    ENVELOPE_PREFIX, HEADER_BYTES, MAX_RECORDS, RECORD_BYTES, SIGNATURE_BYTES,
};
use crate::format::{write_envelope_header, HeaderFields, Id16};
use crate::tree;

/// The header fields that the caller chooses for an envelope.
#[derive(Debug, Clone, Copy)]
pub struct Terms<'a> {
    pub ledger_id: &'a [u8; 32],
    /// A client-generated ID that is never reused.
    pub envelope_id: &'a Id16,
    /// The last log time at which the envelope may be executed.
    pub valid_until_ns: u64,
    /// Whether the records must all succeed or all fail.
    pub atomic: bool,
}

/// An envelope's header and signature, which precede its records.
pub type Sealed = [u8; HEADER_BYTES + SIGNATURE_BYTES];

/// Builds and signs an envelope header. Returns `None` unless given 1 to 8,190 records.
pub fn seal(key: &Key, terms: Terms<'_>, records: &[u8]) -> Option<Sealed> {
    let count = records.len() / RECORD_BYTES;
    if records.len() % RECORD_BYTES != 0 || !(1..=MAX_RECORDS).contains(&count) {
        return None;
    }
    let header = write_envelope_header(&HeaderFields {
        atomic: terms.atomic,
        record_count: u32::try_from(count).ok()?,
        ledger_id: terms.ledger_id,
        signer: &key.public(),
        envelope_id: terms.envelope_id,
        valid_until_ns: terms.valid_until_ns,
        records_root: &tree::root(records, RECORD_BYTES),
    });
    let signature = key.sign(&[ENVELOPE_PREFIX, &header].concat());
    let mut out = [0; HEADER_BYTES + SIGNATURE_BYTES];
    out[..HEADER_BYTES].copy_from_slice(&header);
    out[HEADER_BYTES..].copy_from_slice(&signature);
    Some(out)
}

#[cfg(test)]
mod tests {
    use super::{seal, Key, Terms};
    use crate::format::EnvelopeView;
    use crate::verify::{verify_strict, Item};

    const TERMS: Terms<'static> = Terms {
        ledger_id: &[1; 32],
        envelope_id: &[2; 16],
        valid_until_ns: 3,
        atomic: true,
    };

    #[test]
    fn sealed_envelope_parses_and_verifies() {
        let key = Key::new([7; 32]);
        let records = [9; 256];
        let sealed = seal(&key, TERMS, &records).expect("two records");
        let whole = [&sealed[..], &records].concat();
        let view = EnvelopeView::parse(&whole).expect("an envelope");
        let header = view.header();
        assert_eq!(header.record_count(), 2);
        assert!(header.is_atomic());
        assert_eq!(header.valid_until_ns(), 3);
        assert_eq!(header.ledger_id(), TERMS.ledger_id);
        assert_eq!(&header.envelope_id(), TERMS.envelope_id);
        assert_eq!(header.records_root(), &crate::tree::root(&records, 128));
        assert!(verify_strict(&Item {
            key: header.signer(),
            signature: view.signature(),
            prefix: crate::format::limits::ENVELOPE_PREFIX,
            body: header.bytes(),
        }));
    }

    #[test]
    fn seal_rejects_empty_or_partial_records() {
        let key = Key::new([7; 32]);
        for length in [0, 127, 129, 128 * 8_191] {
            assert!(seal(&key, TERMS, &vec![0; length]).is_none(), "{length}");
        }
    }
}
