//! In-memory rows for grants, ID lists and the grant-funded shares of holds.

use super::checked_math::difference;
use super::table::{keyed, Row, Slot};
use crate::format::limits::MAX_SHARES;
use crate::format::{GrantStatus, Id16};

/// A set of IDs that restricts where a grant can be spent.
#[derive(Debug, Clone)]
pub struct List {
    pub id: Id16,
    pub owner: Slot,
    /// In ascending order.
    pub ids: Vec<Id16>,
}

/// The mutable lifecycle fields of a grant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GrantLife {
    pub status: GrantStatus,
    /// 0 while the grant is open.
    pub ended_at_ns: u64,
    /// When the grant had ended and no hold reserved any of it. 0 until then.
    pub settled_at_ns: u64,
}

/// IDs of the lists that restrict a grant. The zero ID means no restriction.
#[derive(Debug, Clone, Copy)]
pub struct Earmarks {
    pub providers: Id16,
    pub models: Id16,
    pub regions: Id16,
}

/// Money that a sponsor sets aside to pay a share of a grantee's usage.
///
/// The grant's account holds its remaining balance.
#[derive(Debug, Clone, Copy)]
pub struct Grant {
    /// Also the ID of the grant's account.
    pub id: Id16,
    pub account: Slot,
    pub pool: Slot,
    pub grantee: Slot,
    pub earmarks: Earmarks,
    /// The principal that declares related parties, or the zero ID if none.
    pub registrar: Id16,
    /// Grants with the same nonzero value never fund the same payment.
    pub exclusivity: Id16,
    pub amount: u128,
    /// Maximum amount that the grant pays per payment, or 0 for no limit.
    pub cap: u128,
    pub expires_at_ns: u64,
    pub created_at_ns: u64,
    pub ratio: u32,
    pub priority: u16,
    pub life: GrantLife,
}

#[derive(Debug, Clone, Copy, Default)]
pub struct Share {
    pub account: Slot,
    /// The amount reserved in the grant's account.
    pub maximum: u128,
    pub paid: u128,
}

#[derive(Debug, Clone, Copy)]
pub struct Shares {
    pub hold: Id16,
    /// The hold's maximum when it was placed, of which the shares are parts.
    pub whole: u128,
    pub count: usize,
    all: [Share; MAX_SHARES],
}

keyed!(List, id: Id16);
keyed!(Grant, id: Id16);
keyed!(Shares, hold: Id16);

impl List {
    pub fn has(&self, id: &Id16) -> bool {
        self.ids.binary_search(id).is_ok()
    }
}

impl Earmarks {
    pub fn lists(&self) -> [Id16; 3] {
        [self.providers, self.models, self.regions]
    }
}

impl Grant {
    pub fn is_open(&self) -> bool {
        self.life.status == GrantStatus::Open
    }

    /// Returns whether the grant is open and unexpired at time `t`.
    pub fn is_live(&self, t: u64) -> bool {
        self.is_open() && t < self.expires_at_ns
    }

    /// Returns the sort key that determines which grant is spent first.
    ///
    /// Keys are unique, because no two records have the same timestamp.
    pub fn burn_order(&self) -> (u16, u64, u64) {
        (self.priority, self.expires_at_ns, self.created_at_ns)
    }
}

impl Share {
    pub fn rest(&self) -> u128 {
        difference(
            self.maximum,
            self.paid,
            "grant share paid more than it reserved",
        )
    }
}

impl Shares {
    pub fn none(whole: u128) -> Self {
        Self {
            hold: [0; 16],
            whole,
            count: 0,
            all: [Share::default(); MAX_SHARES],
        }
    }

    pub fn push(&mut self, share: Share) {
        self.all[self.count] = share;
        self.count += 1;
    }

    /// Adds a share. If full, first evicts the smallest one (the last on a tie).
    pub fn push_greater(&mut self, share: Share) {
        if self.count == MAX_SHARES {
            let places = (0..MAX_SHARES).rev();
            let smallest = places.min_by_key(|&at| self.all[at].maximum).unwrap_or(0);
            self.all[smallest..].rotate_left(1);
            self.count -= 1;
        }
        self.push(share);
    }

    /// Returns the amount that a new share must exceed: 0 unless all slots are used.
    pub fn least(&self) -> u128 {
        if self.count < MAX_SHARES {
            return 0;
        }
        self.all
            .iter()
            .map(|share| share.maximum)
            .min()
            .unwrap_or(0)
    }

    pub fn parts(&self) -> &[Share] {
        &self.all[..self.count]
    }

    pub fn parts_mut(&mut self) -> &mut [Share] {
        &mut self.all[..self.count]
    }

    /// Returns the total reserved and the total paid across all shares.
    pub fn totals(&self) -> (u128, u128) {
        let maxima = self.parts().iter().map(|share| share.maximum);
        let paid = self.parts().iter().map(|share| share.paid);
        (maxima.sum(), paid.sum())
    }
}

/// The key of a relation: the registrar and two principal IDs in ascending order.
pub type RelationKey = [Id16; 3];

impl GrantLife {
    pub fn open() -> Self {
        Self {
            status: GrantStatus::Open,
            ended_at_ns: 0,
            settled_at_ns: 0,
        }
    }
}
