//! Row codec for nodes, operator quorum and TLS authorities (format.md section 10).

use super::row::{require, write_row, Decoded};
use crate::format::limits::{MAX_OPERATORS, MAX_RAFT_ID};
use crate::format::rows::{AuthorityRow, NodeRow, QuorumRow};
use crate::format::table;
use crate::kernel::state::State;

impl State {
    pub fn node_counts(&self) -> [usize; 3] {
        let has_quorum = usize::from(self.quorum.is_some());
        [self.nodes.len(), has_quorum, self.authorities.len()]
    }

    pub fn write_nodes(&self, sink: &mut impl FnMut(&[u8])) {
        for row in self.nodes.values() {
            write_row(sink, table::NODE, &row.encode());
        }
        if let Some(row) = &self.quorum {
            write_row(sink, table::QUORUM, &row.encode());
        }
        for (&certificate_hash, &since) in &self.authorities {
            let row = AuthorityRow {
                certificate_hash,
                since,
            };
            write_row(sink, table::AUTHORITY, &row.encode());
        }
    }

    pub fn decode_node(&mut self, row: &[u8]) -> Decoded {
        let row = NodeRow::decode(row)?;
        let is_id = (1..=MAX_RAFT_ID).contains(&row.raft_id);
        require(
            is_id && self.rules.nodes_change,
            "node row has an invalid Raft ID or is not allowed by the rules version",
        )?;
        self.put_node(row);
        Ok(())
    }

    pub fn decode_quorum(&mut self, row: &[u8]) -> Decoded {
        let row = QuorumRow::decode(row)?;
        let is_quorum = (1..=MAX_OPERATORS).contains(&(row.quorum as usize));
        require(is_quorum, "operator quorum is out of range")?;
        self.put_quorum(row);
        Ok(())
    }

    pub fn decode_authority(&mut self, row: &[u8]) -> Decoded {
        let row = AuthorityRow::decode(row)?;
        self.set_authority(row.certificate_hash, Some(row.since));
        Ok(())
    }
}
