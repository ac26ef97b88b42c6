//! Converts between the state and its canonical rows (format.md section 10).

pub mod card;
pub mod claim;
pub mod decode;
pub mod encode;
pub mod grant;
pub mod issuer;
pub mod limit;
pub mod netting;
pub mod nodes;
pub mod proposal;
pub mod quote;
pub mod recovery;
pub mod row;
