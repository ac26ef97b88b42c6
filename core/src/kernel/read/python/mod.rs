//! Python bindings for the kernel, documented in `_kernel.pyi`.

mod applied;
mod checkpoint;
mod history;
mod kernel;
mod snapshot;
mod write_usage;

use pyo3::prelude::*;

pub fn register(m: &Bound<'_, PyModule>) -> PyResult<()> {
    kernel::register(m)?;
    checkpoint::register(m)?;
    snapshot::register(m)?;
    m.add_class::<write_usage::WriteUsage>()?;
    history::register(m)
}
