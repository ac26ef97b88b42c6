//! `tallystick_core`: the performance-critical parts of a Tallystick node.
//!
//! The crate does no I/O and uses no clock or randomness; the caller passes in whatever depends on
//! them. The same code therefore runs in a node and in the deterministic simulator.
//!
//! Each module is plain Rust, tested by `cargo test --no-default-features`. Its Python bindings are
//! added by its `register` function, which is compiled only with the `python` feature.

// The only exception is the SIMD code in `tree`, which explains why.
#![deny(unsafe_code)]

pub mod admission;
pub mod format;
pub mod history;
pub mod kernel;
pub mod raft;
pub mod sealing;
pub mod threads;
pub mod tree;
pub mod verify;

#[cfg(feature = "python")]
mod python {
    use pyo3::prelude::*;

    /// The extension module `tallystick_core._core`, re-exported by `tallystick_core`.
    #[pymodule]
    fn _core(m: &Bound<'_, PyModule>) -> PyResult<()> {
        crate::raft::register(m)?;
        crate::tree::register(m)?;
        crate::verify::register(m)?;
        crate::sealing::register(m)?;
        crate::admission::register(m)?;
        crate::kernel::register(m)?;
        crate::history::register(m)?;
        tallystick_server::register(m)?;
        m.add("__version__", env!("CARGO_PKG_VERSION"))
    }
}
