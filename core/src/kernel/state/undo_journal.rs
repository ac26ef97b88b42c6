//! The undo journal that allows an atomic envelope to be rolled back.
//!
//! While the journal is on, every state change records how to undo it, and `rollback.rs` applies
//! those entries. Envelope IDs and expiry sweeps are not journaled, because they are handled before
//! the journal is switched on.

use crate::format::rows::{NodeRow, QuorumRow, ReferenceWindowRow};
use crate::format::{Hash32, Id16, Key32};
use crate::kernel::rows::{
    Account, CardLife, Channel, Claim, ClosedWindow, Consent, Correction, Dispute, GrantLife, Hold,
    Key, Limit, LimitKey, Mandate, Mark, Member, OpenWindow, Order, Pairs, Place, Position,
    Recovery, RelationKey, SettledWindow, Shares, Slot, Unit, Zone,
};

pub enum Undo {
    PrincipalInserted(Slot),
    KeyInserted(Slot),
    KeyChanged(Slot, Key),
    /// The key's index in its principal's key list, and the key.
    KeyForgotten(usize, Key),
    NameInserted(Slot),
    UnitInserted(Slot),
    AccountInserted(Slot),
    AccountChanged(Slot, Account),
    HoldInserted(Slot),
    HoldChanged(Slot, Hold),
    /// An expired hold whose grace period was ended early.
    GraceEnded(Slot),
    Delivered(Slot),
    ChannelInserted(Slot),
    ChannelChanged(Slot, Channel),
    CardInserted(Slot),
    CardChanged(Slot, CardLife),
    PriceLineInserted(Slot),
    ReferenceInserted,
    ReferenceWindowPut(Option<ReferenceWindowRow>),
    MandateInserted(Slot),
    MandateChanged(Slot, Mandate),
    QuoteInserted(Slot),
    /// The quote's slot, previous used amount and previous key.
    QuoteAgreed(Slot, u128, Key32),
    ExchangeInserted(Slot),
    /// The exchange quote's slot and previous used amount.
    ExchangeGiven(Slot, u128),
    /// The cited sequence number and the previous row.
    CorrectionPut(u64, Option<Correction>),
    /// The cited sequence number, and the previous row with its netting window.
    DisputePut(u64, Option<(Dispute, u64)>),
    LimitPut(LimitKey, Option<Limit>),
    /// The payer's principal, the (hold or channel ID, limit) key, and the previous amount counted
    /// against that limit.
    MarkPut(Slot, (Id16, LimitKey), Option<Mark>),
    ZonePut(Id16, Option<Box<Zone>>),
    /// The principal and its previous pending recovery.
    RecoveryPut(Slot, Option<Recovery>),
    OrderPut(u64, Option<Order>),
    Nodes(NodesUndo),
    Issuer(IssuerUndo),
    Netting(NettingUndo),
    Claim(ClaimUndo),
    Grant(GrantUndo),
}

pub enum IssuerUndo {
    UnitChanged(Slot, Unit),
    ConsentInserted(Consent),
    ConsentRemoved(Consent),
    /// The unit and its former issuer.
    Replaced(Slot, Slot),
}

pub enum NodesUndo {
    /// The Raft ID and the previous row.
    Node(u64, Option<Box<NodeRow>>),
    Quorum(Option<QuorumRow>),
    Authority(Hash32, Option<u64>),
}

/// Undo entries for netting. A leading `Slot` is the deferred unit.
pub enum NettingUndo {
    /// The unit, the (debtor, creditor) indexes and the previous debt.
    PairSet(Slot, (Place, Place), u128),
    MemberPut(Slot, Slot, Option<Member>),
    AdmissionPut(Id16, Option<u128>),
    WindowClosed(Slot, Box<OpenWindow>),
    /// The unit, and the previous debts of the open and the closed window.
    RolledOver(Slot, Box<[Pairs; 2]>),
    PositionsSet(Slot, Vec<Position>),
    /// The unit, the window that was settled, and the oldest settled window if it was evicted to
    /// make room.
    WindowSettled(Slot, Box<ClosedWindow>, Option<SettledWindow>),
}

pub enum ClaimUndo {
    /// The claim's ID and previous row.
    Put(Id16, Option<Claim>),
    /// The slot of a hold's pricing terms, and the previous total charged in excess of the hold.
    BeyondSet(Slot, u128),
}

pub enum GrantUndo {
    ListInserted(Slot),
    Inserted(Slot),
    Changed(Slot, GrantLife),
    SharesChanged(Slot, Shares),
    /// The key of a related-party declaration, and the principal that made it.
    RelationInserted(RelationKey, Slot),
    /// The key of a related-party declaration, the principal that made it, and when it was made.
    RelationRemoved(RelationKey, Slot, u64),
}

/// The undo entries recorded since `begin`, oldest first. Nothing is recorded before `begin` or
/// after a commit or rollback.
#[derive(Default)]
pub struct Journal {
    pub(super) is_on: bool,
    pub(super) changes: Vec<Undo>,
}

impl Journal {
    #[inline]
    pub fn note(&mut self, undo: impl FnOnce() -> Undo) {
        if self.is_on {
            self.changes.push(undo());
        }
    }

    pub fn begin(&mut self) {
        self.is_on = true;
    }

    /// Keeps the changes and stops journaling.
    pub fn commit(&mut self) {
        self.is_on = false;
        self.changes.clear();
    }
}
