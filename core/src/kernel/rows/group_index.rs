//! An index that lists IDs in sorted order by group, such as account IDs by owner.
//!
//! New entries are appended to an unsorted tail. When the tail is large enough, its older part is
//! sorted into an immutable run, and reads merge all runs. Adding is therefore cheap, and a page
//! costs little more than its size however many IDs there are. Up to one envelope's worth of recent
//! entries can be rolled back.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::table::Slot;
use crate::format::Id16;

/// Number of entries in each sorted run. Sorting one takes about a millisecond.
const PART: usize = 1 << 14;
/// Number of recent entries kept unsorted so that they can be rolled back. Must cover a full
/// envelope's records.
const NEWEST: usize = 1 << 13;

type Entry = (Slot, Id16);

/// An index of IDs by group, stored as sorted runs plus an unsorted tail.
#[derive(Debug, Default)]
pub struct Roll {
    newest: Vec<Entry>,
    parts: Vec<Vec<Entry>>,
}

impl Roll {
    pub fn add(&mut self, group: Slot, id: Id16) {
        self.newest.push((group, id));
        if self.newest.len() == PART + NEWEST {
            let newest = self.newest.split_off(PART);
            let mut part = std::mem::replace(&mut self.newest, newest);
            part.sort_unstable();
            self.parts.push(part);
        }
    }

    /// Removes the most recently added entry.
    pub fn take_back(&mut self) {
        self.newest.pop();
    }

    /// Moves an ID to another group, without changing which entry was added last.
    pub fn regroup(&mut self, id: Id16, from: Slot, to: Slot) {
        let (old, new) = ((from, id), (to, id));
        for part in &mut self.parts {
            if let Ok(at) = part.binary_search(&old) {
                part.remove(at);
                part.insert(part.partition_point(|entry| *entry < new), new);
                return;
            }
        }
        if let Some(entry) = self.newest.iter_mut().find(|entry| **entry == old) {
            *entry = new;
        }
    }

    /// Returns up to `limit` IDs of `group` that are above `after`, ascending.
    pub fn behind(&self, group: Slot, after: Id16, limit: usize) -> Vec<Id16> {
        let start = (group, after);
        let newest = self.newest.iter().copied();
        let own = newest.filter(|entry| entry.0 == group && *entry > start);
        let mut newest: Vec<_> = own.collect();
        if newest.len() > limit {
            newest.select_nth_unstable(limit);
            newest.truncate(limit);
        }
        newest.sort_unstable();
        let parts = self.parts.iter().chain([&newest]);
        let rests = parts.map(|part| &part[part.partition_point(|entry| *entry <= start)..]);
        let firsts = rests.filter_map(<[Entry]>::split_first);
        let mut firsts: BinaryHeap<_> = firsts.map(Reverse).collect();
        let mut ids = Vec::new();
        while let Some(Reverse((&(of, id), rest))) = firsts.pop().filter(|_| ids.len() < limit) {
            if of != group {
                break;
            }
            ids.push(id);
            firsts.extend(rest.split_first().map(Reverse));
        }
        ids
    }

    pub fn sorted(&self) -> Vec<Entry> {
        let parts = self.parts.iter().flatten();
        let mut all: Vec<_> = parts.chain(&self.newest).copied().collect();
        all.sort_unstable();
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::sha256;

    #[test]
    fn regroups_ids_in_sorted_runs_and_in_the_tail() {
        let mut roll = Roll::default();
        let last = (PART + NEWEST) as u128;
        (1..=last).for_each(|number| roll.add(1, number.to_be_bytes()));
        let moved = [7, last].map(u128::to_be_bytes);
        for id in moved {
            roll.regroup(id, 1, 0);
        }
        assert_eq!(roll.behind(0, [0; 16], 9), moved);
        assert_eq!(roll.behind(1, [0; 16], usize::MAX).len(), PART + NEWEST - 2);
        roll.take_back();
        assert_eq!(roll.behind(0, [0; 16], 9), moved[..1]);
    }

    #[test]
    fn group_ids_are_sorted_regardless_of_insertion_order() {
        let mut roll = Roll::default();
        let id = |number: u32| {
            let hash = sha256(&number.to_le_bytes());
            hash[..16].try_into().unwrap_or_default()
        };
        let count = 3 * PART as u32 + 99;
        for number in 0..count {
            roll.add(number % 3, id(number));
            roll.add(9, [1; 16]);
            roll.take_back();
        }
        assert_eq!((roll.parts.len(), roll.sorted().len()), (2, count as usize));
        for group in 0..4 {
            let mut all: Vec<Id16> = (0..count).filter(|n| n % 3 == group).map(id).collect();
            all.sort_unstable();
            let (mut read, mut after) = (Vec::new(), [0; 16]);
            while let Some(&last) = roll.behind(group, after, 7_000).last() {
                read.extend(roll.behind(group, after, 7_000));
                after = last;
            }
            assert_eq!(read, all);
        }
    }
}
