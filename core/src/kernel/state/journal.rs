//! What an ATOMIC envelope must be able to take back.
//!
//! While the journal is on, each change of the state notes how to undo it, and `rollback.rs` does
//! so. Consumed ids and sweeps are not journalled: they happen before the journal is switched on.

use crate::format::rows::{NodeRow, QuorumRow, ReferenceWindowRow};
use crate::format::{Hash32, Id16, Key32};
use crate::kernel::rows::{
    Account, CardLife, Channel, Claim, ClosedWindow, Correction, Dispute, GrantLife, Hold, Key,
    Limit, LimitKey, Mandate, Mark, Member, OpenWindow, Order, Pairs, Place, Position, Recovery,
    RelationKey, SettledWindow, Shares, Slot, Zone,
};

/// One change, with what is needed to take it back.
pub enum Undo {
    PrincipalInserted(Slot),
    KeyInserted(Slot),
    KeyChanged(Slot, Key),
    /// Its place among the keys of its principal, and its row.
    KeyForgotten(usize, Key),
    NameInserted(Slot),
    UnitInserted(Slot),
    AccountInserted(Slot),
    AccountChanged(Slot, Account),
    HoldInserted(Slot),
    HoldChanged(Slot, Hold),
    Delivered(Slot),
    ChannelInserted(Slot),
    ChannelChanged(Slot, Channel),
    CardInserted(Slot),
    CardChanged(Slot, CardLife),
    PriceLineInserted(Slot),
    ReferenceInserted,
    /// None if there was no row.
    ReferenceWindowPut(Option<ReferenceWindowRow>),
    MandateInserted(Slot),
    MandateChanged(Slot, Mandate),
    QuoteInserted(Slot),
    /// What was agreed before, and the key that was known.
    QuoteAgreed(Slot, u128, Key32),
    ExchangeInserted(Slot),
    /// What was given before.
    ExchangeGiven(Slot, u128),
    /// By the sequence number of the cited record; None if there was no row.
    CorrectionPut(u64, Option<Correction>),
    /// Also since which window netting had waited for it.
    DisputePut(u64, Option<(Dispute, u64)>),
    LimitPut(LimitKey, Option<Limit>),
    /// Of a principal; by hold or channel, and limit.
    MarkPut(Slot, (Id16, LimitKey), Option<Mark>),
    ZonePut(Id16, Option<Box<Zone>>),
    /// Of a principal.
    RecoveryPut(Slot, Option<Recovery>),
    OrderPut(u64, Option<Order>),
    Nodes(NodesUndo),
    Netting(NettingUndo),
    Claim(ClaimUndo),
    Grant(GrantUndo),
}

/// A change of who runs the ledger; None if there was no row.
pub enum NodesUndo {
    /// By its Raft id.
    Node(u64, Option<Box<NodeRow>>),
    Quorum(Option<QuorumRow>),
    Authority(Hash32, Option<u64>),
}

/// A change of what a deferred unit nets.
pub enum NettingUndo {
    /// Of a unit's open window; 0 if there was no row.
    PairSet(Slot, (Place, Place), u128),
    MemberPut(Slot, Slot, Option<Member>),
    AdmissionPut(Id16, Option<u128>),
    WindowClosed(Slot, Box<OpenWindow>),
    /// The pairs of the open and of the closed window.
    RolledOver(Slot, Box<[Pairs; 2]>),
    PositionsSet(Slot, Vec<Position>),
    /// The window, and the settled one that was forgotten for it.
    WindowSettled(Slot, Box<ClosedWindow>, Option<SettledWindow>),
}

/// A change of what holds left owing.
pub enum ClaimUndo {
    /// By its id; None if there was no row.
    Put(Id16, Option<Claim>),
    /// What a hold had charged beyond, by the slot of its terms.
    BeyondSet(Slot, u128),
}

/// A change of grants, of the shares that they pay, and of what binds them.
pub enum GrantUndo {
    ListInserted(Slot),
    Inserted(Slot),
    Changed(Slot, GrantLife),
    SharesChanged(Slot, Shares),
    /// With the registrar.
    RelationInserted(RelationKey, Slot),
    /// With the registrar and when it was stated.
    RelationRemoved(RelationKey, Slot, u64),
}

/// The changes since `begin`, oldest first; nothing is noted while it is off.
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

    /// Keeps the changes.
    pub fn commit(&mut self) {
        self.is_on = false;
        self.changes.clear();
    }
}
