//! All tables of the state, as data. The files beside this one change them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use hashbrown::{HashMap, HashSet};

use super::gather::Gather;
use super::journal::Journal;
use crate::format::rows::{ChangeOverRow, DestinationRow, NodeRow, QuorumRow, ReferenceWindowRow};
use crate::format::{Hash32, Id16, NameKind, Rules};
use crate::kernel::rows::window::Window;
use crate::kernel::rows::{
    Account, Card, CardMemory, Channel, Claim, Correction, Dispute, Exchange, Grant, Hold, Key,
    Limit, LimitKey, List, LiveId, Mandate, Mark, Name, Netting, Order, PriceLine, Principal,
    Quote, Recoveries, Reference, RelationKey, Roll, Schedule, Shares, Slot, Table, Terms, Unit,
    Zone,
};

/// All tables of format.md section 10, with what is derived from them.
#[derive(Default)]
pub struct State {
    pub next_sequence: u64,
    pub min_next_timestamp_ns: u64,
    /// Those in force.
    pub rules: Rules,
    /// The version that blocks name; newer than that in force until the operators in office agree.
    pub log_version: u16,
    /// First sequence number of the first block that named it; 0 for that of the genesis.
    pub changed_over_at: u64,
    /// When version 3 came into force, if the ledger began with an older one.
    pub third_version: Option<ChangeOverRow>,
    pub principals: Table<Principal>,
    pub keys: Table<Key>,
    pub names: Table<Name>,
    pub units: Table<Unit>,
    pub accounts: Table<Account>,
    pub holds: Table<Hold>,
    pub channels: Table<Channel>,
    pub cards: Table<Card>,
    pub price_lines: Table<PriceLine>,
    pub terms: Table<Terms>,
    pub destinations: Table<DestinationRow>,
    pub live_ids: Window<LiveId>,
    pub references: Window<Reference>,
    /// How long these are remembered, where an order has changed that.
    pub reference_window: Option<ReferenceWindowRow>,
    /// By the sequence number of the cited record, which is also the order of its time.
    pub corrections: BTreeMap<u64, Correction>,
    pub disputes: BTreeMap<u64, Dispute>,
    pub limits: BTreeMap<LimitKey, Limit>,
    /// (principal, limit) of every limit.
    pub limit_owners: BTreeSet<(Slot, LimitKey)>,
    /// By hold or channel, and limit.
    pub marks: BTreeMap<(Id16, LimitKey), Mark>,
    pub zones: BTreeMap<Id16, Zone>,
    /// (principal, cited record) of both sides of every dispute.
    pub dispute_parties: BTreeSet<(Slot, u64)>,
    pub mandates: Table<Mandate>,
    pub quotes: Table<Quote>,
    /// Quotes in the order of (moment after which they are expired, id).
    pub quote_ends: Schedule,
    pub exchanges: Table<Exchange>,
    /// Exchange quotes in the order of (moment after which they are over, id).
    pub exchange_ends: Schedule,
    /// Mandates in the order of (moment from which they are over, id).
    pub mandate_ends: Schedule,
    /// Deferred units with their members, windows and pairs.
    pub netting: BTreeMap<Slot, Netting>,
    pub claims: BTreeMap<Id16, Claim>,
    /// How many claims are open between two accounts: (payer, payee), and (payee, payer).
    pub open_claims: BTreeMap<(Slot, Slot, bool), u32>,
    /// Paid and waived claims by (moment, id).
    pub ended_claims: BTreeSet<(u64, Id16)>,
    pub recoveries: Recoveries,
    /// Table 35: the highest maximum debit, by the account of a deferred unit.
    pub admissions: BTreeMap<Id16, u128>,
    /// Table 37: the second halves of keys that made room for others.
    pub forgotten_keys: BTreeSet<Id16>,
    /// Orders that wait for signatures, by the sequence number of the first.
    pub awaited: BTreeMap<u64, Order>,
    /// By Raft id.
    pub nodes: BTreeMap<u64, NodeRow>,
    /// How many operators decide, where an order has changed that.
    pub quorum: Option<QuorumRow>,
    /// TLS authorities by the hash of their certificates, with the sequence numbers of the orders.
    pub authorities: BTreeMap<Hash32, u64>,
    /// Principals of operators, whether they have a key or not.
    pub operators: Vec<Slot>,
    /// (owner, name kind, hash of the text) of every name.
    pub name_texts: HashSet<(Slot, NameKind, Hash32)>,
    /// Units by symbol.
    pub symbols: HashMap<[u8; 16], Slot>,
    /// Open holds in the order in which they expire.
    pub expiries: Schedule,
    /// Ended holds in the order in which they ended, which is that of
    /// (ended_at_ns, expires_at_ns, id).
    pub ended: VecDeque<Slot>,
    /// Expired holds that limits still count, in the order of their expiry.
    pub in_grace: Schedule,
    /// Closing channels in the order in which they close.
    pub closings: Schedule,
    /// Closed channels in the order of (ended_at_ns, id).
    pub closed: Schedule,
    /// Drafts and superseded cards in the order of (moment after which they are forgotten, id).
    pub forgettable: Schedule,
    pub card_memory: CardMemory,
    pub lists: Table<List>,
    pub grants: Table<Grant>,
    pub shares: Table<Shares>,
    /// When each relation was stated.
    pub relations: BTreeMap<RelationKey, u64>,
    /// Open grants in the order in which they expire.
    pub grant_expiries: Schedule,
    /// Settled grants in the order of (settled_at_ns, id).
    pub settled: Schedule,
    /// ((number of the table, principal), id) of all whom a mandate, claim, grant, list or quote
    /// concerns. This and the next two are for reads alone.
    pub parties: BTreeSet<((u16, Slot), Id16)>,
    /// All accounts by their principals.
    pub accounts_of_owners: Roll,
    /// All accounts by their units.
    pub accounts_of_units: Roll,
    /// Members and disputes that this block's netting has looked at, by the issuers of their units;
    /// no part of the state.
    pub netted: HashMap<Slot, usize>,
    /// How often keys were looked for that make room for others, in this block, too.
    pub key_searches: HashMap<Slot, usize>,
    /// Records of this block; no part of the state.
    pub block_record_count: u32,
    /// Whether this block has changed a node or a TLS authority; no part of the state.
    pub has_new_nodes: bool,
    pub journal: Journal,
    /// What the history index gets to know; no part of the state.
    pub gather: Gather,
}

impl State {
    /// When the next hold or grant expires, channel closes or recovery takes effect.
    #[inline]
    pub fn next_due_ns(&self) -> u64 {
        let pinned = self.expiries.next_ns().min(self.closings.next_ns());
        let granted = pinned.min(self.grant_expiries.next_ns());
        granted.min(self.recoveries.next_ns())
    }

    /// Whether log time has passed this moment: the next record cannot have it.
    pub fn is_past(&self, moment_ns: u64) -> bool {
        moment_ns < self.min_next_timestamp_ns
    }

    /// What a priced hold was agreed on.
    pub fn terms_of(&self, hold: &Hold) -> Option<&Terms> {
        (hold.terms != Slot::MAX).then(|| self.terms.get(hold.terms))
    }

    /// Whom the payee of a hold is to pay on another ledger.
    #[inline]
    pub fn destination_of(&self, hold: &Hold) -> Option<&DestinationRow> {
        (hold.destination != Slot::MAX).then(|| self.destinations.get(hold.destination))
    }

    /// The principal of a payer's account.
    pub fn payer_principal(&mut self, payer: Slot) -> &mut Principal {
        let owner = self.accounts.get(payer).owner;
        self.principals.get_mut(owner)
    }
}
