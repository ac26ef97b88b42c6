//! Proofs that a key's registrant holds its secret key (format.md section 6).

use super::bytes::{array_at, Hash32, Id16, Key32};
use super::layout::Head;
use super::numbers::{kind, KeyOperation};
use super::record::RecordView;
use super::records::Key;

pub const POSSESSION_PREFIX: &[u8] = b"tallystick/possession/v1\0";

pub const MESSAGE_BYTES: usize = 25 + 32 + 16 + 32;

/// The proof of possession in a record that registers a key.
#[derive(Debug, Clone, Copy)]
pub struct Possession<'a> {
    pub key: &'a Key32,
    /// The new key's signature over [`Self::message`].
    pub proof: &'a [u8; 64],
    /// The principal that the proof is bound to.
    pub principal: Id16,
}

impl<'a> Possession<'a> {
    /// Returns the record's proof, or `None` if the record registers no key.
    ///
    /// PRINCIPAL, RECOVER, and KEY with ADD or ROTATE register a key.
    #[inline]
    pub fn of(record: RecordView<'a>) -> Option<Self> {
        let due = match record.kind() {
            kind::PRINCIPAL | kind::RECOVER => true,
            kind::KEY => matches!(
                Key::of(record).operation,
                Some(KeyOperation::Add | KeyOperation::Rotate)
            ),
            _ => false,
        };
        due.then(|| Self {
            key: record.array(8),
            proof: record.array(40),
            principal: array_at(record.bytes(), 104),
        })
    }

    pub fn message(&self, ledger_id: &Hash32) -> [u8; MESSAGE_BYTES] {
        let mut out = [0; MESSAGE_BYTES];
        out[..25].copy_from_slice(POSSESSION_PREFIX);
        out[25..57].copy_from_slice(ledger_id);
        out[57..73].copy_from_slice(&self.principal);
        out[73..].copy_from_slice(self.key);
        out
    }
}
