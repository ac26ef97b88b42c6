//! The deterministic kernel: `(state, block) -> (state, results, effects, leaves)`.
//!
//! The rules are those of `semantics.md`, in its order; the bytes are those of
//! `format.md`. The executable specification in `ledger/tallystick_ledger/spec` is the same
//! in plain Python, and tests bind the two. Nothing here knows a clock, chance, a thread or I/O.
//!
//! Each folder imports only from those above it, and no files import each other in a circle
//! (`tests/project/test_kernel_imports.py`).
//!
//! | folder | what | begin with |
//! |---|---|---|
//! | `rows` | rows, and the tables that hold them | `table`, `account`, `hold` |
//! | `state` | the state, all changes of it, and what must hold of it | `tables`, `journal` |
//! | `codec` | rows as bytes and back, and the digest | `encode`, `decode` |
//! | `rules` | a block, an envelope, a record; one function for each kind | `apply`, `dispatch` |
//! | `read` | reads, histories, checkpoints, and the Python faces | `rows`, `checkpoint` |
//!
//! A refused record or block is a value. A broken invariant is a panic: it means that this node
//! can no longer say what the ledger says, and the only honest reaction is to stop.

mod codec;
mod read;
mod rows;
mod rules;
mod state;

pub use read::checkpoint::{checkpoint_info, CheckpointError, CheckpointInfo};
pub use read::history::HistoryGap;
pub use read::market::CardList;
pub use read::netting::NettingView;
#[cfg(feature = "python")]
pub use read::python::register;
pub use read::query::KernelStatus;
pub use read::rows::{List, Page, Sight};
pub use rows::Slot;
pub use rules::apply::{Applied, BlockError, EnvelopeOutcome};
pub use rules::citation::{cited_sequences, extra_work};
pub use rules::kernel::Kernel;
pub use rules::voucher::{CheckedVouchers, VoucherBatch};
