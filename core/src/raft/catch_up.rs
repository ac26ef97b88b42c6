//! Catches up lagging followers with log entries that the caller reads from disk.
//!
//! When raft-rs needs entries below the in-memory tail, it gets "temporarily unavailable" and
//! retries on every heartbeat response and proposal. The store records one request (a *want*) per
//! start index. The caller reads the range from disk once, and the result serves every follower in
//! that range. The entries are held only for that call and never join the tail.

use raft::eraftpb::{Entry, EntryType};

use super::engine::RaftEngine;
use super::limits::FETCH_BYTES;
use super::setup::{invalid, Refusal};
use super::store::Want;

impl RaftEngine {
    /// Returns the new requests to read log entries from disk, each with the ID of a follower that
    /// needs the entries.
    ///
    /// Each is returned once and stays open until [`RaftEngine::fetched`] is called for it.
    pub fn take_wants(&mut self) -> Vec<(Want, u64)> {
        let wants = self.raw.mut_store().take_wants();
        let peers = self.raw.raft.prs();
        let waiting = |low: u64| {
            let ids = peers.iter().filter(|(_, peer)| peer.next_idx == low);
            ids.map(|(id, _)| *id).min().unwrap_or(0)
        };
        wants.into_iter().map(|w| (w, waiting(w.low))).collect()
    }

    /// Sends entries read from disk to the followers that need them.
    ///
    /// `low` identifies the request. Pass no entries if the read failed.
    ///
    /// # Errors
    ///
    /// [`Refusal::Invalid`] if the entries do not match the log from `low`, or exceed
    /// [`FETCH_BYTES`].
    pub fn fetched(&mut self, low: u64, entries: Vec<Entry>) -> Result<(), Refusal> {
        self.raw.mut_store().close_want(low);
        let store = self.raw.store();
        let mut bytes = 0;
        for (expected, entry) in (low..).zip(&entries) {
            let fits = entry.index == expected && store.term_of(expected) == Some(entry.term);
            if !fits || entry.get_entry_type() != EntryType::EntryNormal {
                return invalid(format!(
                    "fetched entry ({}, term {}) does not match the log at index \
                         {expected}",
                    entry.index, entry.term
                ));
            }
            bytes += entry.data.len() as u64;
        }
        if entries.len() > 1 && bytes > FETCH_BYTES {
            return invalid(format!(
                "fetched entries total {bytes} bytes, which exceeds the limit"
            ));
        }
        let Some(last) = entries.last().map(|entry| entry.index) else {
            return Ok(());
        };
        if self.is_leader() {
            self.raw.mut_store().set_slot(entries);
            for id in self.peers_waiting_in(low, last) {
                self.feed(id);
            }
            self.raw.mut_store().set_slot(Vec::new());
        }
        Ok(())
    }

    fn peers_waiting_in(&self, low: u64, last: u64) -> Vec<u64> {
        let raft = &self.raw.raft;
        let mut ids: Vec<u64> = raft
            .prs()
            .iter()
            .filter(|(id, peer)| **id != raft.id && (low..=last).contains(&peer.next_idx))
            .map(|(id, _)| *id)
            .collect();
        ids.sort_unstable();
        ids
    }

    /// Sends AppendEntries messages to a follower until it is paused, is caught up, or needs
    /// entries from disk.
    fn feed(&mut self, id: u64) {
        let last = self.raw.raft.raft_log.last_index();
        while let Some(peer) = self.raw.raft.prs().get(id) {
            let next = peer.next_idx;
            if peer.is_paused() || next > last {
                return;
            }
            self.raw.raft.send_append(id);
            let moved = self.raw.raft.prs().get(id).map(|peer| peer.next_idx);
            if moved == Some(next) {
                return; // a disk read was requested, or a probe is in flight
            }
        }
    }
}
