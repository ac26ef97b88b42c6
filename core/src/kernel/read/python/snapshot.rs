//! The Python classes `Snapshot` and `Checkpoint`.

use std::collections::VecDeque;

use parking_lot::Mutex;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::PyBytes;

use crate::kernel::read::query::KernelStatus;
use crate::kernel::rules::kernel::Kernel;

/// Size of each chunk of a serialized snapshot. Copying a chunk holds the GIL for under 1 ms.
const PIECE_BYTES: usize = 1 << 20;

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

    fn used<T: Send>(
        &self,
        py: Python<'_>,
        use_up: impl FnOnce(&Kernel) -> T + Send,
    ) -> PyResult<T> {
        py.detach(|| {
            let kernel = self.kernel.lock().take()?;
            Some(use_up(&kernel))
        })
        .ok_or_else(|| PyValueError::new_err("the snapshot was already consumed"))
    }
}

#[pymethods]
impl PySnapshot {
    #[getter]
    fn status(&self) -> KernelStatus {
        self.status.clone()
    }

    fn state_digest<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyBytes>> {
        let digest = self.used(py, Kernel::state_digest)?;
        Ok(PyBytes::new(py, &digest))
    }

    #[pyo3(signature = (applied_index = 0))]
    fn checkpoint(&self, py: Python<'_>, applied_index: u64) -> PyResult<PyCheckpoint> {
        let pieces = self.used(py, |kernel| {
            let mut pieces = Pieces::default();
            kernel.write_checkpoint(applied_index, &mut |bytes| pieces.push(bytes));
            pieces
        })?;
        Ok(PyCheckpoint {
            size: pieces.size,
            pieces: Mutex::new(pieces.pieces),
        })
    }
}

/// A byte buffer stored as a queue of chunks.
#[derive(Default)]
struct Pieces {
    pieces: VecDeque<Vec<u8>>,
    size: usize,
}

impl Pieces {
    fn push(&mut self, bytes: &[u8]) {
        self.size += bytes.len();
        match self.pieces.back_mut() {
            Some(last) if last.len() + bytes.len() <= PIECE_BYTES => last.extend_from_slice(bytes),
            _ => {
                let mut piece = Vec::with_capacity(PIECE_BYTES.max(bytes.len()));
                piece.extend_from_slice(bytes);
                self.pieces.push_back(piece);
            }
        }
    }
}

#[pyclass(name = "Checkpoint", module = "tallystick_core", frozen)]
pub struct PyCheckpoint {
    size: usize,
    pieces: Mutex<VecDeque<Vec<u8>>>,
}

#[pymethods]
impl PyCheckpoint {
    fn __len__(&self) -> usize {
        self.size
    }

    fn __iter__(itself: PyRef<'_, Self>) -> PyRef<'_, Self> {
        itself
    }

    fn __next__<'py>(&self, py: Python<'py>) -> Option<Bound<'py, PyBytes>> {
        let piece = self.pieces.lock().pop_front()?;
        Some(PyBytes::new(py, &piece))
    }
}

pub fn register(m: &Bound<'_, PyModule>) -> PyResult<()> {
    m.add_class::<PySnapshot>()?;
    m.add_class::<PyCheckpoint>()
}
