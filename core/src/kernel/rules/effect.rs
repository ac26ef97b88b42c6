//! Effects: balance changes that the kernel computes itself (format.md section 7).

use crate::format::limits::EFFECT_BYTES;
use crate::format::Id16;
use crate::kernel::rows::Pin;
use crate::kernel::state::State;

/// The reason for an effect. The discriminants are the wire values.
#[derive(Debug, Clone, Copy)]
#[repr(u16)]
pub enum Cause {
    Capture = 1,
    Release = 2,
    Expiry = 3,
    Voucher = 4,
    ChannelClose = 5,
    Meter = 6,
    Refund = 7,
    Dispute = 8,
    GrantReturn = 10,
    ClawBack = 11,
    Grant = 12,
    Pin = 13,
    /// A net amount paid in the settlement unit.
    Netting = 14,
    /// A net position cleared in the deferred unit.
    Netted = 15,
    /// A net position that is reserved until its netting window is settled.
    Position = 16,
    Claim = 17,
    PayClaim = 18,
    /// The payment by the issuer of an exchange quote to the principal that accepts it.
    Exchange = 19,
    Reprice = 20,
    /// A funding source's part of an EXTEND that grants partly fund.
    Increase = 21,
}

#[derive(Debug, Clone, Copy, Default)]
pub struct Source {
    /// The rate card or quote that priced the amount.
    pub card: Option<Id16>,
    /// The grant that funded the amount.
    pub grant: Option<Id16>,
    /// The part of the amount that exceeded the hold.
    pub beyond: u128,
}

impl Source {
    pub fn of_grant(grant: Id16) -> Self {
        Self {
            grant: Some(grant),
            ..Self::default()
        }
    }

    pub fn of_card(card: Id16) -> Self {
        Self {
            card: Some(card),
            ..Self::default()
        }
    }
}

#[derive(Default)]
pub struct Effects {
    bytes: Vec<u8>,
}

impl Effects {
    /// Appends an effect for record `index` of the current envelope.
    #[inline]
    pub fn push(&mut self, state: &State, cause: Cause, index: u32, pin: Pin, amount: u128) {
        self.push_from(state, cause, index, pin, amount, Source::default());
    }

    pub fn push_from(
        &mut self,
        state: &State,
        cause: Cause,
        index: u32,
        pin: Pin,
        amount: u128,
        source: Source,
    ) {
        let mut row = [0_u8; EFFECT_BYTES];
        row[0..2].copy_from_slice(&(cause as u16).to_le_bytes());
        row[4..8].copy_from_slice(&index.to_le_bytes());
        row[8..24].copy_from_slice(&state.accounts.get(pin.payer).id);
        row[24..40].copy_from_slice(&state.accounts.get(pin.payee).id);
        row[40..56].copy_from_slice(&amount.to_le_bytes());
        row[56..72].copy_from_slice(&pin.id);
        if let Some(card) = source.card {
            row[72..88].copy_from_slice(&card);
        }
        if let Some(grant) = source.grant {
            row[88..104].copy_from_slice(&grant);
        }
        row[104..120].copy_from_slice(&source.beyond.to_le_bytes());
        self.bytes.extend_from_slice(&row);
    }

    /// Appends an effect that refers to the claim `pin.id`.
    pub fn push_claim(&mut self, state: &State, cause: Cause, index: u32, pin: Pin, amount: u128) {
        self.push(state, cause, index, pin, amount);
        let at = self.bytes.len() - EFFECT_BYTES;
        self.bytes[at + 88..at + 104].copy_from_slice(&pin.id);
    }

    pub fn count(&self) -> usize {
        self.bytes.len() / EFFECT_BYTES
    }

    /// Keeps only the first `count` effects, for rollback.
    pub fn truncate(&mut self, count: usize) {
        self.bytes.truncate(count * EFFECT_BYTES);
    }

    /// Returns the encoded effects from index `first` onwards.
    pub fn since(&self, first: usize) -> &[u8] {
        &self.bytes[first * EFFECT_BYTES..]
    }

    pub fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }
}
