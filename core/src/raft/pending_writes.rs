//! Tracks in-flight log writes, so that overwritten entries never count as durable.
//!
//! Writes complete in order, but several can be in flight, and a later one may overwrite an earlier
//! one. raft-rs identifies a completed write by its last (index, term), which has an ABA problem:
//! an entry can be written, overwritten and written again. When the first A completes, raft-rs
//! would apply or acknowledge an entry that B is about to overwrite on disk. A write is therefore
//! reported only once no outstanding write will overwrite any of it.

use std::collections::VecDeque;

#[derive(Debug, Clone, Copy)]
struct Write {
    number: u64,
    first: u64,
    last: u64,
}

/// The log writes that have not been reported to raft-rs yet, oldest first.
#[derive(Debug, Default)]
pub struct Writes(VecDeque<Write>);

impl Writes {
    /// Records that batch `number` writes the entries from `first` to `last`.
    pub fn begin(&mut self, number: u64, first: u64, last: u64) {
        self.0.push_back(Write {
            number,
            first,
            last,
        });
    }

    /// Marks the writes up to batch `number` as durable. Returns the highest batch number that is
    /// safe to report to raft-rs.
    pub fn finish(&mut self, number: u64) -> Option<u64> {
        let done = self.0.partition_point(|write| write.number <= number);
        let count = self.reportable(done);
        let last = self.0.drain(..count).next_back();
        if count == done {
            Some(number)
        } else {
            last.map(|write| write.number)
        }
    }

    /// Returns how many of the `done` oldest writes can be reported as durable because no later
    /// write overwrites them.
    fn reportable(&self, done: usize) -> usize {
        (1..=done)
            .rev()
            .find(|&count| {
                let newest = self.0.range(..count).map(|write| write.last).max();
                let replaced = self.0.range(count..).map(|write| write.first).min();
                replaced.is_none_or(|replaced| newest < Some(replaced))
            })
            .unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::Writes;

    #[test]
    fn writes_in_sequence_are_reported_as_they_complete() {
        let mut writes = Writes::default();
        writes.begin(1, 1, 3);
        writes.begin(4, 4, 4);
        assert_eq!(writes.finish(2), Some(2));
        assert_eq!(writes.finish(4), Some(4));
        assert_eq!(writes.finish(9), Some(9));
    }

    #[test]
    fn overwritten_write_is_reported_only_with_its_replacement() {
        let mut writes = Writes::default();
        writes.begin(1, 5, 5);
        writes.begin(2, 5, 5);
        writes.begin(3, 5, 6);
        assert_eq!(writes.finish(1), None);
        assert_eq!(writes.finish(2), None);
        assert_eq!(writes.finish(3), Some(3));
    }

    #[test]
    fn writes_below_truncation_index_are_reported() {
        let mut writes = Writes::default();
        writes.begin(1, 5, 5);
        writes.begin(2, 6, 7);
        writes.begin(3, 7, 7);
        assert_eq!(writes.finish(2), Some(1));
        assert_eq!(writes.finish(3), Some(3));
    }
}
