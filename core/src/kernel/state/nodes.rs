//! State mutations and invariants for nodes, the operator quorum and TLS authorities.

use super::journal::{NodesUndo, Undo};
use super::tables::State;
use crate::format::rows::{NodeRow, QuorumRow};
use crate::format::{array_at, Genesis, Hash32, Key32, NodeRole, Scope};

impl NodeRow {
    /// Returns whether any of `keys` is among the node's current or next keys.
    pub fn has_any_of(&self, keys: &[u8; 96]) -> bool {
        // Compare arrays: comparing slices is seven times slower.
        let keys = keys_of(keys);
        let own = [keys_of(&self.keys), keys_of(&self.next_keys)];
        own.as_flattened().iter().any(|own| keys.contains(own))
    }

    /// Returns the node's current and next ledger keys, or none if it has been removed.
    pub fn ledger_keys(&self) -> impl Iterator<Item = Key32> {
        let keys = [keys_of(&self.keys)[1], keys_of(&self.next_keys)[1]];
        let has_gone = self.role == NodeRole::Gone;
        keys.into_iter().filter(move |_| !has_gone)
    }
}

/// Splits a node's keys into transport identity, ledger key and cosigner key.
pub fn keys_of(keys: &[u8; 96]) -> [Key32; 3] {
    std::array::from_fn(|part| array_at(keys, 32 * part))
}

impl State {
    /// Fills the node table with the genesis nodes as voters.
    ///
    /// Called before the first block whose rules allow membership changes.
    pub fn init_node_table(&mut self, genesis: &Genesis) {
        for node in &genesis.nodes {
            let parts = [node.transport_identity, node.ledger_key, node.cosigner_key];
            let mut keys = [0; 96];
            keys.copy_from_slice(parts.as_flattened());
            self.put_node(NodeRow {
                raft_id: node.raft_id.into(),
                ordered_at: 0,
                number: 0,
                role: NodeRole::Voter,
                wish: NodeRole::Voter,
                keys,
                next_keys: keys,
                addresses: [0; 296],
            });
        }
    }

    pub fn put_node(&mut self, row: NodeRow) {
        let raft_id = row.raft_id;
        let old = self.nodes.insert(raft_id, row).map(Box::new);
        self.has_new_nodes = true;
        self.journal
            .note(|| Undo::Nodes(NodesUndo::Node(raft_id, old)));
    }

    pub fn undo_nodes(&mut self, undo: NodesUndo) {
        match undo {
            NodesUndo::Node(raft_id, Some(row)) => drop(self.nodes.insert(raft_id, *row)),
            NodesUndo::Node(raft_id, None) => drop(self.nodes.remove(&raft_id)),
            NodesUndo::Quorum(old) => self.quorum = old,
            NodesUndo::Authority(certificate_hash, old) => {
                self.set_authority(certificate_hash, old);
            }
        }
    }

    /// Returns the number of operator approvals that a proposal needs.
    pub fn quorum_of(&self, genesis: &Genesis) -> usize {
        let quorum = self.quorum.as_ref().map(|row| row.quorum);
        quorum.unwrap_or(genesis.operator_quorum) as usize
    }

    pub fn put_quorum(&mut self, row: QuorumRow) {
        let old = self.quorum.replace(row);
        self.journal.note(|| Undo::Nodes(NodesUndo::Quorum(old)));
    }

    /// Adds or removes (`None`) a TLS certificate authority, with an undo entry.
    ///
    /// `since` is the sequence number of the approved proposal.
    pub fn put_authority(&mut self, certificate_hash: Hash32, since: Option<u64>) {
        let old = self.set_authority(certificate_hash, since);
        self.has_new_nodes = true;
        self.journal
            .note(|| Undo::Nodes(NodesUndo::Authority(certificate_hash, old)));
    }

    /// Adds or removes a TLS authority without an undo entry. Returns the old value.
    pub fn set_authority(&mut self, certificate_hash: Hash32, since: Option<u64>) -> Option<u64> {
        match since {
            Some(since) => self.authorities.insert(certificate_hash, since),
            None => self.authorities.remove(&certificate_hash),
        }
    }

    pub fn verify_nodes(&self, problems: &mut Vec<String>) {
        let can_sign = |key| {
            let found = self.keys.find_row(key);
            found.is_some_and(|key| key.scope == Scope::Node && !key.revoked)
        };
        let is_right = |row: &NodeRow| {
            let has_gone = row.role == NodeRole::Gone;
            row.wish != NodeRole::Invited
                && (!has_gone || row.wish == NodeRole::Gone)
                && row.ledger_keys().all(can_sign)
        };
        let mut rows = self.nodes.values();
        let somebody_votes = rows.clone().any(|row| row.role == NodeRole::Voter);
        if !rows.all(is_right) || somebody_votes == self.nodes.is_empty() {
            problems
                .push("a node's role or keys are inconsistent, or there is no voter".to_owned());
        }
    }
}
