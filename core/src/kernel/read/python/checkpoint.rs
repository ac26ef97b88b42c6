//! The Python binding of `checkpoint_info`.

use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;

use super::kernel::CheckpointError;
use crate::kernel::read::checkpoint::{checkpoint_info, CheckpointInfo};

#[pyfunction]
#[pyo3(name = "checkpoint_info")]
fn py_checkpoint_info(py: Python<'_>, checkpoint: PyBackedBytes) -> PyResult<CheckpointInfo> {
    let info = py.detach(|| checkpoint_info(&checkpoint));
    info.map_err(|error| CheckpointError::new_err(error.to_string()))
}

pub fn register(m: &Bound<'_, PyModule>) -> PyResult<()> {
    m.add_class::<CheckpointInfo>()?;
    m.add_function(wrap_pyfunction!(py_checkpoint_info, m)?)
}
