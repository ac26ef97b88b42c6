//! Read access to the kernel: queries, snapshots and Python bindings.

pub mod admit;
pub mod checkpoint;
pub mod history;
pub mod netting;
pub mod packed;
#[cfg(feature = "python")]
pub mod python;
pub mod query;
pub mod rate_cards;
pub mod rows;
#[cfg(any(test, feature = "python"))]
pub mod shared_kernel;
