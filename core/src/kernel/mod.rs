//! The kernel: the ledger's deterministic state machine.
//!
//! It computes `(state, block) -> (state, results, effects, leaves)` without clocks, randomness,
//! threads or I/O. The rules follow `semantics.md`, in the same order, and the encodings follow
//! `format.md`. Tests compare it with the Python specification in `ledger/tallystick_ledger/spec`.
//!
//! Each folder imports only from those listed above it, and there are no import cycles
//! (`tests/project/test_kernel_imports.py`).
//!
//! | folder | contents | start with |
//! |---|---|---|
//! | `rows` | row types and their containers | `table`, `account`, `hold` |
//! | `state` | the state, its mutations and its invariants | `tables`, `journal` |
//! | `codec` | row encoding and the state digest | `encode`, `decode` |
//! | `rules` | execution of blocks, envelopes and each record kind | `apply`, `dispatch` |
//! | `read` | queries, history, snapshots and Python bindings | `rows`, `checkpoint` |
//!
//! A rejected record or block is an ordinary return value. A violated invariant panics, because the
//! node's state can no longer be trusted.

mod codec;
mod read;
mod rows;
mod rules;
mod state;

pub use read::checkpoint::{checkpoint_info, CheckpointError, CheckpointInfo};
pub use read::history::HistoryGap;
pub use read::netting::NettingView;
#[cfg(feature = "python")]
pub use read::python::register;
pub use read::query::KernelStatus;
pub use read::rate_cards::CardList;
pub use read::rows::{List, Page, Sight};
pub use rows::Slot;
pub use rules::apply::{Applied, BlockError, EnvelopeOutcome};
pub use rules::cited_payment::{cited_sequences, extra_work};
pub use rules::kernel::Kernel;
pub use rules::voucher_batch::{CheckedVouchers, VoucherBatch};
