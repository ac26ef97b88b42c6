//! The `State` type: all tables and their derived indexes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use hashbrown::{HashMap, HashSet};

use super::history_collector::Gather;
use super::undo_journal::Journal;
use crate::format::rows::{ChangeOverRow, DestinationRow, NodeRow, QuorumRow, ReferenceWindowRow};
use crate::format::{Hash32, Id16, NameKind, Rules};
use crate::kernel::rows::dedup_window::Window;
use crate::kernel::rows::{
    Account, Card, CardRetention, Channel, Claim, Consent, Correction, Dispute, Exchange, Grant,
    Hold, Key, Limit, LimitKey, List, LiveId, Mandate, Mark, Name, Netting, Order, PriceLine,
    Principal, Quote, Recoveries, Reference, RelationKey, Roll, Schedule, Shares, Slot, SortedMap,
    Table, Terms, TermsStore, Unit, Zone,
};

/// The ledger's state: the tables of format.md section 10 and their derived indexes.
#[derive(Default)]
pub struct State {
    pub next_sequence: u64,
    pub min_next_timestamp_ns: u64,
    pub rules: Rules,
    /// Rules version in the last block's header.
    ///
    /// It is newer than `rules` until the current operators approve the upgrade.
    pub log_version: u16,
    /// First sequence number under `log_version`, or 0 if it is still the genesis version.
    pub changed_over_at: u64,
    /// When rules version 3 took effect, if the ledger was upgraded to it.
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
    pub terms: TermsStore,
    pub destinations: Table<DestinationRow>,
    pub live_ids: Window<LiveId>,
    pub references: Window<Reference>,
    /// Retention settings for idempotency keys, if operators have changed them.
    pub reference_window: Option<ReferenceWindowRow>,
    /// Corrections, keyed by the original payment's sequence number and so ordered by payment time.
    pub corrections: SortedMap<u64, Correction>,
    pub disputes: SortedMap<u64, Dispute>,
    pub limits: SortedMap<LimitKey, Limit>,
    /// Index of limits by principal.
    pub limit_owners: BTreeSet<(Slot, LimitKey)>,
    /// The amount that each hold or channel counts against each limit, keyed by (hold or channel
    /// ID, limit).
    pub marks: SortedMap<(Id16, LimitKey), Mark>,
    pub zones: BTreeMap<Id16, Zone>,
    /// Index of disputes: (principal, cited sequence number) for both parties.
    pub dispute_parties: BTreeSet<(Slot, u64)>,
    pub mandates: Table<Mandate>,
    pub quotes: Table<Quote>,
    pub quote_ends: Schedule,
    pub exchanges: Table<Exchange>,
    pub exchange_ends: Schedule,
    pub mandate_ends: Schedule,
    /// Netting state by the slot of the deferred unit.
    pub netting: BTreeMap<Slot, Netting>,
    pub claims: SortedMap<Id16, Claim>,
    /// Number of open claims by (account, counterparty, whether the account is the payer).
    pub open_claims: BTreeMap<(Slot, Slot, bool), u32>,
    /// Ended claims by (end time, ID).
    pub ended_claims: BTreeSet<(u64, Id16)>,
    pub recoveries: Recoveries,
    /// By account ID, the issuer's upper bound on the maximum net debit that the account may choose
    /// in netting.
    pub admissions: SortedMap<Id16, u128>,
    /// The unused consents to become a unit's issuer.
    pub consents: SortedMap<Consent, ()>,
    /// The last 16 bytes of each pruned key, which prevent its reuse (table 37).
    pub forgotten_keys: SortedMap<Id16, ()>,
    /// Pending operator proposals, by the sequence number of their first signature.
    pub awaited: BTreeMap<u64, Order>,
    /// Nodes by Raft ID. Empty before rules version 3.
    pub nodes: BTreeMap<u64, NodeRow>,
    /// The operator quorum, if it has been changed since genesis.
    pub quorum: Option<QuorumRow>,
    /// Maps each TLS certificate authority's certificate hash to the sequence number of the record
    /// that added it.
    pub authorities: BTreeMap<Hash32, u64>,
    pub operators: Vec<Slot>,
    /// (owner, kind, text hash) of each name, to reject duplicates.
    pub name_texts: HashSet<(Slot, NameKind, Hash32)>,
    pub symbols: HashMap<[u8; 16], Slot>,
    /// Open holds by expiry.
    pub expiries: Schedule,
    /// Ended holds, sorted by (`ended_at_ns`, `expires_at_ns`, ID).
    pub ended: VecDeque<Slot>,
    /// Expired holds that can still be captured, and so still count against spending limits.
    pub in_grace: Schedule,
    /// Channels that are closing, ordered by their deadline for redeeming vouchers.
    pub closings: Schedule,
    /// Closed channels by closing time.
    pub closed: Schedule,
    /// Draft and superseded cards by the time after which they are pruned.
    pub forgettable: Schedule,
    pub card_memory: CardRetention,
    pub lists: Table<List>,
    pub grants: Table<Grant>,
    pub shares: Table<Shares>,
    /// The time at which each related-party declaration was made.
    pub relations: SortedMap<RelationKey, u64>,
    pub grant_expiries: Schedule,
    /// Ended grants with no funds left on hold, ordered by when they reached that state.
    pub settled: Schedule,
    /// Query-only index of mandate, claim, grant, list and quote IDs by (table, principal), and
    /// of open holds by (table, account).
    pub parties: BTreeSet<((u16, Slot), Id16)>,
    /// Query-only index of account IDs by owner.
    pub accounts_of_owners: Roll,
    /// Query-only index of account IDs by unit.
    pub accounts_of_units: Roll,
    /// By issuer, the number of members and disputes that netting has processed in the current
    /// block. Not persisted.
    pub netted: HashMap<Slot, usize>,
    /// By principal, the number of searches for an old key to prune in the current block. Not
    /// persisted.
    pub key_searches: HashMap<Slot, usize>,
    /// Number of records in the current block. Transient.
    pub block_record_count: u32,
    /// Whether the current block has changed a node or TLS authority. Transient.
    pub has_new_nodes: bool,
    pub journal: Journal,
    /// Collects entries for the account history index. Not part of the replicated state.
    pub gather: Gather,
}

impl State {
    /// Returns the earliest deadline of any hold, channel, grant or key recovery.
    #[inline]
    pub fn next_due_ns(&self) -> u64 {
        let pinned = self.expiries.next_ns().min(self.closings.next_ns());
        let granted = pinned.min(self.grant_expiries.next_ns());
        granted.min(self.recoveries.next_ns())
    }

    /// Returns whether a time is before the next block's earliest timestamp.
    pub fn is_past(&self, moment_ns: u64) -> bool {
        moment_ns < self.min_next_timestamp_ns
    }

    /// Returns a hold's pricing terms, or `None` if no rate card or quote prices the hold.
    #[inline]
    pub fn terms_of(&self, hold: &Hold) -> Option<Terms> {
        (hold.terms != Slot::MAX).then(|| self.terms.get(hold.terms))
    }

    #[inline]
    pub fn destination_of(&self, hold: &Hold) -> Option<&DestinationRow> {
        (hold.destination != Slot::MAX).then(|| self.destinations.get(hold.destination))
    }

    /// Returns the principal that owns an account, to update its counters.
    pub fn payer_principal(&mut self, payer: Slot) -> &mut Principal {
        let owner = self.accounts.get(payer).owner;
        self.principals.get_mut(owner)
    }
}
