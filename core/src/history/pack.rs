//! Encodes sorted history postings as pages.
//!
//! A page ends as soon as its directory and entries reach 32 KiB, even in the middle of an account,
//! which then continues on the next page. Page boundaries depend only on the postings.

use super::page::{put_varint, EACH, ENTRY_BYTES, HEADER_BYTES, UNIFORM, VERSION};
use crate::format::Id16;

/// Target size of a page.
const PAGE_BYTES: usize = 32 * 1024;

/// An encoded page, keyed by the account and sequence number of its first posting.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Page {
    pub account: Id16,
    pub sequence: u64,
    /// Number of postings on the page.
    pub count: u64,
    pub bytes: Vec<u8>,
}

/// Builds pages from postings sorted by account and then by sequence number.
pub struct Packer {
    base: u64,
    account: Id16,
    /// The previous sequence number, for delta encoding.
    last: u64,
    count: u64,
    first_tag: u8,
    is_uniform: bool,
    steps: Vec<u8>,
    tags: Vec<u8>,
    directory: Vec<u8>,
    bodies: Vec<u8>,
    /// Account and sequence number of the current page's first posting.
    begins: Option<(Id16, u64)>,
    page_count: u64,
    pages: Vec<Page>,
}

impl Packer {
    /// Creates a packer for postings with sequence numbers of at least `base`.
    pub fn new(base: u64) -> Self {
        Self {
            base,
            account: Id16::default(),
            last: base,
            count: 0,
            first_tag: 0,
            is_uniform: true,
            steps: Vec::new(),
            tags: Vec::new(),
            directory: Vec::new(),
            bodies: Vec::new(),
            begins: None,
            page_count: 0,
            pages: Vec::new(),
        }
    }

    /// Sets the account for the following postings. Accounts must not decrease.
    pub fn begin(&mut self, account: Id16) {
        if account != self.account {
            self.end_entry();
            self.account = account;
        }
    }

    /// Appends a posting for the current account. Sequence numbers must increase.
    #[inline]
    pub fn push(&mut self, sequence: u64, tag: u8) {
        if self.count == 0 {
            self.begins.get_or_insert((self.account, sequence));
            self.first_tag = tag;
        }
        put_varint(&mut self.steps, sequence - self.last);
        self.is_uniform &= tag == self.first_tag;
        self.tags.push(tag);
        self.last = sequence;
        self.count += 1;
        self.page_count += 1;
        let directory = self.directory.len() + ENTRY_BYTES;
        if directory + self.bodies.len() + self.steps.len() >= PAGE_BYTES {
            self.end_page();
        }
    }

    fn end_entry(&mut self) {
        if self.count == 0 {
            return;
        }
        self.directory.extend_from_slice(&self.account);
        // The cast is safe: a page ends at most eleven bytes past 32 KiB.
        self.directory
            .extend_from_slice(&(self.bodies.len() as u32).to_le_bytes());
        put_varint(&mut self.bodies, self.count);
        if self.is_uniform {
            self.bodies.extend_from_slice(&[UNIFORM, self.first_tag]);
            self.bodies.append(&mut self.steps);
        } else {
            self.bodies.push(EACH);
            self.bodies.append(&mut self.steps);
            self.bodies.append(&mut self.tags);
        }
        self.steps.clear();
        self.tags.clear();
        self.is_uniform = true;
        self.count = 0;
        self.last = self.base;
    }

    fn end_page(&mut self) {
        self.end_entry();
        let Some((account, sequence)) = self.begins.take() else {
            return;
        };
        let count = self.directory.len() / ENTRY_BYTES;
        let bodies_at = HEADER_BYTES + self.directory.len();
        let mut bytes = Vec::with_capacity(bodies_at + self.bodies.len());
        bytes.extend_from_slice(&VERSION.to_le_bytes());
        bytes.extend_from_slice(&[0; 2]);
        bytes.extend_from_slice(&(count as u32).to_le_bytes());
        bytes.extend_from_slice(&self.base.to_le_bytes());
        for entry in self.directory.chunks_exact(ENTRY_BYTES) {
            let offset = crate::format::u32_at(entry, 16) + bodies_at as u32;
            bytes.extend_from_slice(&entry[..16]);
            bytes.extend_from_slice(&offset.to_le_bytes());
        }
        bytes.append(&mut self.bodies);
        self.directory.clear();
        self.pages.push(Page {
            account,
            sequence,
            count: std::mem::take(&mut self.page_count),
            bytes,
        });
    }

    pub fn take_pages(&mut self) -> Vec<Page> {
        std::mem::take(&mut self.pages)
    }

    /// Completes the last page and returns all pages not yet taken.
    pub fn finish(mut self) -> Vec<Page> {
        self.end_page();
        self.pages
    }
}
