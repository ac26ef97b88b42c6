//! Checks that a block keeps the current rules version or carries an approved upgrade (format.md
//! section 8).
//!
//! From version 4, only the state can judge the approvals (`Kernel::approves_upgrade`), so these
//! checks accept any well-formed UPGRADE to the next version.

use super::{verify_strict, Item};
use crate::format::{
    approval_bytes, read_upgrade, Approval, BlockView, EnvelopeView, Hash32, Heads, Key32, FOURTH,
    THIRD,
};

/// The current rules version and the operators who can approve the next one.
#[derive(Debug, Clone, Copy)]
pub struct InForce<'a> {
    /// Rules version of the previous block.
    pub version: u16,
    /// The genesis operators' keys.
    pub operators: &'a [Key32],
    /// Number of approvals that an upgrade needs.
    pub quorum: u32,
}

impl InForce<'_> {
    /// Rules version 1 with no operators, so that no upgrade is allowed.
    pub const FIRST: Self = Self {
        version: 1,
        operators: &[],
        quorum: 1,
    };

    /// Returns whether a block keeps the rules version or starts with an approved upgrade.
    pub fn allow(&self, block: BlockView<'_>, ledger_id: &Hash32) -> bool {
        let version = block.header().rules_version();
        let mut envelopes = block.envelopes();
        version == self.version
            || (version == self.version + 1
                && envelopes
                    .next()
                    .is_some_and(|first| self.are_replaced_by(first.view, ledger_id)))
    }

    /// Returns whether an envelope starts with an approved UPGRADE to the next version.
    pub fn are_replaced_by(&self, envelope: EnvelopeView<'_>, ledger_id: &Hash32) -> bool {
        let Some((_, head, conts)) = Heads::new(envelope).next() else {
            return false;
        };
        let Ok((version, approvals)) = read_upgrade(head, conts) else {
            return false;
        };
        if version >= FOURTH {
            return version == self.version + 1;
        }
        let message = approval_bytes(ledger_id, version);
        let is_good = |approval: &&Approval<'_>| {
            let item = Item {
                key: approval.key,
                signature: approval.signature,
                prefix: &message,
                body: &[],
            };
            self.operators.contains(approval.key) && verify_strict(&item)
        };
        let good = approvals.iter().filter(is_good).count();
        // From version 3, approvals may also come from operators added later, which only the state
        // knows.
        version == self.version + 1
            && good >= self.quorum as usize
            && (version >= THIRD || good == approvals.len())
    }
}
