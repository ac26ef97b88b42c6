//! Read access to the kernel: queries, snapshots and Python bindings.

pub mod admit;
#[cfg(any(test, feature = "python"))]
pub mod cell;
pub mod checkpoint;
pub mod history;
pub mod market;
pub mod netting;
pub mod packed;
#[cfg(feature = "python")]
pub mod python;
pub mod query;
pub mod rows;
