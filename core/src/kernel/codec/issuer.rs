//! Row codec for units' ceilings and the consents of successors (format.md section 10).

use super::row::{require, write_row, Decoded};
use crate::format::limits::MAX_CONSENTS;
use crate::format::rows::{ConsentRow, UnitControlRow};
use crate::format::table;
use crate::kernel::rows::Unit;
use crate::kernel::state::State;

impl Unit {
    /// Returns the unit's row of table 45, or `None` if the operators have no control over it.
    pub fn control_row(&self) -> Option<[u8; UnitControlRow::BYTES]> {
        let row = UnitControlRow {
            unit: self.id,
            ceiling: self.ceiling.unwrap_or(0),
            revision: self.ceiling_revision,
            is_replaceable: self.is_replaceable,
        };
        (row.revision > 0 || row.is_replaceable).then(|| row.encode())
    }
}

impl State {
    pub fn unit_control_count(&self) -> usize {
        self.units.rows().filter_map(Unit::control_row).count()
    }

    pub fn write_issuers(&self, sink: &mut impl FnMut(&[u8])) {
        let units = self.units.sorted();
        for row in units.into_iter().filter_map(Unit::control_row) {
            write_row(sink, table::UNIT_CONTROL, &row);
        }
        for &(successor, unit) in self.consents.keys() {
            let row = ConsentRow { successor, unit };
            write_row(sink, table::CONSENT, &row.encode());
        }
    }

    pub fn decode_unit_control(&mut self, row: &[u8]) -> Decoded {
        let row = UnitControlRow::decode(row)?;
        let slot = self.find_unit(row.unit)?;
        let is_possible = if row.revision > 0 {
            !self.netting.contains_key(&slot)
        } else {
            row.is_replaceable && row.ceiling == 0
        };
        require(
            is_possible && self.rules.issuers_are_bounded,
            "invalid control over a unit",
        )?;
        let unit = self.units.get_mut(slot);
        unit.ceiling = (row.revision > 0).then_some(row.ceiling);
        unit.ceiling_revision = row.revision;
        unit.is_replaceable = row.is_replaceable;
        Ok(())
    }

    pub fn decode_consent(&mut self, row: &[u8]) -> Decoded {
        let row = ConsentRow::decode(row)?;
        let successor = self.find_principal(row.successor)?;
        let unit = self.units.get(self.find_unit(row.unit)?);
        let has_room = self.consent_count(row.successor) < MAX_CONSENTS;
        let is_possible = unit.is_replaceable && unit.issuer != successor && has_room;
        require(is_possible, "invalid consent to become an issuer")?;
        self.insert_consent((row.successor, row.unit));
        Ok(())
    }
}
