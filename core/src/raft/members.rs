//! Applies Raft membership changes, one node at a time.
//!
//! Membership is stored as a record in a block, not as a Raft configuration entry. After applying
//! such a block, the caller passes in the new membership and only then reports the block as
//! applied. Each change adds a learner, promotes a learner or removes a node, so the majorities of
//! consecutive memberships always overlap.
//!
//! The caller must keep non-consecutive memberships from being active at the same time. See
//! `tallystick_node/consensus/membership.py`.

use std::collections::BTreeSet;

use raft::eraftpb::{ConfChange, ConfChangeType};

use super::engine::RaftEngine;
use super::setup::{invalid, Refusal};

/// Returns the single-node change that turns one `[voters, learners]` membership into another, if
/// there is one.
fn change(
    before: [&BTreeSet<u64>; 2],
    after: [&BTreeSet<u64>; 2],
) -> Result<Option<ConfChange>, Refusal> {
    use ConfChangeType::*;
    let ([voted, learned], [vote, learn]) = (before, after);
    if vote.is_empty() || !vote.is_disjoint(learn) || vote.contains(&0) || learn.contains(&0) {
        return invalid("member IDs must be distinct and nonzero, with at least one voter");
    }
    let mut changes = Vec::new();
    changes.extend(vote.difference(voted).map(|id| (*id, AddNode)));
    changes.extend(learn.difference(learned).map(|id| (*id, AddLearnerNode)));
    let gone = |id: &&u64| !vote.contains(id) && !learn.contains(id);
    let removed = voted.union(learned).filter(gone);
    changes.extend(removed.map(|id| (*id, RemoveNode)));
    match changes[..] {
        [] => Ok(None),
        [(id, AddNode)] if !learned.contains(&id) => invalid(format!(
            "node {id} must be a learner before it can become a voter"
        )),
        [(id, AddLearnerNode)] if voted.contains(&id) => {
            invalid(format!("node {id} is a voter and cannot become a learner"))
        }
        [(node_id, change_type)] => Ok(Some(ConfChange {
            node_id,
            change_type,
            ..ConfChange::default()
        })),
        _ => invalid(format!(
            "{} nodes change at once, but only one may",
            changes.len()
        )),
    }
}

impl RaftEngine {
    /// Returns `[voters, learners]`.
    pub fn members(&self) -> [BTreeSet<u64>; 2] {
        let conf = self.raft().prs().conf();
        [
            conf.voters().ids().iter().collect(),
            conf.learners().iter().copied().collect(),
        ]
    }

    /// Applies a committed membership change.
    ///
    /// Call this after applying the block with the change and before [`RaftEngine::advance_apply`]
    /// covers it. An unchanged membership is a no-op.
    ///
    /// A leader first broadcasts the commit, because a removed node receives nothing afterwards. It
    /// steps down if it is no longer a voter.
    ///
    /// # Errors
    ///
    /// [`Refusal::Invalid`] if more than one node changes, a voter becomes a learner, or a new
    /// voter was not a learner. The membership is then unchanged.
    pub fn apply_members(
        &mut self,
        voters: &BTreeSet<u64>,
        learners: &BTreeSet<u64>,
    ) -> Result<(), Refusal> {
        let [voted, learned] = self.members();
        let Some(change) = change([&voted, &learned], [voters, learners])? else {
            return Ok(());
        };
        if self.is_leader() {
            self.raw.raft.bcast_append();
        }
        if !voters.contains(&self.raft().id) {
            // raft-rs would look up its own removed progress after the next write.
            self.step_down();
        }
        let outcome = self.raw.apply_conf_change(&change);
        self.settle();
        outcome.map_or_else(|error| invalid(error.to_string()), |_| Ok(()))
    }
}
