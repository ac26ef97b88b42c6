//! The ledger's in-memory state, its mutations and its invariants.
//!
//! A rule first runs all its checks through shared references, then calls the mutating methods
//! here, which cannot fail. Each method keeps counters, schedules and indexes in sync with the rows
//! and, within an ATOMIC envelope, journals how to undo its change.

pub mod accounts;
pub mod balances;
pub mod cards;
pub mod claims;
pub mod corrections;
pub mod grants;
pub mod history_collector;
pub mod holds;
pub mod invariants;
pub mod issuers;
pub mod key_lineage;
pub mod key_revocation;
pub mod limits;
pub mod mandates;
pub mod netting;
pub mod nodes;
pub mod party_index;
pub mod proposals;
pub mod prune;
pub mod quotes;
pub mod recoveries;
pub mod rollback;
pub mod snapshot;
pub mod tables;
pub mod undo_journal;

pub use tables::State;
