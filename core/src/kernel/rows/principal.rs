//! In-memory rows for principals, keys and names.

use super::table::{keyed, Row, Slot};
use crate::format::{Hash32, Id16, Key32, NameKind, PrincipalType, Scope};

/// An owner of keys and accounts, with the counters that enforce its caps.
#[derive(Debug, Clone, Default)]
pub struct Principal {
    pub id: Id16,
    pub kind: PrincipalType,
    pub registered_at: u64,
    /// The principal's keys, including revoked ones.
    pub keys: Vec<Slot>,
    pub account_count: u32,
    /// Number of open holds and channels as payer.
    pub pin_count: u32,
    /// Number of open holds as payee. No rule depends on it.
    pub incoming_hold_count: u32,
    pub name_count: u32,
    pub reference_count: u32,
    pub live_id_count: u32,
    /// Number of retained rate cards: drafts, published and superseded.
    pub card_count: u32,
    /// Number of price lines across all its rate cards.
    pub line_count: u32,
    /// Number of corrected payments in which this principal is the payee.
    pub correction_count: u32,
    /// Number of disputes as payer.
    pub dispute_count: u32,
    /// Number of mandates as payer.
    pub mandate_count: u32,
    /// The grants for which this principal is the grantee.
    pub grants: Vec<Slot>,
    pub list_count: u32,
    /// Number of related-party declarations that this principal has made.
    pub relation_count: u32,
    pub limit_count: u32,
    /// Number of entries that record what this principal's holds and channels count against
    /// spending limits.
    pub mark_count: u32,
    /// Number of retained price quotes that this principal has redeemed.
    pub quote_count: u32,
    /// Number of claims as payer, open or ended.
    pub claim_count: u32,
    /// Number of exchange quotes that this principal has issued and that are used but unexpired.
    pub exchange_count: u32,
}

#[derive(Debug, Clone, Copy)]
pub struct Key {
    pub key: Key32,
    pub principal: Slot,
    pub scope: Scope,
    pub revoked: bool,
    /// Whether the key's chain spends only in the units of its limits, if it has any. Only the
    /// first key of a chain has this mark.
    pub is_confined: bool,
    pub registered_at: u64,
    /// Expiry time, or 0 if the key never expires.
    pub until_ns: u64,
    /// Sequence number of the revocation, or 0 if not revoked.
    pub revoked_at: u64,
    /// The original key that this key replaced through one or more rotations, or `Slot::MAX` if
    /// this key is the original.
    pub line: Slot,
    /// The key that delegated to this key, identified by its original key if it has been rotated.
    ///
    /// `Slot::MAX` if this key was not delegated or is not the first in its own chain.
    pub parent: Slot,
}

/// A registered name. Only the hash of its text is stored.
#[derive(Debug, Clone, Copy)]
pub struct Name {
    pub id: Id16,
    pub owner: Slot,
    pub kind: NameKind,
    pub length: u16,
    pub text_hash: Hash32,
}

/// Needed to derive `Default` for [`Principal`].
impl Default for PrincipalType {
    fn default() -> Self {
        Self::Organisation
    }
}

keyed!(Principal, id: Id16);
keyed!(Key, key: Key32);
keyed!(Name, id: Id16);

impl Key {
    #[inline]
    pub fn is_active(&self, t: u64) -> bool {
        !self.revoked && (self.until_ns == 0 || self.until_ns > t)
    }

    /// Returns whether the key was created by rotation or delegation.
    #[inline]
    pub fn has_lineage(&self) -> bool {
        self.line != Slot::MAX || self.parent != Slot::MAX
    }
}
