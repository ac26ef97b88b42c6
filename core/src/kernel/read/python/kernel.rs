//! The Python class `Kernel` and its exceptions.

use pyo3::create_exception;
use pyo3::exceptions::{PyRuntimeError, PyValueError};
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;
use pyo3::types::PyBytes;

use super::applied::PyApplied;
use super::snapshot::PySnapshot;
use crate::admission::PyAdmission;
use crate::format::rows::KEY_BYTES;
use crate::format::{EnvelopeView, Genesis, Group, Id16};
use crate::kernel::read::query::KernelStatus;
use crate::kernel::read::quotas::PerQuota;
use crate::kernel::read::rate_cards::CardList;
use crate::kernel::read::rows::{List, Sight};
use crate::kernel::read::shared_kernel::{Broken, Cell};
use crate::kernel::rules::cited_payment::{cited_sequences, is_light};
use crate::kernel::rules::kernel::Kernel;

create_exception!(tallystick_core, GenesisError, PyValueError);
create_exception!(tallystick_core, BlockError, PyValueError);
create_exception!(tallystick_core, CheckpointError, PyValueError);
create_exception!(tallystick_core, KernelBroken, PyRuntimeError);

impl From<Broken> for PyErr {
    fn from(_: Broken) -> Self {
        KernelBroken::new_err("the kernel panicked earlier; the process must exit")
    }
}

fn parse_genesis(bytes: &[u8]) -> PyResult<Genesis> {
    Genesis::parse(bytes).map_err(|refusal| GenesisError::new_err(refusal.to_string()))
}

pub(super) fn array<const N: usize>(bytes: &[u8], what: &str) -> PyResult<[u8; N]> {
    bytes
        .try_into()
        .map_err(|_| PyValueError::new_err(format!("{what} must be {N} bytes")))
}

fn optional_id(bytes: Option<&[u8]>) -> PyResult<Option<Id16>> {
    bytes.map(|id| array(id, "an id")).transpose()
}

/// Maximum number of rows read while holding the lock once. Reading them takes under 1 ms.
const ROWS_PER_LOCK: usize = 1024;

/// Checks that the length of `keys` is a multiple of the table's key size, and returns that size.
fn check_keys(table: u16, keys: &[u8]) -> PyResult<usize> {
    let size = KEY_BYTES.get(usize::from(table)).copied().unwrap_or(0);
    if size == 0 {
        return Err(PyValueError::new_err(format!(
            "table {table} does not support lookup by key"
        )));
    }
    if keys.len() % size != 0 {
        let why = format!("keys of table {table} must be {size} bytes each");
        return Err(PyValueError::new_err(why));
    }
    Ok(size)
}

fn sight(reader: Option<PyBackedBytes>, in_part: bool) -> PyResult<Sight> {
    let principal = optional_id(reader.as_deref())?;
    Ok(Sight { principal, in_part })
}

/// The ledger's deterministic state machine.
#[pyclass(name = "Kernel", module = "tallystick_core", frozen)]
pub struct PyKernel {
    cell: Cell,
    genesis: Genesis,
}

impl PyKernel {
    fn of(kernel: Kernel) -> Self {
        Self {
            genesis: kernel.genesis().clone(),
            cell: Cell::new(kernel),
        }
    }

    pub(super) fn cell(&self) -> &Cell {
        &self.cell
    }

    /// Runs a query with the GIL released and returns its result as `bytes`.
    fn bytes_of<'py, T: AsRef<[u8]> + Send>(
        &self,
        py: Python<'py>,
        read: impl FnOnce(&Kernel) -> T + Send,
    ) -> PyResult<Bound<'py, PyBytes>> {
        let bytes = py.detach(|| self.cell.read(read))?;
        Ok(PyBytes::new(py, bytes.as_ref()))
    }

    /// Runs a row lookup with the GIL released and returns `bytes` or `None`.
    fn row_of<'py>(
        &self,
        py: Python<'py>,
        read: impl FnOnce(&Kernel) -> Option<Vec<u8>> + Send,
    ) -> PyResult<Option<Bound<'py, PyBytes>>> {
        let row = py.detach(|| self.cell.read(read))?;
        Ok(row.map(|row| PyBytes::new(py, &row)))
    }
}

#[pymethods]
impl PyKernel {
    #[new]
    fn new(genesis: PyBackedBytes) -> PyResult<Self> {
        Ok(Self::of(Kernel::new(parse_genesis(&genesis)?)))
    }

    #[staticmethod]
    fn restore(
        py: Python<'_>,
        genesis: PyBackedBytes,
        checkpoint: PyBackedBytes,
    ) -> PyResult<Self> {
        let genesis = parse_genesis(&genesis)?;
        match py.detach(|| Kernel::restore(genesis, &checkpoint)) {
            Ok(kernel) => Ok(Self::of(kernel)),
            Err(error) => Err(CheckpointError::new_err(error.to_string())),
        }
    }

    #[pyo3(signature = (applied_index = 0))]
    fn checkpoint<'py>(
        &self,
        py: Python<'py>,
        applied_index: u64,
    ) -> PyResult<Bound<'py, PyBytes>> {
        self.bytes_of(py, |kernel| kernel.checkpoint(applied_index))
    }

    fn snapshot(&self, py: Python<'_>) -> PyResult<PySnapshot> {
        let copy = |kernel: &Kernel| (kernel.snapshot(), kernel.status());
        let (kernel, status) = py.detach(|| self.cell.read(copy))?;
        Ok(PySnapshot::of(kernel, status))
    }

    /// Batch-verifies the block's vouchers before taking the kernel lock, then applies the block.
    #[pyo3(signature = (block, threads = 1, citations = None))]
    fn apply(
        &self,
        py: Python<'_>,
        block: PyBackedBytes,
        threads: usize,
        citations: Option<PyBackedBytes>,
    ) -> PyResult<PyApplied> {
        let citations: &[u8] = citations.as_deref().unwrap_or_default();
        let applied = py.detach(|| {
            let batch = self.cell.read(|kernel| kernel.collect_vouchers(&block))?;
            let vouchers = batch.verify(threads);
            let verified = batch.len();
            self.cell
                .change(|kernel| kernel.apply_checked(&block, &vouchers, citations))
                .map(|applied| applied.map(|inner| PyApplied::new(inner, verified)))
        })?;
        applied.map_err(|error| BlockError::new_err(error.to_string()))
    }

    fn admit(
        &self,
        py: Python<'_>,
        messages: Vec<PyBackedBytes>,
        now_ns: u64,
    ) -> PyResult<PyAdmission> {
        let admission = PyAdmission::admit(py, messages, now_ns, &self.genesis, &self.cell);
        py.detach(|| self.cell.read(|_| ()))?;
        Ok(admission)
    }

    fn state_digest<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyBytes>> {
        self.bytes_of(py, Kernel::state_digest)
    }

    fn state_rows<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyBytes>> {
        self.bytes_of(py, Kernel::state_rows)
    }

    fn verify_invariants(&self, py: Python<'_>) -> PyResult<Vec<String>> {
        Ok(py.detach(|| self.cell.read(Kernel::verify_invariants))?)
    }

    fn next_sequence(&self, py: Python<'_>) -> PyResult<u64> {
        Ok(py.detach(|| self.cell.read(Kernel::next_sequence))?)
    }

    fn status(&self, py: Python<'_>) -> PyResult<KernelStatus> {
        Ok(py.detach(|| self.cell.read(Kernel::status))?)
    }

    fn table_sizes(&self, py: Python<'_>) -> PyResult<Vec<(u16, usize)>> {
        Ok(py.detach(|| self.cell.read(Kernel::table_sizes))?)
    }

    fn quota_limits(&self, py: Python<'_>) -> PyResult<PerQuota<u32>> {
        Ok(py.detach(|| self.cell.read(Kernel::quota_limits))?)
    }

    fn quota_usage(&self, py: Python<'_>, principal: &[u8]) -> PyResult<(PerQuota<u32>, u32)> {
        let principal = array(principal, "a principal ID")?;
        Ok(py.detach(|| self.cell.read(|kernel| kernel.quota_usage(principal)))?)
    }

    fn highest_quota_usage(&self, py: Python<'_>) -> PyResult<PerQuota<(u32, Id16)>> {
        py.detach(|| {
            let (mut highest, mut step) = (PerQuota::default(), 0);
            // Release the lock between steps, so that the writer waits for at most one.
            while self
                .cell
                .read(|kernel| kernel.search_quotas(step, &mut highest))?
            {
                step += 1;
            }
            Ok(highest)
        })
    }

    fn would_free_quota(&self, py: Python<'_>, node_key: &[u8], now_ns: u64) -> PyResult<bool> {
        let node_key = array(node_key, "a public key")?;
        let read = |kernel: &Kernel| kernel.would_free_quota(node_key, now_ns);
        Ok(py.detach(|| self.cell.read(read))?)
    }

    #[getter]
    fn ledger_id<'py>(&self, py: Python<'py>) -> Bound<'py, PyBytes> {
        PyBytes::new(py, &self.genesis.ledger_id)
    }

    fn row<'py>(
        &self,
        py: Python<'py>,
        table: u16,
        key: PyBackedBytes,
    ) -> PyResult<Option<Bound<'py, PyBytes>>> {
        check_keys(table, &key)?;
        self.row_of(py, |kernel| kernel.row(table, &key))
    }

    #[pyo3(signature = (table, keys, reader = None, *, in_part = false))]
    fn rows<'py>(
        &self,
        py: Python<'py>,
        table: u16,
        keys: PyBackedBytes,
        reader: Option<PyBackedBytes>,
        in_part: bool,
    ) -> PyResult<Bound<'py, PyBytes>> {
        let key_bytes = check_keys(table, &keys)?;
        let sight = sight(reader, in_part)?;
        let rows = py.detach(|| {
            let mut rows = Vec::new();
            // Release the lock between batches, so that the writer waits for at most one.
            for part in keys.chunks(ROWS_PER_LOCK * key_bytes) {
                let read = |kernel: &Kernel| kernel.rows(table, part, sight);
                rows.extend(self.cell.read(read)?);
            }
            Ok::<_, Broken>(rows)
        })?;
        Ok(PyBytes::new(py, &rows))
    }

    #[pyo3(signature = (table, of, id, after, limit, reader = None, *, in_part = false))]
    #[expect(clippy::too_many_arguments, reason = "mirrors the Python signature")]
    fn page<'py>(
        &self,
        py: Python<'py>,
        table: u16,
        of: u16,
        id: PyBackedBytes,
        after: PyBackedBytes,
        limit: usize,
        reader: Option<PyBackedBytes>,
        in_part: bool,
    ) -> PyResult<(Bound<'py, PyBytes>, Bound<'py, PyBytes>)> {
        let id: Id16 = array(&id, "an id")?;
        let sight = sight(reader, in_part)?;
        let list = List { table, of, id };
        let read = |kernel: &Kernel| kernel.page(&list, &after, limit, sight);
        let page = py.detach(|| self.cell.read(read))?;
        let page =
            page.ok_or_else(|| PyValueError::new_err("unsupported list, or invalid `after` key"))?;
        Ok((PyBytes::new(py, &page.rows), PyBytes::new(py, &page.next)))
    }

    fn concerned<'py>(
        &self,
        py: Python<'py>,
        table: u16,
        rows: PyBackedBytes,
        limit: usize,
    ) -> PyResult<Bound<'py, PyBytes>> {
        self.bytes_of(py, |kernel| kernel.concerned(table, &rows, limit).concat())
    }

    #[pyo3(signature = (after, limit, *, drafts_of = None, owner = None, model = None))]
    fn card_list<'py>(
        &self,
        py: Python<'py>,
        after: PyBackedBytes,
        limit: usize,
        drafts_of: Option<PyBackedBytes>,
        owner: Option<PyBackedBytes>,
        model: Option<PyBackedBytes>,
    ) -> PyResult<Bound<'py, PyBytes>> {
        let after: Id16 = array(&after, "an id")?;
        let list = CardList {
            drafts_of: optional_id(drafts_of.as_deref())?,
            owner: optional_id(owner.as_deref())?,
            model: optional_id(model.as_deref())?,
        };
        self.bytes_of(py, |kernel| kernel.card_list(&list, after, limit))
    }

    #[pyo3(signature = (card, first, limit, *, model = None))]
    fn card_lines<'py>(
        &self,
        py: Python<'py>,
        card: PyBackedBytes,
        first: u32,
        limit: usize,
        model: Option<PyBackedBytes>,
    ) -> PyResult<Bound<'py, PyBytes>> {
        let card: Id16 = array(&card, "an id")?;
        let model = optional_id(model.as_deref())?;
        self.bytes_of(py, |kernel| kernel.card_lines(card, model, first, limit))
    }

    #[pyo3(signature = (unit, principal, account))]
    fn netting<'py>(
        &self,
        py: Python<'py>,
        unit: PyBackedBytes,
        principal: Option<PyBackedBytes>,
        account: Option<PyBackedBytes>,
    ) -> PyResult<Option<Vec<Bound<'py, PyBytes>>>> {
        let unit: Id16 = array(&unit, "an id")?;
        let (principal, account) = (
            optional_id(principal.as_deref())?,
            optional_id(account.as_deref())?,
        );
        let read = |kernel: &Kernel| kernel.netting_view(unit, principal, account);
        let view = py.detach(|| self.cell.read(read))?;
        Ok(view.map(|view| {
            let parts = [
                view.unit,
                view.windows,
                view.members,
                view.closed,
                view.open,
                view.pairs,
                view.figures,
            ];
            parts.map(|part| PyBytes::new(py, &part)).to_vec()
        }))
    }

    fn operators<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyBytes>> {
        self.bytes_of(py, Kernel::operators)
    }

    fn units<'py>(&self, py: Python<'py>, limit: usize) -> PyResult<Bound<'py, PyBytes>> {
        self.bytes_of(py, |kernel| kernel.units(limit))
    }

    fn supply<'py>(
        &self,
        py: Python<'py>,
        unit: PyBackedBytes,
    ) -> PyResult<Option<Bound<'py, PyBytes>>> {
        let unit = array(&unit, "an id")?;
        self.row_of(py, |kernel| kernel.supply(unit))
    }

    fn approves_upgrade(&self, py: Python<'_>, envelopes: PyBackedBytes) -> PyResult<bool> {
        let read = |kernel: &Kernel| {
            EnvelopeView::frame(&envelopes).is_ok_and(|first| kernel.approves_upgrade(first))
        };
        Ok(py.detach(|| self.cell.read(read))?)
    }

    fn nodes<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyBytes>> {
        self.bytes_of(py, Kernel::node_rows)
    }

    fn orders<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyBytes>> {
        self.bytes_of(py, Kernel::order_rows)
    }

    fn unit_id<'py>(
        &self,
        py: Python<'py>,
        symbol: PyBackedBytes,
    ) -> PyResult<Option<Bound<'py, PyBytes>>> {
        let symbol = array(&symbol, "a symbol")?;
        self.row_of(py, |kernel| kernel.unit_id(&symbol).map(Vec::from))
    }

    fn reference_uses(
        &self,
        py: Python<'_>,
        principal: PyBackedBytes,
        group: u16,
        keys: PyBackedBytes,
    ) -> PyResult<(Vec<(u64, u64)>, u64)> {
        let principal: Id16 = array(&principal, "an id")?;
        let group =
            Group::from_number(group).ok_or_else(|| PyValueError::new_err("unknown group"))?;
        let keys = keys.chunks(16).map(|key| array(key, "an idempotency key"));
        let keys = keys.collect::<PyResult<Vec<Id16>>>()?;
        let read = |kernel: &Kernel| {
            let find = |&key| kernel.reference_use(principal, group, key);
            let uses = keys.iter().map(find).map(Option::unwrap_or_default);
            (uses.collect(), kernel.references_since_ns())
        };
        Ok(py.detach(|| self.cell.read(read))?)
    }

    fn live_id<'py>(
        &self,
        py: Python<'py>,
        principal: PyBackedBytes,
        envelope_id: PyBackedBytes,
    ) -> PyResult<Option<Bound<'py, PyBytes>>> {
        let principal: Id16 = array(&principal, "an id")?;
        let envelope_id: Id16 = array(&envelope_id, "an envelope id")?;
        self.row_of(py, |kernel| kernel.live_id_row(principal, envelope_id))
    }
}

#[pyfunction]
#[pyo3(name = "cited_sequences")]
fn py_cited_sequences<'py>(py: Python<'py>, block: PyBackedBytes) -> Bound<'py, PyBytes> {
    let sequences = py.detach(|| cited_sequences(&block));
    let bytes: Vec<u8> = sequences.into_iter().flat_map(u64::to_le_bytes).collect();
    PyBytes::new(py, &bytes)
}

#[pyfunction]
#[pyo3(name = "is_light")]
fn py_is_light(block: PyBackedBytes) -> bool {
    is_light(&block)
}

pub fn register(m: &Bound<'_, PyModule>) -> PyResult<()> {
    let py = m.py();
    m.add("GenesisError", py.get_type::<GenesisError>())?;
    m.add("BlockError", py.get_type::<BlockError>())?;
    m.add("CheckpointError", py.get_type::<CheckpointError>())?;
    m.add("KernelBroken", py.get_type::<KernelBroken>())?;
    m.add_class::<PyKernel>()?;
    m.add_class::<PyApplied>()?;
    m.add_class::<KernelStatus>()?;
    m.add_function(wrap_pyfunction!(py_is_light, m)?)?;
    m.add_function(wrap_pyfunction!(py_cited_sequences, m)?)
}
