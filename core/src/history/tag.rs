//! The one-byte tag of a posting, which lets most filters avoid reading the record.
//!
//! | bits | meaning |
//! |---|---|
//! | 0 to 5 | `HISTORY_TAG` of the record's kind; 0 if only an expiry sweep affected the account |
//! | 6 | the record was rejected |
//! | 7 | a hold on the account expired just before the record |

pub use crate::format::records::history_tag as of_kind;

/// The bits that encode the record kind.
pub const KIND_MASK: u8 = 0x3F;
pub const REFUSED: u8 = 0x40;
/// Set if the expiry sweep that ran before the record affected the account.
pub const SWEPT: u8 = 0x80;
