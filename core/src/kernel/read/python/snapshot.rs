//! The Python classes `Snapshot` and `Checkpoint`.

use std::num::NonZeroUsize;

use parking_lot::Mutex;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::PyBytes;

use crate::kernel::read::query::KernelStatus;
use crate::kernel::rules::kernel::Kernel;

/// A frozen copy of the kernel's state. It can be hashed or serialized only once.
///
/// It shares rows with the kernel, so it is dropped right after use, with the GIL released.
#[pyclass(name = "Snapshot", module = "tallystick_core", frozen)]
pub struct PySnapshot {
    kernel: Mutex<Option<Kernel>>,
    status: KernelStatus,
}

impl PySnapshot {
    pub fn of(kernel: Kernel, status: KernelStatus) -> Self {
        Self {
            kernel: Mutex::new(Some(kernel)),
            status,
        }
    }
}

fn take(kernel: &Mutex<Option<Kernel>>) -> PyResult<Kernel> {
    let kernel = kernel.lock().take();
    kernel.ok_or_else(|| PyValueError::new_err("the snapshot was already consumed"))
}

#[pymethods]
impl PySnapshot {
    #[getter]
    fn status(&self) -> KernelStatus {
        self.status.clone()
    }

    fn state_digest<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyBytes>> {
        let kernel = take(&self.kernel)?;
        let digest = py.detach(move || kernel.state_digest());
        Ok(PyBytes::new(py, &digest))
    }

    #[pyo3(signature = (applied_index = 0))]
    fn checkpoint(&self, py: Python<'_>, applied_index: u64) -> PyResult<PyCheckpoint> {
        let kernel = take(&self.kernel)?;
        Ok(PyCheckpoint {
            applied_index,
            size: py.detach(|| kernel.checkpoint_bytes()),
            kernel: Mutex::new(Some(kernel)),
        })
    }
}

/// A snapshot that is serialized while it is written, so that it is never in memory as a whole.
#[pyclass(name = "Checkpoint", module = "tallystick_core", frozen)]
pub struct PyCheckpoint {
    applied_index: u64,
    size: usize,
    kernel: Mutex<Option<Kernel>>,
}

#[pymethods]
impl PyCheckpoint {
    fn __len__(&self) -> usize {
        self.size
    }

    fn write_to(
        &self,
        py: Python<'_>,
        write: Py<PyAny>,
        chunk_bytes: NonZeroUsize,
    ) -> PyResult<()> {
        let (kernel, chunk_bytes) = (take(&self.kernel)?, chunk_bytes.get());
        let send = |chunk: &[u8]| {
            Python::attach(|py| write.call1(py, (PyBytes::new(py, chunk),)).map(drop))
        };
        py.detach(move || {
            let (mut buffer, mut outcome) = (Vec::new(), Ok(()));
            kernel.write_checkpoint(self.applied_index, &mut |bytes| {
                buffer.extend_from_slice(bytes);
                while buffer.len() > chunk_bytes {
                    if outcome.is_ok() {
                        outcome = send(&buffer[..chunk_bytes]);
                    }
                    buffer.drain(..chunk_bytes);
                }
            });
            outcome.and_then(|()| send(&buffer))
        })
    }
}

pub fn register(m: &Bound<'_, PyModule>) -> PyResult<()> {
    m.add_class::<PySnapshot>()?;
    m.add_class::<PyCheckpoint>()
}
