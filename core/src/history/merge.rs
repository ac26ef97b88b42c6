//! A streaming k-way merge of sorted runs of history pages.
//!
//! The inputs are adjacent runs in log order, read one page at a time to bound memory. An account's
//! postings in one input all precede those in the next, so entries are simply concatenated:
//! smallest account first, and the earlier run on a tie.

use super::pack::{Packer, Page};
use super::page::{PageError, PageView};
use crate::format::Id16;

/// The reason why [`Merge::run`] returned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MergeStep {
    /// The input with this index needs its next page.
    Feed(usize),
    /// All inputs are exhausted. `finish` returns the last pages.
    Done,
}

/// The current page of one input and the read position in it.
#[derive(Default)]
struct Input {
    page: Vec<u8>,
    next_entry: usize,
}

impl Input {
    /// Copies the next entry to `packer` and returns the following account, if any.
    fn move_entry(&mut self, packer: &mut Packer) -> Result<Option<Id16>, PageError> {
        let page = PageView::parse(&self.page)?;
        page.each(self.next_entry, |sequence, tag| packer.push(sequence, tag))?;
        self.next_entry += 1;
        let has_more = self.next_entry < page.count();
        Ok(has_more.then(|| page.account(self.next_entry)))
    }
}

/// An input's next account ID and the input's index, which breaks ties.
type Head = (u128, usize);

/// Merges several sorted runs of history pages into one.
pub struct Merge {
    inputs: Vec<Input>,
    /// The next account of each input that has unread entries.
    heads: Vec<Head>,
    /// The inputs that need their next page.
    waiting: Vec<usize>,
    packer: Packer,
}

impl Merge {
    /// Creates a merge of runs in log order that start at sequence number `base`.
    pub fn new(base: u64, input_count: usize) -> Self {
        Self {
            inputs: (0..input_count).map(|_| Input::default()).collect(),
            heads: Vec::with_capacity(input_count),
            waiting: (0..input_count).rev().collect(),
            packer: Packer::new(base),
        }
    }

    /// Supplies the next page of an input, or `None` at the end of that input.
    ///
    /// # Errors
    /// [`PageError`] if the page is corrupt.
    pub fn feed(&mut self, input: usize, page: Option<Vec<u8>>) -> Result<(), PageError> {
        self.waiting.retain(|&waiting| waiting != input);
        self.heads.retain(|&(_, number)| number != input);
        if let Some(page) = page {
            let account = PageView::parse(&page)?.account(0);
            self.heads.push((u128::from_be_bytes(account), input));
            self.inputs[input] = Input {
                page,
                next_entry: 0,
            };
        }
        Ok(())
    }

    /// Merges until an input needs another page or all inputs are exhausted.
    ///
    /// # Errors
    /// [`PageError`] if a page is corrupt. The merge cannot continue.
    pub fn run(&mut self) -> Result<MergeStep, PageError> {
        loop {
            if let Some(&waiting) = self.waiting.last() {
                return Ok(MergeStep::Feed(waiting));
            }
            let Some(first) = (0..self.heads.len()).min_by_key(|&place| self.heads[place]) else {
                return Ok(MergeStep::Done);
            };
            let (account, number) = self.heads[first];
            self.packer.begin(account.to_be_bytes());
            match self.inputs[number].move_entry(&mut self.packer)? {
                Some(next) => self.heads[first].0 = u128::from_be_bytes(next),
                None => {
                    self.heads.swap_remove(first);
                    self.waiting.push(number);
                }
            }
        }
    }

    pub fn take_pages(&mut self) -> Vec<Page> {
        self.packer.take_pages()
    }

    pub fn finish(self) -> Vec<Page> {
        self.packer.finish()
    }
}
