//! Holds and channels: what pins money.

use super::card::Terms;
use super::exact::{difference, sum};
use super::table::{keyed, Row, Slot};
use crate::format::rows::DestinationRow;
use crate::format::{ChannelStatus, HoldStatus, Id16, Key32, Overrun, Rules};

/// Table 7.
#[derive(Debug, Clone, Copy)]
pub struct Hold {
    pub id: Id16,
    pub payer: Slot,
    pub payee: Slot,
    pub maximum: u128,
    pub captured: u128,
    pub expires_at_ns: u64,
    pub status: HoldStatus,
    /// 0 while open.
    pub ended_at_ns: u64,
    /// When its RESERVE was applied.
    pub created_at_ns: u64,
    /// Slot of its terms; `Slot::MAX` for a FLAT hold.
    pub terms: Slot,
    /// Slot of its shares; `Slot::MAX` if no grant pays of it.
    pub shares: Slot,
    /// Slot of its destination; `Slot::MAX` if it has none.
    pub destination: Slot,
}

/// Whether these bytes are a destination: neither the account nor the amount is zero.
pub fn is_destination(bytes: &[u8; 32]) -> bool {
    bytes[..16] != [0; 16] && bytes[16..28] != [0; 12]
}

/// Table 10.
#[derive(Debug, Clone, Copy)]
pub struct Channel {
    pub id: Id16,
    pub payer: Slot,
    pub payee: Slot,
    /// Signs its vouchers.
    pub key: Key32,
    pub deposit: u128,
    pub paid: u128,
    /// The highest cumulative amount redeemed.
    pub highest: u128,
    pub challenge_ns: u64,
    /// 0 unless closing.
    pub closes_at_ns: u64,
    pub status: ChannelStatus,
    /// 0 until closed.
    pub ended_at_ns: u64,
}

/// Between which accounts an amount is pinned, and what pins it.
#[derive(Debug, Clone, Copy)]
pub struct Pin {
    /// Of the hold or channel.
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
    /// What it still holds.
    #[inline]
    pub fn rest(&self) -> u128 {
        difference(
            self.maximum,
            self.captured,
            "a hold paid more than it holds",
        )
    }

    /// What was charged so far, whoever has paid or owes it.
    pub fn charged(&self, terms: Option<&Terms>) -> u128 {
        let beyond = terms.map_or(0, |terms| terms.beyond);
        sum(self.captured, beyond, "more was charged than fits")
    }

    /// Whether its payer has signed for a last CAPTURE after its expiry.
    pub fn may_come_late(&self, terms: Option<&Terms>, rules: &Rules) -> bool {
        let may_charge = terms.is_some_and(|terms| match terms.overrun {
            Overrun::Debt => true,
            Overrun::Cap => rules.caps_come_late,
            Overrun::Reject => false,
        });
        may_charge && self.status == HoldStatus::Expired
    }

    /// Whether such a CAPTURE is still in time at `t`. While it is, the hold's card is there.
    pub fn is_late_payable(&self, grace_ns: u64, t: u64) -> bool {
        let ends_ns = u128::from(self.expires_at_ns) + u128::from(grace_ns);
        u128::from(t) < ends_ns
    }
}

impl Channel {
    /// What it may still pay or give back.
    #[inline]
    pub fn rest(&self) -> u128 {
        difference(
            self.deposit,
            self.paid,
            "a channel paid more than its deposit",
        )
    }

    /// Whether it is closed, or its challenge period has passed at `t`, swept or not.
    #[inline]
    pub fn is_over(&self, t: u64) -> bool {
        match self.status {
            ChannelStatus::Open => false,
            ChannelStatus::Closing => self.closes_at_ns <= t,
            ChannelStatus::Closed => true,
        }
    }
}
