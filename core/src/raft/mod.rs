//! Raft consensus: a deterministic, sans-I/O wrapper around raft-rs.
//!
//! * [`frame`]: the wire format and its strict parser.
//! * [`admit`]: validation of incoming messages against the node's state.
//! * [`store`]: the part of the log that raft-rs reads synchronously.
//! * [`setup`]: startup settings and the error type.
//! * [`engine`]: the state machine in plain Rust, and the loop that drives it.
//! * [`members`]: membership changes.
//! * [`writes`]: tracking of in-flight log writes.
//! * `binding`, `python_types`: the Python classes and exceptions.

pub mod admit;
#[cfg(feature = "python")]
mod binding;
pub mod engine;
mod feed;
pub mod frame;
pub mod limits;
pub mod members;
mod reads;
pub mod setup;
pub mod store;
#[cfg(feature = "python")]
mod views;
pub mod writes;

#[cfg(feature = "python")]
use pyo3::prelude::*;

/// Adds the Raft bindings to the Python module.
#[cfg(feature = "python")]
pub fn register(m: &Bound<'_, PyModule>) -> PyResult<()> {
    views::register(m)?;
    binding::register(m)
}
