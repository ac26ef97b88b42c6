//! Helpers shared by the row encoders and decoders.

use crate::format::{account_flag, Id16, RowError};
use crate::kernel::rows::Slot;
use crate::kernel::state::State;

pub const ROW_PREFIX_BYTES: usize = 8;

pub type Decoded = Result<(), RowError>;

pub fn require(holds: bool, why: &str) -> Decoded {
    if holds {
        Ok(())
    } else {
        Err(RowError(why.to_owned()))
    }
}

pub fn write_row(sink: &mut impl FnMut(&[u8]), table: u16, content: &[u8]) {
    let mut prefix = [0; ROW_PREFIX_BYTES];
    prefix[0..2].copy_from_slice(&table.to_le_bytes());
    // Rows are 4,136 bytes at most.
    prefix[4..8].copy_from_slice(&(content.len() as u32).to_le_bytes());
    sink(&prefix);
    sink(content);
}

impl State {
    pub fn principal_id(&self, principal: Slot) -> Id16 {
        self.principals.get(principal).id
    }

    pub fn account_id(&self, account: Slot) -> Id16 {
        self.accounts.get(account).id
    }

    pub fn unit_id(&self, unit: Slot) -> Id16 {
        self.units.get(unit).id
    }

    pub fn find_principal(&self, id: Id16) -> Result<Slot, RowError> {
        self.principals
            .find(id)
            .ok_or_else(|| RowError("row refers to an unknown principal".to_owned()))
    }

    pub fn find_account(&self, id: Id16) -> Result<Slot, RowError> {
        self.accounts
            .find(id)
            .ok_or_else(|| RowError("row refers to an unknown account".to_owned()))
    }

    pub fn find_unit(&self, id: Id16) -> Result<Slot, RowError> {
        self.units
            .find(id)
            .ok_or_else(|| RowError("row refers to an unknown unit".to_owned()))
    }

    /// Checks that two accounts differ, share a unit and are not issuance or grant accounts.
    pub(super) fn require_reservable_pair(&self, payer: Slot, payee: Slot) -> Decoded {
        let (a, b) = (self.accounts.get(payer), self.accounts.get(payee));
        let special = account_flag::ISSUANCE | account_flag::GRANT;
        require(
            payer != payee && a.unit == b.unit && (a.flags | b.flags) & special == 0,
            "invalid payer and payee accounts for a hold, channel or correction",
        )
    }
}
