//! Key lineage: rotation chains and the delegation tree between them.
//!
//! A *line* is a key together with the keys that replaced it by rotation, and is identified by the
//! slot of its first key. See "Key chains" in semantics.md.

use super::tables::State;
use crate::format::limits::MAX_ANCESTORS;
use crate::format::{Code, Scope};
use crate::kernel::rows::Slot;

impl State {
    /// Returns the first key in a key's rotation chain, which identifies the chain.
    #[inline]
    pub fn line_of(&self, key: Slot) -> Slot {
        match self.keys.get(key).line {
            Slot::MAX => key,
            line => line,
        }
    }

    /// Iterates over a key's rotation chain and then each chain that delegated to it.
    pub fn chain_of(&self, key: Slot) -> impl Iterator<Item = Slot> + '_ {
        std::iter::successors(Some(self.line_of(key)), |&line| {
            let above = self.keys.get(line).parent;
            (above != Slot::MAX).then_some(above)
        })
    }

    /// Returns whether a key is in rotation chain `line` or is delegated from it.
    pub fn is_within(&self, key: Slot, line: Slot) -> bool {
        // A plain loop for speed: KILL calls this for every key of a principal.
        let mut own = self.line_of(key);
        while own != line && own != Slot::MAX {
            own = self.keys.get(own).parent;
        }
        own == line
    }

    pub fn newer_keys(&self, key: Slot) -> impl Iterator<Item = Slot> + '_ {
        let (line, row) = (self.line_of(key), self.keys.get(key));
        let keys = self.principals.get(row.principal).keys.iter().copied();
        let since = row.registered_at;
        keys.filter(move |&slot| {
            self.line_of(slot) == line && self.keys.get(slot).registered_at > since
        })
    }

    /// Returns a principal's SPEND keys, whether active or not.
    pub fn spend_keys(&self, principal: Slot) -> impl Iterator<Item = Slot> + '_ {
        let keys = self.principals.get(principal).keys.iter().copied();
        keys.filter(|&slot| self.keys.get(slot).scope == Scope::Spend)
    }

    /// Checks that every chain that `key` is delegated from has an active key at time `t`.
    #[cold]
    pub fn check_above(&self, key: Slot, t: u64) -> Result<(), Code> {
        let principal = self.keys.get(key).principal;
        for line in self.chain_of(key).skip(1) {
            let of_line = || {
                let keys = self.spend_keys(principal);
                let own = keys.filter(|&slot| self.line_of(slot) == line);
                own.map(|slot| self.keys.get(slot))
            };
            // Fast path: the first key is usually the only one, and needs no search.
            if self.keys.get(line).is_active(t) || of_line().any(|row| row.is_active(t)) {
                continue;
            }
            let newest = of_line().max_by_key(|row| row.registered_at);
            let is_revoked = newest.is_some_and(|row| row.revoked);
            return Err(if is_revoked {
                Code::KeyRevoked
            } else {
                Code::KeyExpired
            });
        }
        Ok(())
    }

    /// Returns whether all keys' rotation and delegation links are consistent.
    ///
    /// Linked keys must share a principal and scope, and links must point to a chain's first key.
    /// Only SPEND keys may be delegated, at most `MAX_ANCESTORS` deep.
    pub fn is_key_lineage_valid(&self) -> bool {
        self.keys.rows().all(|key| {
            let mut above = [key.line, key.parent].into_iter();
            let is_fitting = above.all(|slot| {
                slot == Slot::MAX || {
                    let other = self.keys.get(slot);
                    let is_first = other.line == Slot::MAX;
                    is_first && other.principal == key.principal && other.scope == key.scope
                }
            });
            let is_spend = key.parent == Slot::MAX || key.scope == Scope::Spend;
            let has_one = key.line == Slot::MAX || key.parent == Slot::MAX;
            let mut line = key.parent;
            let mut lines = 0;
            while line != Slot::MAX && lines <= MAX_ANCESTORS {
                line = self.keys.get(line).parent;
                lines += 1;
            }
            is_fitting && is_spend && has_one && lines <= MAX_ANCESTORS
        })
    }
}
