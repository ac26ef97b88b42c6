//! Raft consensus: a deterministic, sans-I/O wrapper around raft-rs.
//!
//! * [`frame`]: the wire format and its strict parser.
//! * [`message_checks`]: validation of incoming messages against the node's state.
//! * [`store`]: the part of the log that raft-rs reads synchronously.
//! * [`setup`]: startup settings and the error type.
//! * [`engine`]: the state machine in plain Rust, and the loop that drives it.
//! * [`members`]: membership changes.
//! * [`pending_writes`]: tracking of in-flight log writes.
//! * `binding`, `python_types`: the Python classes and exceptions.

#[cfg(feature = "python")]
mod binding;
mod catch_up;
pub mod engine;
pub mod frame;
pub mod limits;
pub mod members;
pub mod message_checks;
pub mod pending_writes;
#[cfg(feature = "python")]
mod python_types;
mod read_contexts;
pub mod setup;
pub mod store;

#[cfg(feature = "python")]
use pyo3::prelude::*;

#[cfg(feature = "python")]
pub fn register(m: &Bound<'_, PyModule>) -> PyResult<()> {
    python_types::register(m)?;
    binding::register(m)
}
