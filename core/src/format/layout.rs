//! Traits and helpers used by the generated record and row layouts.

use super::bytes::all_zero;
use super::numbers::{Group, Scope};
use super::record::RecordView;

/// The decoded fields of one kind of head (non-CONT) record.
pub trait Head {
    const FLAGS: u16;
    /// The group of record kinds within which a reference must be unique.
    const GROUP: Group;

    /// Decodes the fields. An enum field is `None` if its value is unknown.
    fn of(record: RecordView<'_>) -> Self;

    fn is_reserved_zero(record: RecordView<'_>) -> bool;
}

/// A set of key scopes, stored as a bit mask.
pub struct Scopes(u16);

impl Scopes {
    pub const fn of(scopes: &[Scope]) -> Self {
        let (mut bits, mut i) = (0, 0);
        while i < scopes.len() {
            bits |= 1 << scopes[i] as u16;
            i += 1;
        }
        Self(bits)
    }

    #[inline]
    pub fn has(&self, scope: Scope) -> bool {
        self.0 >> scope as u16 & 1 == 1
    }
}

/// A chain of row fields to follow, as `(start, end, referenced table)` steps.
///
/// The table is 0 if the field references no other row.
pub type Path = &'static [(usize, usize, u16)];

/// The read access rules for the rows of one table.
#[derive(Debug)]
pub struct Readers {
    /// Paths to the principals that may read the whole row.
    pub parties: &'static [Path],
    /// Path to a field that makes the row public if nonzero. Empty if never public.
    pub everybody: Path,
    /// Paths to the principals that may read the row without its `hidden` bytes.
    pub partly: &'static [Path],
    /// The byte range that is hidden from `partly` readers.
    pub hidden: (usize, usize),
}

impl Readers {
    /// Rules that name no readers.
    pub const NONE: Self = Self {
        parties: &[],
        everybody: &[],
        partly: &[],
        hidden: (0, 0),
    };
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RowError(pub String);

pub(super) fn check_row(
    row: &[u8],
    bytes: usize,
    reserved: &[(usize, usize)],
) -> Result<(), RowError> {
    if row.len() != bytes {
        return Err(RowError("invalid row length".to_owned()));
    }
    if !reserved
        .iter()
        .all(|&(start, end)| all_zero(&row[start..end]))
    {
        return Err(RowError("reserved bytes of a row are not zero".to_owned()));
    }
    Ok(())
}

/// Converts `None` into an "unknown {what}" error.
pub(super) fn known<T>(value: Option<T>, what: &str) -> Result<T, RowError> {
    value.ok_or_else(|| RowError(format!("unknown {what}")))
}

/// Decodes 0 or 1 as a boolean. Returns `None` for any other value.
pub(super) fn flag_of(number: u16) -> Option<bool> {
    (number <= 1).then_some(number == 1)
}
