//! Searches for one account's history postings.
//!
//! The sources (the kernel's in-memory postings, chunks and pages) cover disjoint ranges of
//! sequence numbers. The caller visits them in search order and narrows the range as it goes. No
//! posting is found twice, even if a chunk moves to another source during the search.

use super::page::{PageError, PageView};
use super::tag;
use crate::format::Id16;

/// A filter that selects postings by tag and sequence number.
#[derive(Debug, Clone)]
pub struct Accept {
    /// The tags that always match.
    pub always: [bool; 256],
    /// The tags that match only if the sequence number is in `listed`.
    pub if_listed: [bool; 256],
    /// Sequence numbers, in ascending order.
    pub listed: Vec<u64>,
}

impl Accept {
    pub fn all() -> Self {
        Self {
            always: [true; 256],
            if_listed: [false; 256],
            listed: Vec::new(),
        }
    }

    #[inline]
    fn accepts(&self, sequence: u64, tag: u8) -> bool {
        self.always[usize::from(tag)]
            || self.if_listed[usize::from(tag)] && self.listed.binary_search(&sequence).is_ok()
    }
}

/// A query for one account's postings, and the results found so far.
#[derive(Debug, Clone)]
pub struct Search {
    account: Id16,
    low: u64,
    high: u64,
    newest_first: bool,
    limit: usize,
    accept: Accept,
    /// Sequence numbers of the matches, in search order.
    pub sequences: Vec<u64>,
    pub tags: Vec<u8>,
}

impl Search {
    /// Creates a search for up to `limit` postings in `low..high`.
    pub fn new(
        account: Id16,
        (low, high): (u64, u64),
        newest_first: bool,
        limit: usize,
        accept: Accept,
    ) -> Self {
        Self {
            account,
            low,
            high,
            newest_first,
            limit,
            accept,
            sequences: Vec::new(),
            tags: Vec::new(),
        }
    }

    pub fn account(&self) -> &Id16 {
        &self.account
    }

    pub fn low(&self) -> u64 {
        self.low
    }

    pub fn high(&self) -> u64 {
        self.high
    }

    pub fn is_newest_first(&self) -> bool {
        self.newest_first
    }

    pub fn is_full(&self) -> bool {
        self.sequences.len() >= self.limit
    }

    /// Intersects the search range with `low..high`.
    pub fn narrow(&mut self, low: u64, high: u64) {
        self.low = self.low.max(low);
        self.high = self.high.min(high);
    }

    /// Adds a posting to the results if it matches and the limit is not reached.
    #[inline]
    pub fn add(&mut self, sequence: u64, tag: u8) {
        debug_assert_ne!(tag & (tag::KIND_MASK | tag::SWEPT), 0);
        let is_within = self.low <= sequence && sequence < self.high;
        if is_within && !self.is_full() && self.accept.accepts(sequence, tag) {
            self.sequences.push(sequence);
            self.tags.push(tag);
        }
    }

    /// Adds the matches found in a page.
    ///
    /// # Errors
    /// [`PageError`] if the page is corrupt.
    pub fn page(&mut self, page: &[u8]) -> Result<(), PageError> {
        let page = PageView::parse(page)?;
        let Some(entry) = page.find(&self.account) else {
            return Ok(());
        };
        if !self.newest_first {
            return page.each(entry, |sequence, tag| self.add(sequence, tag));
        }
        let mut found = Vec::new();
        let range = self.low..self.high;
        page.each(entry, |sequence, tag| {
            if range.contains(&sequence) {
                found.push((sequence, tag));
            }
        })?;
        for (sequence, tag) in found.into_iter().rev() {
            self.add(sequence, tag);
        }
        Ok(())
    }
}
