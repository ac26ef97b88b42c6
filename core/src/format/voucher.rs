//! Vouchers: signed promises to pay from a channel (format.md section 6).

use super::bytes::{Hash32, Id16};
use super::numbers::kind;
use super::record::RecordView;

pub const VOUCHER_PREFIX: &[u8] = b"tallystick/voucher/v1\0";

/// Size of a voucher's signed body, excluding the domain separator.
pub const VOUCHER_BODY_BYTES: usize = 32 + 16 + 16 + 24;

/// A zero-copy view of a VOUCHER record.
#[derive(Debug, Clone, Copy)]
pub struct Voucher<'a>(RecordView<'a>);

impl<'a> Voucher<'a> {
    /// Returns `None` if the record is not a VOUCHER.
    #[inline]
    pub fn of(record: RecordView<'a>) -> Option<Self> {
        (record.kind() == kind::VOUCHER).then_some(Self(record))
    }

    #[inline]
    pub fn channel(self) -> Id16 {
        self.0.id16(8)
    }

    /// Returns the total amount promised since the channel was opened.
    #[inline]
    pub fn cumulative(self) -> u128 {
        self.0.u128(24)
    }

    /// Returns the signature made with the channel's key.
    #[inline]
    pub fn signature(self) -> &'a [u8; 64] {
        self.0.array(64)
    }

    /// Returns the signed bytes that follow [`VOUCHER_PREFIX`].
    pub fn body(self, ledger_id: &Hash32) -> [u8; VOUCHER_BODY_BYTES] {
        let mut out = [0; VOUCHER_BODY_BYTES];
        out[..32].copy_from_slice(ledger_id);
        // The record stores channel, cumulative amount and commitment exactly as they are signed.
        out[32..].copy_from_slice(self.0.slice(8, 64));
        out
    }
}
