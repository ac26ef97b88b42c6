//! Read access to the kernel: queries, snapshots and Python bindings.

pub mod admission_lookups;
pub mod checkpoint;
pub mod history;
pub mod netting;
pub mod packed_results;
#[cfg(feature = "python")]
pub mod python;
pub mod query;
pub mod quotas;
pub mod rate_cards;
pub mod rows;
#[cfg(any(test, feature = "python"))]
pub mod shared_kernel;
