//! A deterministic, sans-I/O Raft node built on raft-rs.
//!
//! The caller provides input (`tick`, `step`, `propose`, `read_index`, `fetched`), calls
//! [`RaftEngine::ready`] until it returns `None`, then calls [`RaftEngine::take_wants`]. For each
//! [`Ready`]:
//!
//! 1. Send `messages_now` immediately. A leader replicates in parallel with its own disk write
//!    (Raft thesis §10.2.1).
//! 2. Queue the entries and hard state for writing, in order of `number`.
//! 3. After they are synced, call `on_persist(number)` and only then send `messages_after_persist`.
//!    Votes and acknowledgements promise durability.
//! 4. Apply `committed` in order and call `advance_apply`.
//!
//! `ready` moves the entries to the in-memory tail (`advance_append_async`), so any number of
//! Readies can wait for the disk at once. If a later write overwrites an earlier one,
//! [`super::pending_writes`] decides what `on_persist` may report.
//!
//! **Election timeouts** are drawn from the caller's seed at each term or role change, replacing
//! raft-rs's random ones, so the same inputs always give the same run.
//!
//! **Panics** indicate a violated invariant (a lost disk or a bug). The process must then exit.

use bytes::Bytes;
use raft::eraftpb::{ConfState, Entry, HardState, Message, MessageType};
use raft::{RawNode, StateRole};
use slog::{o, Discard, Logger};

use super::frame::FrameError;
use super::limits::*;
use super::message_checks::{admit, Verdict};
use super::pending_writes::Writes;
use super::read_contexts::ReadContexts;
use super::setup::{invalid, Refusal, Setup};
use super::store::LogStore;

/// A batch of Raft output: state to persist, messages to send, entries to apply.
#[derive(Debug)]
pub struct Ready {
    /// Consecutive batch number, to pass to [`RaftEngine::on_persist`].
    pub number: u64,
    /// Whether the batch must be fsynced before it counts as persisted.
    ///
    /// False if only the commit index changed, which can be saved with the next write.
    pub must_sync: bool,
    /// The term, vote and commit index, if any of them changed.
    pub hard_state: Option<HardState>,
    /// Entries to append to the log.
    pub entries: Vec<Entry>,
    /// If set, delete the log from this index before appending.
    pub truncate_from: Option<u64>,
    /// Messages that can be sent before the batch is persisted.
    pub messages_now: Vec<Message>,
    /// Messages to send only after the batch is persisted.
    pub messages_after_persist: Vec<Message>,
    /// Committed entries to apply in order. Each is returned once per process run.
    pub committed: Vec<Entry>,
    /// (index, context) of each read that can be served once `index` is applied.
    pub read_states: Vec<(u64, Bytes)>,
    /// (leader or 0, role), if either changed.
    pub soft_state: Option<(u64, StateRole)>,
}

pub struct RaftEngine {
    pub(super) raw: RawNode<LogStore>,
    reads: ReadContexts,
    cache_bytes: u64,
    writes: Writes,
    ready_number: u64,
    persisted_number: u64,
    /// Number of the last `Ready` that changed the term or vote.
    vote_number: u64,
    vote_handed_out: (u64, u64),
    commit_handed_out: u64,
    campaigns: bool,
    seed: u64,
    draws: u64,
    drawn_for: (u64, StateRole),
}

/// The SplitMix64 mixing function (Steele, Lea and Flood, OOPSLA 2014).
fn mix(mut word: u64) -> u64 {
    word = word.wrapping_add(0x9e37_79b9_7f4a_7c15);
    word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    word ^ (word >> 31)
}

impl RaftEngine {
    /// Creates a node from its persisted state and settings.
    ///
    /// # Errors
    ///
    /// [`Refusal::Invalid`] if `setup` is inconsistent.
    pub fn new(setup: Setup) -> Result<Self, Refusal> {
        setup.check()?;
        let config = setup.config();
        let hard_state = HardState {
            term: setup.term,
            vote: setup.vote,
            commit: setup.commit.max(setup.applied),
            ..HardState::default()
        };
        let members = ConfState::from((setup.voters, setup.learners));
        let store = LogStore::new(
            hard_state,
            members,
            setup.term_runs,
            setup.last_index,
            setup.tail,
        )
        .map_err(Refusal::Invalid)?;
        let raw = RawNode::new(&config, store, &Logger::root(Discard, o!()))
            .map_err(|error| Refusal::Invalid(error.to_string()))?;
        let mut engine = Self {
            raw,
            reads: ReadContexts::new(setup.id, setup.nonce),
            cache_bytes: setup.cache_bytes,
            writes: Writes::default(),
            ready_number: 0,
            persisted_number: 0,
            vote_number: 0,
            vote_handed_out: (setup.term, setup.vote),
            commit_handed_out: setup.applied,
            campaigns: true,
            seed: mix(setup.seed ^ mix(setup.id)),
            draws: 0,
            drawn_for: (setup.term, StateRole::Follower),
        };
        engine.draw_timeout();
        Ok(engine)
    }

    fn draw_timeout(&mut self) {
        let base = self.raw.raft.election_timeout();
        let extra = (mix(self.seed ^ self.draws) % base as u64) as usize;
        self.draws += 1;
        self.drawn_for = (self.raw.raft.term, self.raw.raft.state);
        self.raw.raft.set_randomized_election_timeout(base + extra);
    }

    /// After a term or role change, redraws the timeout and drops a non-leader's fetches.
    ///
    /// Call this after anything that may change the term or role.
    pub(super) fn settle(&mut self) {
        if self.drawn_for != (self.raw.raft.term, self.raw.raft.state) {
            self.draw_timeout();
            if self.raw.raft.state != StateRole::Leader {
                self.raw.mut_store().clear_wants();
            }
        }
    }

    /// Returns whether this node may start an election now.
    ///
    /// A learner may not, but raft-rs checks that only on a timeout. A single voter elects itself
    /// in one call, and raft-rs requires its log to be durable by then.
    fn may_campaign(&self) -> bool {
        let raft = &self.raw.raft;
        let durable = raft.raft_log.persisted == raft.raft_log.last_index();
        self.campaigns && raft.promotable() && (durable || !raft.prs().is_singleton())
    }

    fn vote_durable(&self) -> bool {
        self.vote_handed_out == (self.raw.raft.term, self.raw.raft.vote)
            && self.vote_number <= self.persisted_number
    }

    pub fn tick(&mut self) {
        if self.is_leader() || self.may_campaign() {
            self.raw.tick();
            self.settle();
        } else {
            // Time must still advance, so that a silent leader's lease expires. Otherwise this node
            // would never vote for a successor.
            let raft = &mut self.raw.raft;
            raft.election_elapsed = raft.election_elapsed.saturating_add(1);
        }
    }

    /// Sets whether this node may start elections. It can always vote.
    pub fn allow_campaigns(&mut self, allowed: bool) {
        self.campaigns = allowed;
    }

    /// Becomes a follower, keeping the current term and vote.
    pub fn step_down(&mut self) {
        if self.raw.raft.state != StateRole::Follower {
            let term = self.raw.raft.term;
            self.raw.raft.become_follower(term, 0);
            self.settle();
        }
    }

    /// Processes a message from the authenticated peer `sender`.
    ///
    /// # Errors
    ///
    /// [`FrameError`] if a correct peer would never send it. The state is then unchanged.
    pub fn step(&mut self, sender: u64, mut message: Message) -> Result<(), FrameError> {
        let verdict = admit(&self.raw.raft, sender, self.vote_durable(), &mut message)?;
        let forces_campaign = message.get_msg_type() == MessageType::MsgTimeoutNow;
        if verdict == Verdict::Ignore || (forces_campaign && !self.may_campaign()) {
            return Ok(());
        }
        let outcome = self.raw.step(message);
        self.settle();
        outcome.map_err(|error| FrameError::new("raft", error.to_string()))
    }

    /// Appends a payload to the leader's log and returns its (term, index).
    ///
    /// # Errors
    ///
    /// [`Refusal::NotLeader`], [`Refusal::ProposalDropped`], or [`Refusal::Invalid`] if the payload
    /// is empty (reserved for Raft's no-op) or exceeds [`MAX_PAYLOAD_BYTES`].
    pub fn propose(&mut self, payload: Bytes) -> Result<(u64, u64), Refusal> {
        if payload.is_empty() || payload.len() > MAX_PAYLOAD_BYTES {
            return invalid(format!(
                "payload of {} bytes is empty or too large",
                payload.len()
            ));
        }
        self.require_leader()?;
        if self.raw.raft.lead_transferee.is_some() {
            return Err(Refusal::ProposalDropped("leadership is being transferred"));
        }
        let entry = Entry {
            data: payload,
            ..Entry::default()
        };
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgPropose);
        message.from = self.raw.raft.id;
        message.set_entries(vec![entry].into());
        self.raw
            .raft
            .step(message)
            .map_err(|_| Refusal::ProposalDropped("too many uncommitted bytes"))?;
        Ok((self.raw.raft.term, self.raw.raft.raft_log.last_index()))
    }

    fn require_leader(&self) -> Result<(), Refusal> {
        if self.is_leader() {
            Ok(())
        } else {
            Err(Refusal::NotLeader(self.raw.raft.leader_id))
        }
    }

    /// Requests a read index. The result appears in [`Ready::read_states`].
    ///
    /// Requests can be lost, so the caller retries after a timeout and after each leader change.
    ///
    /// # Errors
    ///
    /// [`Refusal::NoLeader`], [`Refusal::ReadNotReady`], or [`Refusal::Invalid`] if the context
    /// exceeds [`MAX_READ_CONTEXT_BYTES`].
    pub fn read_index(&mut self, context: &[u8]) -> Result<(), Refusal> {
        if context.len() > MAX_READ_CONTEXT_BYTES {
            return invalid(format!(
                "read context of {} bytes is too large",
                context.len()
            ));
        }
        let raft = &self.raw.raft;
        if raft.leader_id == 0 {
            return Err(Refusal::NoLeader);
        }
        if self.is_leader() && !raft.commit_to_current_term() {
            return Err(Refusal::ReadNotReady("nothing committed in this term"));
        }
        if raft.pending_read_count() >= MAX_PENDING_READS {
            return Err(Refusal::ReadNotReady("too many pending reads"));
        }
        let wrapped = self.reads.wrap(context);
        self.raw.read_index(wrapped);
        Ok(())
    }

    /// Starts a leadership transfer, which is aborted after one election timeout.
    ///
    /// # Errors
    ///
    /// [`Refusal::NotLeader`], or [`Refusal::Invalid`] if `to` is not another voter.
    pub fn transfer_leader(&mut self, to: u64) -> Result<(), Refusal> {
        self.require_successor(to)?;
        self.raw.transfer_leader(to);
        self.settle();
        Ok(())
    }

    /// Asks voter `to` to start an election immediately, even if its log is behind.
    ///
    /// For a leader whose last entries no follower accepts. A normal transfer would wait for them.
    ///
    /// # Errors
    ///
    /// As for [`RaftEngine::transfer_leader`].
    pub fn nominate(&mut self, to: u64) -> Result<(), Refusal> {
        self.require_successor(to)?;
        self.raw.raft.send_timeout_now(to);
        Ok(())
    }

    fn require_successor(&self, to: u64) -> Result<(), Refusal> {
        self.require_leader()?;
        if to == self.raw.raft.id || !self.raw.raft.prs().conf().voters().contains(to) {
            return invalid(format!("node {to} is not another voter"));
        }
        Ok(())
    }

    /// Starts an election without waiting for the timeout, if this node may campaign.
    pub fn campaign(&mut self) {
        if self.may_campaign() {
            // raft-rs never returns an error for a campaign.
            let _ = self.raw.campaign();
            self.settle();
        }
    }

    /// Reports lost messages to a peer, which switches it to probe mode.
    pub fn report_unreachable(&mut self, id: u64) {
        self.raw.report_unreachable(id);
    }

    pub fn has_ready(&self) -> bool {
        self.raw.has_ready()
    }

    /// Returns the next batch of Raft output, or `None` if there is none.
    pub fn ready(&mut self) -> Option<Ready> {
        if !self.raw.has_ready() {
            return None;
        }
        let mut from_raft = self.raw.ready();
        let entries = from_raft.take_entries();
        let store = self.raw.mut_store();
        let first = entries.first().map(|entry| entry.index);
        let truncate_from = first.filter(|first| *first <= store.last());
        store.append(&entries);
        let reads = &self.reads;
        let ready = Ready {
            number: from_raft.number(),
            must_sync: from_raft.must_sync(),
            hard_state: from_raft.hs().cloned(),
            truncate_from,
            messages_now: from_raft.take_messages(),
            messages_after_persist: from_raft.take_persisted_messages(),
            committed: from_raft.take_committed_entries(),
            read_states: from_raft
                .take_read_states()
                .into_iter()
                .filter_map(|state| Some((state.index, reads.unwrap(state.request_ctx)?)))
                .collect(),
            soft_state: from_raft.ss().map(|soft| (soft.leader_id, soft.raft_state)),
            entries,
        };
        self.raw.advance_append_async(from_raft);
        self.track_ready(&ready);
        Some(ready)
    }

    fn track_ready(&mut self, ready: &Ready) {
        self.ready_number = ready.number;
        if let (Some(first), Some(last)) = (ready.entries.first(), ready.entries.last()) {
            self.writes.begin(ready.number, first.index, last.index);
        }
        if let Some(state) = &ready.hard_state {
            if self.vote_handed_out != (state.term, state.vote) {
                self.vote_handed_out = (state.term, state.vote);
                self.vote_number = ready.number;
            }
        }
        if let Some(entry) = ready.committed.last() {
            self.commit_handed_out = entry.index;
        }
    }

    /// Reports that all batches up to `number` are durable.
    ///
    /// # Errors
    ///
    /// [`Refusal::Invalid`] if `number` decreases or was never returned by `ready`.
    pub fn on_persist(&mut self, number: u64) -> Result<(), Refusal> {
        if number < self.persisted_number || number > self.ready_number {
            return invalid(format!(
                "persisted number {number} is outside [{}, {}]",
                self.persisted_number, self.ready_number
            ));
        }
        self.persisted_number = number;
        if let Some(reportable) = self.writes.finish(number) {
            self.raw.on_persist_ready(reportable);
        }
        Ok(())
    }

    /// Reports that all entries up to `index` have been applied.
    ///
    /// # Errors
    ///
    /// [`Refusal::Invalid`] if `index` decreases or was not returned as committed.
    pub fn advance_apply(&mut self, index: u64) -> Result<(), Refusal> {
        let applied = self.raw.raft.raft_log.applied;
        if index < applied || index > self.commit_handed_out {
            return invalid(format!(
                "applied index {index} is outside [{applied}, {}]",
                self.commit_handed_out
            ));
        }
        self.raw.advance_apply_to(index);
        Ok(())
    }

    /// Evicts applied entries up to `index` and returns the first index still in memory.
    ///
    /// The newest `cache_bytes` of entries are kept.
    pub fn trim(&mut self, index: u64) -> u64 {
        let limit = index.min(self.raw.raft.raft_log.applied);
        let keep = self.cache_bytes;
        self.raw.mut_store().trim(limit, keep)
    }

    /// Overrides the election timeout until the term or role next changes.
    ///
    /// # Errors
    ///
    /// [`Refusal::Invalid`] if `ticks` is outside `[election_tick, 2 * election_tick)`.
    pub fn set_election_timeout(&mut self, ticks: usize) -> Result<(), Refusal> {
        let base = self.raw.raft.election_timeout();
        if !(base..2 * base).contains(&ticks) {
            return invalid(format!(
                "election timeout of {ticks} ticks is outside [{base}, {})",
                2 * base
            ));
        }
        self.raw.raft.set_randomized_election_timeout(ticks);
        Ok(())
    }

    /// Returns the term of the entry at `index`, or `None` past the end of the log.
    pub fn term_at(&self, index: u64) -> Option<u64> {
        let log = &self.raw.raft.raft_log;
        if index > log.last_index() {
            return None;
        }
        log.term(index).ok()
    }

    pub fn is_leader(&self) -> bool {
        self.raw.raft.state == StateRole::Leader
    }

    pub fn raft(&self) -> &raft::Raft<LogStore> {
        &self.raw.raft
    }

    pub fn store_mut(&mut self) -> &mut LogStore {
        self.raw.mut_store()
    }
}

#[cfg(test)]
#[path = "engine_tests.rs"]
mod tests;
