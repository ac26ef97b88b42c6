//! Row codec for limits, key lineage, marks and time zones (format.md section 10).

use super::row::{require, Decoded};
use crate::format::limits::MAX_TRANSITIONS;
use crate::format::rows::{LimitRow, LineRow, MarkRow, ZoneRow};
use crate::format::{
    id16_at, Hash32, HoldStatus, Id16, Key32, LimitTarget, LimitWindow, RowError, Scope, ZERO_ID,
};
use crate::kernel::rows::limit::{transitions_of, zone_id, TRANSITION_BYTES};
use crate::kernel::rows::{Key, Limit, LimitKey, Mark, Slot, Zone};
use crate::kernel::state::State;

const NO_KEY: Key32 = [0; 32];

impl LimitKey {
    /// Checks that the `Held` window is used if and only if the target is a payee.
    fn checked(self) -> Result<Self, RowError> {
        let of_payee = self.target == LimitTarget::Payee;
        let is_kind = of_payee == (self.window == LimitWindow::Held);
        require(is_kind, "invalid combination of limit target and window")?;
        Ok(self)
    }
}

impl State {
    pub fn limit_row(&self, key: &LimitKey, row: &Limit) -> [u8; LimitRow::BYTES] {
        let row = LimitRow {
            target: key.target,
            window: key.window,
            subject: key.subject,
            unit: key.unit,
            zone: row.zone,
            amount: row.amount,
            used: row.used,
            since_ns: row.since_ns,
            ends_at_ns: row.ends_at_ns,
        };
        row.encode()
    }

    /// Encodes a key's rotation and delegation lineage.
    pub fn line_row(&self, row: &Key) -> [u8; LineRow::BYTES] {
        let key_at = |slot: Slot, other: Key32| match slot {
            Slot::MAX => other,
            slot => self.keys.get(slot).key,
        };
        let row = LineRow {
            key: row.key,
            line: key_at(row.line, row.key),
            parent: key_at(row.parent, NO_KEY),
        };
        row.encode()
    }

    pub fn mark_row(&self, (pin, key): &(Id16, LimitKey), row: &Mark) -> [u8; MarkRow::BYTES] {
        let row = MarkRow {
            pin: *pin,
            target: key.target,
            window: key.window,
            subject: key.subject,
            unit: key.unit,
            since_ns: row.since_ns,
            amount: row.amount,
        };
        row.encode()
    }

    pub fn zone_row(&self, id: &Id16, row: &Zone) -> [u8; ZoneRow::BYTES] {
        let mut transitions = [0; MAX_TRANSITIONS * TRANSITION_BYTES];
        let places = transitions.chunks_exact_mut(TRANSITION_BYTES);
        for (place, (at, offset)) in places.zip(&row.transitions) {
            place[..8].copy_from_slice(&at.to_le_bytes());
            place[8..].copy_from_slice(&offset.to_le_bytes());
        }
        let row = ZoneRow {
            zone: *id,
            name: row.name,
            from_ns: row.from_ns,
            horizon_ns: row.horizon_ns,
            version: row.version,
            first_offset: row.first_offset,
            // At most 64.
            transition_count: row.transitions.len() as u16,
            transitions,
        };
        row.encode()
    }

    pub fn decode_limit(&mut self, row: &[u8]) -> Decoded {
        let row = LimitRow::decode(row)?;
        let key = LimitKey {
            target: row.target,
            window: row.window,
            subject: row.subject,
            unit: row.unit,
        };
        let key = key.checked()?;
        self.find_unit(key.unit)?;
        let limit = Limit {
            owner: self.limited_principal(&key)?,
            zone: row.zone,
            amount: row.amount,
            used: row.used,
            since_ns: row.since_ns,
            ends_at_ns: row.ends_at_ns,
            marked: 0,
        };
        let has_days = matches!(key.window, LimitWindow::Day | LimitWindow::Month);
        require(
            has_days || limit.zone == ZERO_ID,
            "only daily and monthly limits may have a time zone",
        )?;
        require(
            has_days == (limit.ends_at_ns != 0),
            "limit window is inconsistent with its end time",
        )?;
        self.set_limit(key, Some(limit));
        Ok(())
    }

    /// Returns the principal that a limit applies to, validating its subject.
    fn limited_principal(&self, key: &LimitKey) -> Result<Slot, RowError> {
        let (first, second) = (id16_at(&key.subject, 0), id16_at(&key.subject, 16));
        let account = |id| self.accounts.find_row(id);
        let of_unit = |id| account(id).filter(|row| self.units.get(row.unit).id == key.unit);
        let owner = match key.target {
            LimitTarget::Key => {
                let key = self.keys.find_row(key.subject);
                key.filter(|key| matches!(key.scope, Scope::Spend | Scope::Meter))
                    .map(|key| key.principal)
            }
            LimitTarget::Principal if second == ZERO_ID => self.principals.find(first),
            LimitTarget::Account if second == ZERO_ID => of_unit(first).map(|row| row.owner),
            LimitTarget::Payee if first != second && account(second).is_some() => {
                of_unit(first).map(|row| row.owner)
            }
            _ => None,
        };
        owner.ok_or_else(|| RowError("limit subject is invalid or not found".to_owned()))
    }

    pub fn decode_line(&mut self, row: &[u8]) -> Decoded {
        let row = LineRow::decode(row)?;
        let missing = || RowError("key not found for key lineage row".to_owned());
        let find = |key| self.keys.find(key).ok_or_else(missing);
        let (key, line) = (find(row.key)?, find(row.line)?);
        let has_parent = row.parent != NO_KEY;
        let parent = if has_parent {
            find(row.parent)?
        } else {
            Slot::MAX
        };
        require(
            (line == key) == has_parent,
            "key lineage row must have either a predecessor or a parent",
        )?;
        let row = self.keys.get_mut(key);
        row.parent = parent;
        if line != key {
            row.line = line;
        }
        Ok(())
    }

    pub fn decode_mark(&mut self, row: &[u8]) -> Decoded {
        let row = MarkRow::decode(row)?;
        let pin = row.pin;
        let key = LimitKey {
            target: row.target,
            window: row.window,
            subject: row.subject,
            unit: row.unit,
        };
        let key = key.checked()?;
        let slot = self.holds.find(pin);
        let hold = slot.map(|slot| (slot, *self.holds.get(slot)));
        let channel = || self.channels.find_row(pin).map(|channel| channel.payer);
        let payer = hold.map(|(_, hold)| hold.payer).or_else(channel);
        let payer =
            payer.ok_or_else(|| RowError("hold or channel not found for limit mark".to_owned()))?;
        let mark = Mark {
            since_ns: row.since_ns,
            amount: row.amount,
        };
        if let Some((slot, hold)) = hold.filter(|(_, hold)| hold.status != HoldStatus::Open) {
            self.in_grace.insert(hold.expires_at_ns, pin, slot);
        }
        self.set_mark(self.accounts.get(payer).owner, (pin, key), Some(mark));
        Ok(())
    }

    pub fn decode_zone(&mut self, row: &[u8], ledger_id: &Hash32) -> Decoded {
        let row = ZoneRow::decode(row)?;
        let count = usize::from(row.transition_count);
        require(
            count <= MAX_TRANSITIONS,
            "time zone has too many transitions",
        )?;
        let (transitions, unused) = row.transitions.split_at(count * TRANSITION_BYTES);
        let is_padded = unused.iter().all(|&byte| byte == 0);
        require(
            is_padded,
            "unused transition slots of a time zone are not zero",
        )?;
        let zone = Zone {
            name: row.name,
            version: row.version,
            from_ns: row.from_ns,
            horizon_ns: row.horizon_ns,
            first_offset: row.first_offset,
            transitions: transitions_of(transitions),
        };
        require(
            zone.version > 0 && zone.is_right() && row.zone == zone_id(ledger_id, &zone.name),
            "time zone has an invalid version, ID or transitions",
        )?;
        self.set_zone(row.zone, Some(zone));
        Ok(())
    }

    pub fn line_count(&self) -> usize {
        self.keys.rows().filter(|key| key.has_lineage()).count()
    }
}
