//! Row codec for pending key recoveries (format.md section 10).

use super::row::{require, write_row, Decoded};
use crate::format::rows::RecoveryRow;
use crate::format::{table, RowError};
use crate::kernel::rows::Recovery;
use crate::kernel::state::State;

impl State {
    pub fn recovery_row(&self, row: &Recovery) -> [u8; RecoveryRow::BYTES] {
        let row = RecoveryRow {
            principal: self.principal_id(row.principal),
            key: row.key,
            recovery_key: self.keys.get(row.recovery_key).key,
            begun_at: row.begun_at,
            due_ns: row.due_ns,
        };
        row.encode()
    }

    pub fn write_recoveries(&self, sink: &mut impl FnMut(&[u8])) {
        for row in self.recoveries.rows.values() {
            write_row(sink, table::RECOVERY, &self.recovery_row(row));
        }
    }

    pub fn decode_recovery(&mut self, row: &[u8]) -> Decoded {
        let row = RecoveryRow::decode(row)?;
        let principal = self.find_principal(row.principal)?;
        let missing = || RowError("recovery key not found".to_owned());
        let recovery = Recovery {
            principal,
            key: row.key,
            recovery_key: self.keys.find(row.recovery_key).ok_or_else(missing)?,
            begun_at: row.begun_at,
            due_ns: row.due_ns,
        };
        require(
            !self.knows_key(recovery.key),
            "the new key of a key recovery is already registered",
        )?;
        self.set_recovery(principal, Some(recovery));
        Ok(())
    }
}
