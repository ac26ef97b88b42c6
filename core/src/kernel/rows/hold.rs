//! In-memory rows for holds and payment channels.

use super::card::Terms;
use super::checked_math::{difference, sum};
use super::table::{keyed, Row, Slot};
use crate::format::rows::DestinationRow;
use crate::format::{ChannelStatus, HoldStatus, Id16, Key32, Overrun, Rules};

/// Funds reserved for a payee until they are captured, released or expire.
#[derive(Debug, Clone, Copy)]
pub struct Hold {
    pub id: Id16,
    pub payer: Slot,
    pub payee: Slot,
    pub maximum: u128,
    pub captured: u128,
    pub expires_at_ns: u64,
    pub status: HoldStatus,
    /// Whether the payee has taken the hold for a call.
    pub is_taken: bool,
    /// When the hold ended, or 0 while it is open.
    pub ended_at_ns: u64,
    pub created_at_ns: u64,
    /// Slot of the hold's pricing terms, or `Slot::MAX` if no rate card or quote prices the hold.
    pub terms: Slot,
    /// Slot of the grant-funded shares, or `Slot::MAX` if none.
    pub shares: Slot,
    /// Slot of the cross-ledger destination, or `Slot::MAX` if none.
    pub destination: Slot,
}

/// Returns whether a cross-ledger destination has a nonzero account and amount.
pub fn is_destination(bytes: &[u8; 32]) -> bool {
    bytes[..16] != [0; 16] && bytes[16..28] != [0; 12]
}

/// A payment channel: a deposit that the payee draws on by redeeming vouchers.
#[derive(Debug, Clone, Copy)]
pub struct Channel {
    pub id: Id16,
    pub payer: Slot,
    pub payee: Slot,
    /// The payer's key that signs the vouchers.
    pub key: Key32,
    pub deposit: u128,
    pub paid: u128,
    /// The highest cumulative amount of any redeemed voucher.
    pub highest: u128,
    pub challenge_ns: u64,
    /// Deadline for redeeming vouchers after a close request, or 0 if no close has been requested.
    pub closes_at_ns: u64,
    pub status: ChannelStatus,
    /// When the channel was closed, or 0 if it is not closed yet.
    pub ended_at_ns: u64,
}

/// The fields shared by holds and channels, both of which reserve funds.
#[derive(Debug, Clone, Copy)]
pub struct Pin {
    pub id: Id16,
    pub payer: Slot,
    pub payee: Slot,
}

keyed!(Hold, id: Id16);
keyed!(Channel, id: Id16);
keyed!(DestinationRow, hold: Id16);

impl From<&Hold> for Pin {
    fn from(hold: &Hold) -> Self {
        Self {
            id: hold.id,
            payer: hold.payer,
            payee: hold.payee,
        }
    }
}

impl From<&Channel> for Pin {
    fn from(channel: &Channel) -> Self {
        Self {
            id: channel.id,
            payer: channel.payer,
            payee: channel.payee,
        }
    }
}

impl Hold {
    /// Returns the amount that has not been captured.
    #[inline]
    pub fn rest(&self) -> u128 {
        difference(
            self.maximum,
            self.captured,
            "captured amount exceeds the hold's maximum",
        )
    }

    /// Returns the total charged to the hold, including any amount that its reserved funds did not
    /// cover.
    pub fn charged(&self, terms: Option<&Terms>) -> u128 {
        let beyond = terms.map_or(0, |terms| terms.beyond);
        sum(self.captured, beyond, "total charged overflows u128")
    }

    /// Returns whether the hold has expired but its terms still allow a capture after expiry.
    pub fn allows_late_capture(&self, terms: Option<&Terms>, rules: &Rules) -> bool {
        let may_charge = terms.is_some_and(|terms| match terms.overrun {
            Overrun::Debt => true,
            Overrun::Cap => rules.caps_come_late,
            Overrun::Reject => false,
        });
        may_charge && self.status == HoldStatus::Expired
    }

    /// Returns whether `t` is before the end of the grace period after expiry.
    pub fn is_late_payable(&self, grace_ns: u64, t: u64) -> bool {
        let ends_ns = u128::from(self.expires_at_ns) + u128::from(grace_ns);
        u128::from(t) < ends_ns
    }
}

impl Channel {
    /// Returns the part of the deposit that has not been paid out.
    #[inline]
    pub fn rest(&self) -> u128 {
        difference(
            self.deposit,
            self.paid,
            "channel paid more than its deposit",
        )
    }

    /// Returns whether the channel is closed, or its deadline for redeeming vouchers has passed by
    /// time `t`.
    #[inline]
    pub fn is_over(&self, t: u64) -> bool {
        match self.status {
            ChannelStatus::Open => false,
            ChannelStatus::Closing => self.closes_at_ns <= t,
            ChannelStatus::Closed => true,
        }
    }
}
