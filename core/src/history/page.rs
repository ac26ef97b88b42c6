//! The binary format of a history index page.
//!
//! Postings are sorted by account and then by sequence number. Integers are little-endian.
//!
//! | offset | size | field |
//! |---|---|---|
//! | 0 | 2 | version = 1 |
//! | 2 | 2 | reserved |
//! | 4 | 4 | entry count n, at least 1 |
//! | 8 | 8 | base: a lower bound on the page's sequence numbers |
//! | 16 | 20 × n | directory: account (16), u32 offset of its body from the start of the page |
//! | … | … | the bodies, concatenated up to the end of the page |
//!
//! A body has a posting count (varint, at least 1); then either byte 0 and one tag shared by all
//! postings, or byte 1; then delta-encoded sequence numbers (varints, starting from the base, later
//! deltas at least 1); then, after byte 1, one tag per posting. Varints are LEB128. Disks can
//! corrupt data, so every offset and count is validated.

use crate::format::{id16_at, u16_at, u32_at, u64_at, Id16};

pub const VERSION: u16 = 1;
pub const HEADER_BYTES: usize = 16;
pub const ENTRY_BYTES: usize = 20;
pub const UNIFORM: u8 = 0;
pub const EACH: u8 = 1;

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("corrupt history index page: {0}")]
pub struct PageError(pub &'static str);

/// Appends `value` as an unsigned LEB128 varint.
#[inline]
pub fn put_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

#[inline]
fn take_varint(bytes: &mut &[u8]) -> Result<u64, PageError> {
    let (mut value, mut shift) = (0_u64, 0);
    loop {
        let Some((&byte, rest)) = bytes.split_first() else {
            return Err(PageError("truncated varint"));
        };
        *bytes = rest;
        if shift == 63 && byte > 1 || shift > 63 {
            return Err(PageError("varint overflows 64 bits"));
        }
        value |= u64::from(byte & 0x7F) << shift;
        if byte < 0x80 {
            return Ok(value);
        }
        shift += 7;
    }
}

/// A zero-copy view of a history page.
#[derive(Debug, Clone, Copy)]
pub struct PageView<'a> {
    bytes: &'a [u8],
    count: usize,
}

impl<'a> PageView<'a> {
    /// Validates a page's header and directory size. Entries are checked when read.
    ///
    /// # Errors
    /// [`PageError`] if the header or the directory size is invalid.
    pub fn parse(bytes: &'a [u8]) -> Result<Self, PageError> {
        if bytes.len() < HEADER_BYTES {
            return Err(PageError("truncated header"));
        }
        if u16_at(bytes, 0) != VERSION || u16_at(bytes, 2) != 0 {
            return Err(PageError("unknown version"));
        }
        let count = u32_at(bytes, 4) as usize;
        let directory = count.checked_mul(ENTRY_BYTES);
        let bodies = directory.and_then(|size| size.checked_add(HEADER_BYTES));
        match bodies {
            Some(bodies) if count > 0 && bodies <= bytes.len() => Ok(Self { bytes, count }),
            _ => Err(PageError("invalid directory size")),
        }
    }

    /// Returns the number of entries (one per account) on the page.
    pub fn count(self) -> usize {
        self.count
    }

    fn base(self) -> u64 {
        u64_at(self.bytes, 8)
    }

    #[inline]
    pub fn account(self, index: usize) -> Id16 {
        id16_at(self.bytes, HEADER_BYTES + index * ENTRY_BYTES)
    }

    pub fn find(self, account: &Id16) -> Option<usize> {
        let (mut low, mut high) = (0, self.count);
        while low < high {
            let middle = low + (high - low) / 2;
            if self.account(middle) < *account {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        (low < self.count && self.account(low) == *account).then_some(low)
    }

    fn offset(self, index: usize) -> usize {
        if index == self.count {
            return self.bytes.len();
        }
        u32_at(self.bytes, HEADER_BYTES + index * ENTRY_BYTES + 16) as usize
    }

    /// Calls `call` with the sequence number and tag of each posting in an entry.
    ///
    /// # Errors
    /// [`PageError`] if the entry is corrupt. `call` may already have been called.
    pub fn each(self, index: usize, mut call: impl FnMut(u64, u8)) -> Result<(), PageError> {
        let body = self.bytes.get(self.offset(index)..self.offset(index + 1));
        let mut body = body.ok_or(PageError("entry offset out of bounds"))?;
        let count = take_varint(&mut body)? as usize;
        let (&form, rest) = body.split_first().ok_or(PageError("truncated entry"))?;
        body = rest;
        if count == 0 || count > body.len() {
            return Err(PageError("invalid posting count"));
        }
        let (uniform, tags) = match form {
            UNIFORM => {
                let tag = body[0];
                body = &body[1..];
                (tag, &[][..])
            }
            EACH => {
                let (deltas, tags) = body.split_at(body.len() - count);
                body = deltas;
                (0, tags)
            }
            _ => return Err(PageError("unknown entry encoding")),
        };
        let mut sequence = self.base();
        for position in 0..count {
            let step = take_varint(&mut body)?;
            if position > 0 && step == 0 {
                return Err(PageError("duplicate sequence number"));
            }
            sequence = sequence
                .checked_add(step)
                .ok_or(PageError("sequence number overflows 64 bits"))?;
            call(sequence, tags.get(position).copied().unwrap_or(uniform));
        }
        if body.is_empty() {
            Ok(())
        } else {
            Err(PageError("trailing bytes after an entry"))
        }
    }
}
