//! State mutations that revoke keys and delete revoked or expired keys.

use super::tables::State;
use super::undo_journal::Undo;
use crate::format::limits::KEY_MEMORY_NS;
use crate::format::{id16_at, Id16, Key32};
use crate::kernel::rows::{broken, Key, Slot};

/// Returns the last 16 bytes of a key, which are kept after the key is pruned.
pub fn half_of(key: &Key32) -> Id16 {
    id16_at(key, 16)
}

fn sorted(slots: impl Iterator<Item = Slot>) -> Vec<Slot> {
    let mut slots: Vec<Slot> = slots.collect();
    slots.sort_unstable();
    slots.dedup();
    slots
}

impl State {
    /// Revokes a key. From rules version 3, also stores the time, for later pruning.
    pub fn revoke_key(&mut self, slot: Slot, sequence: u64, t: u64) {
        let says_when = self.rules.keys_are_forgotten;
        let key = self.key_mut(slot);
        key.revoked = true;
        key.revoked_at = sequence;
        if says_when && (key.until_ns == 0 || key.until_ns > t) {
            key.until_ns = t;
        }
    }

    /// Returns a principal's revoked or expired keys that may be deleted, and the key to delete
    /// first.
    ///
    /// A rotation chain's keys are prunable once neither it nor any chain delegated from it has an
    /// active key. Until then, its first key is kept, and the others are kept for a week after they
    /// end.
    pub fn prunable_keys(&self, principal: Slot, t: u64) -> (Vec<Slot>, Option<Slot>) {
        let keys = &self.principals.get(principal).keys;
        let can_sign = |slot: &Slot| self.keys.get(*slot).is_active(t);
        let active = keys.iter().copied().filter(can_sign);
        let living = sorted(active.flat_map(|slot| self.chain_of(slot)));
        let pending = self.recovery_of(principal).map(|row| row.recovery_key);
        let is_in = |slots: &[Slot], slot| slots.binary_search(&slot).is_ok();
        let is_spare = |&slot: &Slot| {
            let is_old = || self.ended_ns(slot).saturating_add(KEY_MEMORY_NS) < t;
            !can_sign(&slot)
                && pending != Some(slot)
                && !is_in(&living, slot)
                && (!is_in(&living, self.line_of(slot)) || is_old())
        };
        let spare = sorted(keys.iter().copied().filter(is_spare));
        if spare.is_empty() {
            return (spare, None);
        }
        let lines = keys.iter().map(|&slot| self.keys.get(slot));
        let needed = sorted(lines.flat_map(|key| [key.line, key.parent]));
        let free = spare.iter().copied().filter(|&slot| !is_in(&needed, slot));
        let first = free.min_by_key(|&slot| {
            let key = self.keys.get(slot);
            (key.registered_at, key.key)
        });
        (spare, first)
    }

    /// Returns when a revoked or expired key stopped being valid.
    ///
    /// Rules version 2 did not record revocation times, so the time of the upgrade is used.
    fn ended_ns(&self, slot: Slot) -> u64 {
        let key = self.keys.get(slot);
        match &self.third_version {
            Some(third) if key.revoked && key.revoked_at < third.since => third.since_ns,
            _ => key.until_ns,
        }
    }

    /// Prunes a key and its limits, keeping a fingerprint so that it cannot be reused.
    pub fn forget_key(&mut self, slot: Slot) {
        let key = *self.keys.get(slot);
        for limit in self.limits_of_key(key.key).collect::<Vec<_>>() {
            self.put_limit(limit, None);
        }
        let keys = &mut self.principals.get_mut(key.principal).keys;
        let Some(at) = keys.iter().position(|&other| other == slot) else {
            broken("key to prune not found among its principal's keys")
        };
        keys.remove(at);
        self.keys.remove(slot);
        self.forgotten_keys.insert(half_of(&key.key), ());
        self.journal.note(|| Undo::KeyForgotten(at, key));
    }

    pub fn undo_prune_key(&mut self, at: usize, key: Key) {
        self.forgotten_keys.remove(&half_of(&key.key));
        let slot = self.keys.insert(key);
        self.principals.get_mut(key.principal).keys.insert(at, slot);
    }
}
