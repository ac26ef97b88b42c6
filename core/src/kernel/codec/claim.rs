//! Row codec for claims (format.md section 10).

use super::row::{require, Decoded};
use crate::format::rows::ClaimRow;
use crate::kernel::rows::Claim;
use crate::kernel::state::State;

impl State {
    pub fn claim_row(&self, row: &Claim) -> [u8; ClaimRow::BYTES] {
        let row = ClaimRow {
            claim: row.id,
            payer_account: self.account_id(row.payer),
            payee_account: self.account_id(row.payee),
            amount: row.amount,
            paid: row.paid,
            waived: row.waived,
            opened_at_ns: row.opened_at_ns,
            ended_at_ns: row.ended_at_ns,
            status: row.status,
        };
        row.encode()
    }

    pub(super) fn decode_claim(&mut self, row: &[u8]) -> Decoded {
        let row = ClaimRow::decode(row)?;
        let claim = Claim {
            id: row.claim,
            payer: self.find_account(row.payer_account)?,
            payee: self.find_account(row.payee_account)?,
            amount: row.amount,
            paid: row.paid,
            waived: row.waived,
            opened_at_ns: row.opened_at_ns,
            ended_at_ns: row.ended_at_ns,
            status: row.status,
        };
        self.require_reservable_pair(claim.payer, claim.payee)?;
        require(
            claim.checked_rest().is_some(),
            "claim's paid and waived amounts exceed its total",
        )?;
        // Status, remainder and timestamps are validated by the final invariant check.
        self.enter_claim(claim);
        Ok(())
    }
}
