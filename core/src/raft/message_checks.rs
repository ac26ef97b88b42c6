//! Validates incoming Raft messages against the node's state before raft-rs sees them.
//!
//! raft-rs assumes that peers follow the protocol, and panics or trusts them if they do not. No
//! frame may crash or deceive a node, so anything that a correct peer cannot send is rejected here:
//!
//! 1. The frame is addressed to this node, and its `from` is the authenticated sender.
//! 2. There is one leader per term. A second one is reported, not followed.
//! 3. Nothing contradicts committed entries (log matching and leader completeness, Raft §5.4).
//! 4. A heartbeat's commit index is within the log, as it cannot exceed what this node
//!    acknowledged.
//! 5. An acknowledged index is within the leader's log.
//! 6. A granted vote was requested, so the request and the log before it are already durable.
//!
//! Stale messages from a correct peer (a late response, a ReadIndex sent to a former leader) are
//! ignored instead, because rejections are counted against the peer.
//!
//! **Requests are not checked against the membership.** A node that was unreachable may not know
//! about new members. It can learn of them only from such a member, which may also need its vote.
//! The transport admits only nodes of this ledger. Responses must come from members, because
//! requests are sent only to them.
//!
//! Append rejections are also normalized. raft-rs scans for the conflicting term entry by entry, so
//! the scan is done here by term runs, and no frame costs time proportional to the log.

use raft::eraftpb::{Message, MessageType};
use raft::{Raft, StateRole};

use super::frame::FrameError;
use super::limits::{MAX_PENDING_READS, MAX_TERM_JUMP};
use super::read_contexts;
use super::store::LogStore;

/// What to do with a valid message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// Pass the message to raft-rs.
    Step,
    /// Drop the message silently.
    Ignore,
}

type Admission = Result<Verdict, FrameError>;

fn refuse(reason: &'static str, detail: impl Into<String>) -> Admission {
    Err(FrameError::new(reason, detail))
}

/// Decides whether to process a message from `sender`. May adjust the log index hint in a rejected
/// append's response.
///
/// `sender` is the authenticated peer. `vote_durable` is whether this node's term and vote are on
/// disk.
///
/// # Errors
///
/// [`FrameError`] if a correct peer would never send the message.
pub fn admit(
    raft: &Raft<LogStore>,
    sender: u64,
    vote_durable: bool,
    message: &mut Message,
) -> Admission {
    use MessageType::*;
    if check_address(raft, sender, message)? == Verdict::Ignore {
        return Ok(Verdict::Ignore);
    }
    let kind = message.get_msg_type();
    if message.term > raft.term.saturating_add(MAX_TERM_JUMP) {
        return refuse(
            "term_jump",
            format!("term jumps from {} to {}", raft.term, message.term),
        );
    }
    if kind != MsgReadIndex && message.term < raft.term {
        return Ok(Verdict::Step); // raft-rs drops it or replies with the newer term.
    }
    match kind {
        MsgAppend => {
            check_only_leader(raft, message)?;
            check_committed(raft, message)
        }
        MsgHeartbeat => {
            check_only_leader(raft, message)?;
            let last = raft.raft_log.last_index();
            if message.commit > last {
                return refuse(
                    "commit",
                    format!(
                        "commit index {} is past the last log index {last}",
                        message.commit
                    ),
                );
            }
            Ok(Verdict::Step)
        }
        MsgAppendResponse => admit_append_response(raft, message),
        MsgRequestVoteResponse | MsgRequestPreVoteResponse => {
            admit_vote(raft, vote_durable, message)
        }
        MsgTimeoutNow => Ok(step_if(from_my_leader(raft, message))),
        MsgReadIndexResp => {
            let mine = read_contexts::owner(&message.entries[0].data) == Some(raft.id);
            Ok(step_if(mine && from_my_leader(raft, message)))
        }
        MsgReadIndex => {
            if read_contexts::owner(&message.entries[0].data) != Some(sender) {
                return refuse("read_context", "read context does not belong to the sender");
            }
            let room = raft.pending_read_count() < MAX_PENDING_READS;
            Ok(step_if(room && raft.state == StateRole::Leader))
        }
        _ => Ok(Verdict::Step),
    }
}

fn step_if(condition: bool) -> Verdict {
    if condition {
        Verdict::Step
    } else {
        Verdict::Ignore
    }
}

fn check_address(raft: &Raft<LogStore>, sender: u64, message: &Message) -> Admission {
    use MessageType::*;
    if message.to != raft.id {
        return refuse("misdirected", format!("to {}", message.to));
    }
    if message.from != sender {
        return refuse(
            "forged",
            format!("node {sender} claims to be node {}", message.from),
        );
    }
    let is_answer = matches!(
        message.get_msg_type(),
        MsgAppendResponse
            | MsgHeartbeatResponse
            | MsgRequestVoteResponse
            | MsgRequestPreVoteResponse
    );
    Ok(step_if(!is_answer || raft.prs().get(sender).is_some()))
}

fn from_my_leader(raft: &Raft<LogStore>, message: &Message) -> bool {
    raft.state == StateRole::Follower && raft.term == message.term && raft.leader_id == message.from
}

fn check_only_leader(raft: &Raft<LogStore>, message: &Message) -> Admission {
    let known = raft.leader_id;
    if message.term == raft.term && known != 0 && known != message.from {
        return refuse(
            "two_leaders",
            format!(
                "nodes {known} and {} both claim to lead term {}",
                message.from, message.term
            ),
        );
    }
    Ok(Verdict::Step)
}

/// Checks that an append does not conflict with committed entries.
fn check_committed(raft: &Raft<LogStore>, message: &Message) -> Admission {
    let log = &raft.raft_log;
    let (commit, commit_term) = log.commit_info();
    let previous_fits = if message.index > commit {
        message.log_term >= commit_term
    } else {
        log.match_term(message.index, message.log_term)
    };
    let entries_fit = message
        .entries
        .iter()
        .take_while(|entry| entry.index <= commit)
        .all(|entry| log.match_term(entry.index, entry.term));
    if !previous_fits || !entries_fit {
        return refuse(
            "committed_conflict",
            format!(
                "append after ({}, term {}) conflicts with commit ({commit}, term \
                     {commit_term})",
                message.index, message.log_term
            ),
        );
    }
    Ok(Verdict::Step)
}

fn admit_append_response(raft: &Raft<LogStore>, message: &mut Message) -> Admission {
    if raft.state != StateRole::Leader || message.term != raft.term {
        return Ok(Verdict::Step);
    }
    let last = raft.raft_log.last_index();
    if message.index > last {
        return refuse(
            "ack",
            format!(
                "acknowledged index {} is past the last log index {last}",
                message.index
            ),
        );
    }
    if !message.reject {
        return Ok(Verdict::Step);
    }
    let matched = raft.prs().get(message.from).map_or(0, |peer| peer.matched);
    if message.index <= matched {
        // A stale rejection. raft-rs 0.7 would move `next` back below `matched`.
        return Ok(Verdict::Ignore);
    }
    if message.log_term > 0 {
        let store = raft.store();
        message.reject_hint = store.conflict_hint(message.reject_hint, message.log_term);
        message.log_term = 0; // Makes raft-rs skip its own scan.
    }
    message.reject_hint = message.reject_hint.max(matched);
    Ok(Verdict::Step)
}

fn admit_vote(raft: &Raft<LogStore>, vote_durable: bool, message: &Message) -> Admission {
    let pre_vote = message.get_msg_type() == MessageType::MsgRequestPreVoteResponse;
    if pre_vote {
        // A granted pre-vote carries the requested term, and a rejection the voter's own term.
        let asked = raft.state == StateRole::PreCandidate && message.term == raft.term + 1;
        return Ok(step_if(message.reject || asked));
    }
    if raft.state != StateRole::Candidate || message.term != raft.term || message.reject {
        return Ok(Verdict::Step);
    }
    if !vote_durable || raft.raft_log.persisted != raft.raft_log.last_index() {
        return refuse("unasked_vote", "vote granted before it was requested");
    }
    Ok(Verdict::Step)
}
