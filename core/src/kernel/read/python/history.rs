//! The Python class `KernelHistory`.

use pyo3::create_exception;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;
use pyo3::types::PyBytes;

use super::kernel::{array, PyKernel};
use crate::format::Id16;
use crate::history::{keyed_pages, KeyedPages, PyChunk, PySearch, PyWatchIndex, Watcher};
use crate::kernel::read::shared_kernel::{Broken, Cell};
use crate::kernel::rules::kernel::Kernel;

create_exception!(tallystick_core, HistoryGapError, PyValueError);

/// Watchers, each with the IDs of its affected accounts.
type FoundWatchers = Vec<(Watcher, Vec<Id16>)>;

/// Collects entries for the account history index as a kernel applies blocks.
#[pyclass(name = "KernelHistory", module = "tallystick_core", frozen)]
pub struct PyKernelHistory {
    kernel: Py<PyKernel>,
}

impl PyKernelHistory {
    fn cell(&self) -> &Cell {
        self.kernel.get().cell()
    }
}

#[pymethods]
impl PyKernelHistory {
    #[new]
    #[pyo3(signature = (kernel, *, chunk_first, since, chunk_records))]
    fn new(
        py: Python<'_>,
        kernel: Py<PyKernel>,
        chunk_first: u64,
        since: u64,
        chunk_records: u64,
    ) -> PyResult<Self> {
        let cell = kernel.get().cell();
        let start = |kernel: &mut Kernel| kernel.start_history(chunk_first, since, chunk_records);
        match py.detach(|| cell.change(start))? {
            Ok(()) => Ok(Self { kernel }),
            Err(gap) => Err(HistoryGapError::new_err(gap.to_string())),
        }
    }

    #[getter]
    fn first_sequence(&self, py: Python<'_>) -> PyResult<u64> {
        Ok(py.detach(|| self.cell().read(Kernel::history_first))?)
    }

    #[getter]
    fn is_full(&self, py: Python<'_>) -> PyResult<bool> {
        Ok(py.detach(|| self.cell().read(Kernel::is_history_full))?)
    }

    fn take(&self, py: Python<'_>) -> PyResult<Option<PyChunk>> {
        let chunk = py.detach(|| self.cell().change(Kernel::take_history))?;
        Ok(chunk.map(|inner| PyChunk { inner }))
    }

    /// Encodes a chunk as pages, locking the kernel only to look up account IDs.
    fn pack<'py>(&self, py: Python<'py>, chunk: &PyChunk) -> PyResult<KeyedPages<'py>> {
        let pages = py.detach(|| {
            let groups = chunk.inner.groups();
            let ids = self
                .cell()
                .read(|kernel| kernel.account_ids(groups.slots()))?;
            Ok::<_, Broken>(groups.pack(&ids))
        })?;
        Ok(keyed_pages(py, &pages))
    }

    fn search(&self, py: Python<'_>, search: &PySearch) -> PyResult<u64> {
        let search = &search.inner;
        Ok(py.detach(|| {
            self.cell()
                .read(|kernel| kernel.search_history(&mut search.lock()))
        })?)
    }

    fn search_chunk(&self, py: Python<'_>, chunk: &PyChunk, search: &PySearch) -> PyResult<()> {
        let (chunk, search) = (&chunk.inner, &search.inner);
        py.detach(|| {
            let mut search = search.lock();
            let account = *search.account();
            if let Some(slot) = self.cell().read(|kernel| kernel.account_slot(account))? {
                chunk.search(slot, &mut search);
            }
            Ok::<_, Broken>(())
        })?;
        Ok(())
    }

    /// Locks the kernel only to copy the slots and to look up their IDs.
    fn find_watchers(
        &self,
        py: Python<'_>,
        index: &PyWatchIndex,
        low: u64,
        high: u64,
    ) -> PyResult<Option<FoundWatchers>> {
        py.detach(|| {
            let cell = self.cell();
            let Some(mut slots) = cell.read(|kernel| kernel.affected_slots(low, high))? else {
                return Ok(None);
            };
            slots.sort_unstable();
            slots.dedup();
            let accounts = cell.read(|kernel| kernel.account_ids(&slots))?;
            let found = index.inner.lock().find(&accounts);
            Ok(Some(found.into_iter().collect()))
        })
    }

    fn accounts_of<'py>(
        &self,
        py: Python<'py>,
        principal: PyBackedBytes,
        limit: usize,
    ) -> PyResult<Bound<'py, PyBytes>> {
        let principal: Id16 = array(&principal, "an id")?;
        let ids = py.detach(|| {
            self.cell()
                .read(|kernel| kernel.accounts_of(principal, limit))
        })?;
        Ok(PyBytes::new(py, ids.as_flattened()))
    }
}

pub fn register(m: &Bound<'_, PyModule>) -> PyResult<()> {
    m.add("HistoryGapError", m.py().get_type::<HistoryGapError>())?;
    m.add_class::<PyKernelHistory>()
}
