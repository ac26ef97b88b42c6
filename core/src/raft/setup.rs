//! The Raft engine's startup settings and its error type.

use raft::eraftpb::Entry;
use raft::{Config, ReadOnlyOption};

use super::limits::*;

/// The persisted state and settings from which a Raft node starts.
#[derive(Debug, Clone)]
pub struct Setup {
    /// This node's nonzero Raft ID.
    pub id: u64,
    /// IDs of the voting members as of `applied`.
    ///
    /// This node need not be a member: a new node may not have seen its own addition yet, and a
    /// removed node may still have to vote.
    pub voters: Vec<u64>,
    pub learners: Vec<u64>,
    pub term: u64,
    /// Persisted vote in `term`, or 0.
    pub vote: u64,
    /// Persisted commit index. Raised to `applied` if lower.
    pub commit: u64,
    pub applied: u64,
    /// (first index, term) of each term in the log, ascending.
    pub term_runs: Vec<(u64, u64)>,
    /// Index of the last entry, or 0 for an empty log.
    pub last_index: u64,
    /// The end of the log, including at least all entries above `applied`.
    pub tail: Vec<Entry>,
    /// Minimum election timeout `t` in ticks. The actual timeout is drawn from `t..2t`.
    pub election_tick: usize,
    pub heartbeat_tick: usize,
    /// Maximum number of unacknowledged appends per follower.
    pub max_inflight_msgs: usize,
    /// Maximum bytes of entries per append.
    pub max_size_per_msg: u64,
    /// Limit on uncommitted bytes above which proposals are dropped.
    pub max_uncommitted_bytes: u64,
    /// Bytes of applied entries kept in memory for slightly lagging followers.
    pub cache_bytes: u64,
    /// Seed for the election timeouts, mixed with `id`.
    pub seed: u64,
    /// A number unique to this process run, so that old read responses never match.
    pub nonce: u64,
}

/// The reason why the engine rejected a call. These are expected errors.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// This node is not the leader. Holds the leader's ID, or 0 if unknown.
    #[error("this node is not the leader (leader: {0})")]
    NotLeader(u64),
    /// The proposal was not appended.
    #[error("proposal dropped: {0}")]
    ProposalDropped(&'static str),
    #[error("no leader is known")]
    NoLeader,
    /// The leader has not committed in its term yet, or has too many pending reads.
    #[error("reads are not possible yet: {0}")]
    ReadNotReady(&'static str),
    /// An argument is invalid in the current state.
    #[error("{0}")]
    Invalid(String),
}

pub(super) fn invalid<T>(text: impl Into<String>) -> Result<T, Refusal> {
    Err(Refusal::Invalid(text.into()))
}

impl Setup {
    /// Checks that the settings are within limits and consistent with the log.
    pub(super) fn check(&self) -> Result<(), Refusal> {
        let mut members: Vec<u64> = self.voters.iter().chain(&self.learners).copied().collect();
        members.sort_unstable();
        let unique = members.windows(2).all(|pair| pair[0] != pair[1]);
        if !unique || self.voters.is_empty() || members.contains(&0) {
            return invalid("member IDs must be distinct and nonzero, with at least one voter");
        }
        if self.id == 0 {
            return invalid("node ID must not be 0");
        }
        let bounds = [
            (self.max_size_per_msg, MAX_SIZE_PER_MSG, "max_size_per_msg"),
            (
                self.max_inflight_msgs as u64,
                MAX_INFLIGHT_MSGS as u64,
                "max_inflight_msgs",
            ),
            (
                self.election_tick as u64,
                MAX_ELECTION_TICK as u64,
                "election_tick",
            ),
            (self.last_index, MAX_INDEX, "last_index"),
            (self.term, MAX_INDEX, "term"),
            (self.commit.max(self.applied), self.last_index, "commit"),
        ];
        for (value, most, name) in bounds {
            if value > most {
                return invalid(format!(
                    "{name} is {value}, more than the maximum of {most}"
                ));
            }
        }
        let last_term = self.term_runs.last().map_or(0, |run| run.1);
        if self.term < last_term {
            return invalid(format!(
                "term {} is below the log's last term {last_term}",
                self.term
            ));
        }
        if (self.tail.len() as u64) < self.last_index - self.applied {
            return invalid("the tail must include all entries above the applied index");
        }
        Ok(())
    }

    pub(super) fn config(&self) -> Config {
        Config {
            id: self.id,
            election_tick: self.election_tick,
            heartbeat_tick: self.heartbeat_tick,
            applied: self.applied,
            max_size_per_msg: self.max_size_per_msg,
            max_inflight_msgs: self.max_inflight_msgs,
            check_quorum: true,
            pre_vote: true,
            read_only_option: ReadOnlyOption::Safe,
            // The next append or heartbeat carries the commit index. A separate broadcast would
            // cost as much as replicating a small payment.
            skip_bcast_commit: true,
            max_uncommitted_size: self.max_uncommitted_bytes,
            max_committed_size_per_ready: MAX_COMMITTED_BYTES_PER_READY,
            ..Config::default()
        }
    }
}
