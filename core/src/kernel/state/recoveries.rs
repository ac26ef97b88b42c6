//! State mutations and invariants for key recoveries.

use super::key_revocation::half_of;
use super::tables::State;
use super::undo_journal::Undo;
use crate::format::{Key32, Scope};
use crate::kernel::rows::{broken, Key, Recovery, Slot};

impl State {
    /// Returns whether a key is registered, was registered and later pruned, or is the new key of a
    /// pending recovery.
    pub fn knows_key(&self, key: Key32) -> bool {
        self.keys.find(key).is_some()
            || self.recoveries.by_key.contains_key(&key)
            || self.is_evicted(&key)
    }

    pub fn is_evicted(&self, key: &Key32) -> bool {
        self.forgotten_keys.contains_key(&half_of(key))
    }

    /// Returns a principal's number of keys, including the new key of a pending key recovery.
    pub fn key_count(&self, principal: Slot) -> usize {
        let coming = usize::from(self.recovery_of(principal).is_some());
        self.principals.get(principal).keys.len() + coming
    }

    pub fn recovery_of(&self, principal: Slot) -> Option<&Recovery> {
        self.recoveries.rows.get(&self.principals.get(principal).id)
    }

    /// Returns whether this key started a recovery that is still pending.
    pub fn is_recovering_by(&self, key: Slot) -> bool {
        self.recovery_of(self.keys.get(key).principal)
            .is_some_and(|row| row.recovery_key == key)
    }

    /// Sets or clears a principal's pending recovery, with an undo entry.
    pub fn put_recovery(&mut self, principal: Slot, row: Option<Recovery>) {
        let old = self.set_recovery(principal, row);
        self.journal.note(|| Undo::RecoveryPut(principal, old));
    }

    /// Sets or clears a pending recovery without an undo entry. Returns the old row.
    pub fn set_recovery(&mut self, principal: Slot, row: Option<Recovery>) -> Option<Recovery> {
        let id = self.principals.get(principal).id;
        let all = &mut self.recoveries;
        let old = all.rows.remove(&id);
        if let Some(old) = &old {
            all.by_key.remove(&old.key);
            all.due.remove(old.due_ns, id);
        }
        if let Some(row) = row {
            all.rows.insert(id, row);
            all.by_key.insert(row.key, id);
            all.due.insert(row.due_ns, id, principal);
        }
        old
    }

    /// Completes each key recovery whose delay has ended: revokes the principal's OWNER keys and
    /// adds the new key.
    ///
    /// Processes at most `budget` of them, decrementing it for each.
    #[cold]
    pub fn sweep_recoveries(&mut self, t: u64, sequence: u64, budget: &mut u32) {
        while *budget > 0 && self.recoveries.next_ns() <= t {
            let Some(principal) = self.recoveries.due.first() else {
                return;
            };
            *budget -= 1;
            let Some(row) = self.set_recovery(principal, None) else {
                broken("scheduled key recovery not found")
            };
            for slot in self.principals.get(principal).keys.clone() {
                let key = self.keys.get(slot);
                if key.scope == Scope::Owner && !key.revoked {
                    self.revoke_key(slot, sequence, t);
                }
            }
            self.insert_key(Key {
                key: row.key,
                principal,
                scope: Scope::Owner,
                revoked: false,
                is_confined: false,
                registered_at: sequence,
                until_ns: 0,
                revoked_at: 0,
                line: Slot::MAX,
                parent: Slot::MAX,
            });
        }
    }

    pub fn verify_recoveries(&self, problems: &mut Vec<String>) {
        let all = &self.recoveries;
        let are_right = all.rows.values().all(|row| {
            let key = self.keys.get(row.recovery_key);
            key.principal == row.principal
                && key.scope == Scope::Recovery
                && !key.revoked
                && row.begun_at < self.next_sequence
                && all.by_key.get(&row.key) == Some(&self.principals.get(row.principal).id)
                && self.keys.find(row.key).is_none()
        });
        let moments = all.rows.values().map(|row| row.due_ns);
        let are_ordered = all.due.is_of(moments);
        if !are_right || !are_ordered || all.by_key.len() != all.rows.len() {
            problems
                .push("a pending key recovery is inconsistent with its keys or indexes".to_owned());
        }
    }
}
