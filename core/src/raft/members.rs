//! Who votes and who only follows, on a ledger that runs.
//!
//! The configuration is a record in a block, not one of Raft's typed entries. When a node has
//! applied such a block, it says here who belongs to the ledger from then on, and only afterwards
//! that the block is applied. One node differs at most: a learner is new, a learner votes from now
//! on, or a node is gone. So two configurations that follow each other have no separate majorities.
//!
//! What keeps two configurations that do *not* follow each other from meeting are rules about the
//! log, which the caller keeps: see `tallystick_node/consensus/membership.py`.

use std::collections::BTreeSet;

use raft::eraftpb::{ConfChange, ConfChangeType};

use super::engine::RaftEngine;
use super::setup::{invalid, Refusal};

/// What leads from one configuration to the next; `None` if they are the same.
fn change(
    before: [&BTreeSet<u64>; 2],
    after: [&BTreeSet<u64>; 2],
) -> Result<Option<ConfChange>, Refusal> {
    use ConfChangeType::*;
    let ([voted, learned], [vote, learn]) = (before, after);
    if vote.is_empty() || !vote.is_disjoint(learn) || vote.contains(&0) || learn.contains(&0) {
        return invalid("members must be distinct, not 0, and one must vote");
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
            "node {id} cannot vote before it has been a learner"
        )),
        [(id, AddLearnerNode)] if voted.contains(&id) => {
            invalid(format!("node {id} votes and cannot become a learner"))
        }
        [(node_id, change_type)] => Ok(Some(ConfChange {
            node_id,
            change_type,
            ..ConfChange::default()
        })),
        _ => invalid(format!("{} nodes change at once", changes.len())),
    }
}

impl RaftEngine {
    /// Voters and learners, each in order.
    pub fn members(&self) -> [BTreeSet<u64>; 2] {
        let conf = self.raft().prs().conf();
        [
            conf.voters().ids().iter().collect(),
            conf.learners().iter().copied().collect(),
        ]
    }

    /// Says who belongs to the ledger from a block on that has been applied. Call it before
    /// [`RaftEngine::advance_apply`] covers that block. Members that are the same change nothing.
    ///
    /// A leader first tells everybody that the change is committed: afterwards nothing reaches a
    /// node that is gone. If it does not vote any more itself, it stops leading.
    ///
    /// # Errors
    ///
    /// [`Refusal::Invalid`] if more than one node changes, a voter becomes a learner, or a node
    /// votes that was no learner. Nothing has changed then.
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
            self.step_down(); // raft would look for its own progress when the next write is done
        }
        let outcome = self.raw.apply_conf_change(&change);
        self.settle();
        outcome.map_or_else(|error| invalid(error.to_string()), |_| Ok(()))
    }
}
