//! Maps accounts to the watchers that follow them, so that a record wakes only those.

use std::collections::BTreeMap;

use crate::format::Id16;

/// A watcher's number, chosen by the caller.
pub type Watcher = u64;

/// The watchers of each watched account. An account need not exist yet.
///
/// Clients choose the IDs, so this is an ordered map: crafted hash collisions cannot slow it down.
#[derive(Debug, Default)]
pub struct WatchIndex {
    watchers: BTreeMap<Id16, Vec<Watcher>>,
}

impl WatchIndex {
    pub fn add(&mut self, watcher: Watcher, accounts: impl Iterator<Item = Id16>) {
        for account in accounts {
            self.watchers.entry(account).or_default().push(watcher);
        }
    }

    pub fn remove(&mut self, watcher: Watcher, accounts: impl Iterator<Item = Id16>) {
        for account in accounts {
            if let Some(watchers) = self.watchers.get_mut(&account) {
                watchers.retain(|&each| each != watcher);
                if watchers.is_empty() {
                    self.watchers.remove(&account);
                }
            }
        }
    }

    /// Returns each watcher of any of `accounts`, with the ones that it watches.
    pub fn find(&self, accounts: &[Id16]) -> BTreeMap<Watcher, Vec<Id16>> {
        let mut found: BTreeMap<Watcher, Vec<Id16>> = BTreeMap::new();
        for account in accounts {
            for &watcher in self.watchers.get(account).into_iter().flatten() {
                found.entry(watcher).or_default().push(*account);
            }
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_only_the_current_watchers_of_the_given_accounts() {
        let [a, b, c] = [[1; 16], [2; 16], [3; 16]];
        let mut index = WatchIndex::default();
        index.add(7, [a, b].into_iter());
        index.add(8, [b].into_iter());
        assert_eq!(index.find(&[a, c]), [(7, vec![a])].into());
        assert_eq!(index.find(&[b]), [(7, vec![b]), (8, vec![b])].into());
        index.remove(7, [a, b].into_iter());
        assert_eq!(index.find(&[a, b]), [(8, vec![b])].into());
        assert_eq!(index.watchers.len(), 1);
    }
}
