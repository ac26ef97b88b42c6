//! Kernel methods that collect and search entries of the account history index.

use crate::format::Id16;
use crate::history::{Chunk, Search};
use crate::kernel::rows::Slot;
use crate::kernel::rules::kernel::Kernel;

/// Error: the kernel has applied records that the history index is missing.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "the history index ends at sequence number {indexed}, but the state is already at \
     {state}"
)]
pub struct HistoryGap {
    pub indexed: u64,
    pub state: u64,
}

impl Kernel {
    /// Starts collecting history index entries at sequence number `since`.
    ///
    /// `chunk_first` is the start of the chunk that contains `since`. A chunk ends with the first
    /// block that brings it to `chunk_records` records.
    ///
    /// # Errors
    /// [`HistoryGap`] if the kernel is already past `since`.
    pub fn start_history(
        &mut self,
        chunk_first: u64,
        since: u64,
        chunk_records: u64,
    ) -> Result<(), HistoryGap> {
        let state = self.state.next_sequence;
        if since < state || chunk_first > since {
            return Err(HistoryGap {
                indexed: since,
                state,
            });
        }
        self.state.gather.start(chunk_first, since, chunk_records);
        Ok(())
    }

    /// Returns the first sequence number whose history index entries are still in the kernel's
    /// memory.
    pub fn history_first(&self) -> u64 {
        let first = self.state.gather.first_sequence();
        first.unwrap_or(self.state.next_sequence)
    }

    /// Returns whether the current history chunk is complete.
    pub fn is_history_full(&self) -> bool {
        self.state.gather.is_full(self.state.next_sequence)
    }

    /// Removes and returns the history index entries collected since the last call, if any.
    pub fn take_history(&mut self) -> Option<Chunk> {
        self.state.gather.take(self.state.next_sequence)
    }

    /// Returns the slots of the accounts in whose histories the records from `low` to `high`
    /// (exclusive) appear, with repeats. Returns `None` if their postings were already taken.
    pub fn affected_slots(&self, low: u64, high: u64) -> Option<Vec<Slot>> {
        self.state.gather.slots_between(low, high)
    }

    pub fn account_ids(&self, slots: &[Slot]) -> Vec<Id16> {
        let id_of = |&slot: &Slot| self.state.accounts.get(slot).id;
        slots.iter().map(id_of).collect()
    }

    /// Returns an account's slot, which is stable for the lifetime of this kernel.
    pub fn account_slot(&self, account: Id16) -> Option<Slot> {
        self.state.accounts.find(account)
    }

    /// Searches the history index entries still in memory and returns [`Self::history_first`].
    ///
    /// An oldest-first search finds nothing here until it has covered all earlier records.
    pub fn search_history(&self, search: &mut Search) -> u64 {
        let first = self.history_first();
        let misses_some = !search.is_newest_first() && search.low() < first;
        if let (Some(slot), false) = (self.account_slot(*search.account()), misses_some) {
            self.state.gather.search(slot, search);
        }
        first
    }

    /// Returns up to `limit` account IDs of a principal, sorted. Scans all accounts.
    pub fn accounts_of(&self, principal: Id16, limit: usize) -> Vec<Id16> {
        let Some(owner) = self.state.principals.find(principal) else {
            return Vec::new();
        };
        let rows = self.state.accounts.rows();
        let own = rows.filter(|account| account.owner == owner);
        let mut ids: Vec<Id16> = own.map(|account| account.id).take(limit).collect();
        ids.sort_unstable();
        ids
    }
}
