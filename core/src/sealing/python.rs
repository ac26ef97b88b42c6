//! Python bindings for envelope signing, documented in `_sealing.pyi`.

use std::sync::Arc;

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;
use pyo3::types::PyBytes;

use super::signing_thread::{Batch, Helper, Order};
use super::{Key, Sealed, Terms};
use crate::threads::run_tasks;
use crate::verify::to_fixed_array;

/// A `Sealer` followed by the arguments of its `seal` method.
type Wanted = (
    Py<Sealer>,
    PyBackedBytes,
    PyBackedBytes,
    u64,
    PyBackedBytes,
    bool,
);

/// An Ed25519 signing key that builds signed envelopes.
#[pyclass(frozen, module = "tallystick_core")]
struct Sealer {
    key: Arc<Key>,
}

#[pymethods]
impl Sealer {
    #[new]
    fn new(seed: &[u8]) -> PyResult<Self> {
        let key = Arc::new(Key::new(to_fixed_array(seed, "a seed")?));
        Ok(Self { key })
    }

    fn sign<'py>(&self, py: Python<'py>, message: &[u8]) -> Bound<'py, PyBytes> {
        PyBytes::new(py, &self.key.sign(message))
    }

    fn seal<'py>(
        &self,
        py: Python<'py>,
        ledger_id: &[u8],
        envelope_id: &[u8],
        valid_until_ns: u64,
        records: &[u8],
        atomic: bool,
    ) -> PyResult<Bound<'py, PyBytes>> {
        let terms = Terms {
            ledger_id: &to_fixed_array(ledger_id, "a ledger id")?,
            envelope_id: &to_fixed_array(envelope_id, "an envelope id")?,
            valid_until_ns,
            atomic,
        };
        whole(py, super::seal(&self.key, terms, records), records)
    }
}

fn whole<'py>(
    py: Python<'py>,
    before: Option<Sealed>,
    records: &[u8],
) -> PyResult<Bound<'py, PyBytes>> {
    let before = before
        .ok_or_else(|| PyValueError::new_err("expected 1 to 8,190 records of 128 bytes each"))?;
    PyBytes::new_with(py, before.len() + records.len(), |out| {
        let (head, rest) = out.split_at_mut(before.len());
        head.copy_from_slice(&before);
        rest.copy_from_slice(records);
        Ok(())
    })
}

#[pyfunction]
fn seal_all(
    py: Python<'_>,
    wanted: Vec<Wanted>,
    threads: usize,
) -> PyResult<Vec<Bound<'_, PyBytes>>> {
    let ids = wanted
        .iter()
        .map(|(_, ledger_id, envelope_id, ..)| {
            let ledger_id = to_fixed_array(ledger_id, "a ledger id")?;
            Ok((ledger_id, to_fixed_array(envelope_id, "an envelope id")?))
        })
        .collect::<PyResult<Vec<_>>>()?;
    let sealed = py.detach(|| {
        run_tasks(wanted.len(), threads, |index| {
            let (sealer, _, _, valid_until_ns, records, atomic) = &wanted[index];
            let terms = Terms {
                ledger_id: &ids[index].0,
                envelope_id: &ids[index].1,
                valid_until_ns: *valid_until_ns,
                atomic: *atomic,
            };
            super::seal(&sealer.get().key, terms, records)
        })
    });
    let both = sealed.into_iter().zip(&wanted);
    both.map(|(before, (_, _, _, _, records, _))| whole(py, before, records))
        .collect()
}

/// A background thread that builds and signs envelopes.
#[pyclass(frozen, module = "tallystick_core")]
struct SealingThread {
    helper: Helper,
}

#[pymethods]
impl SealingThread {
    #[new]
    fn new() -> Self {
        let helper = Helper::start();
        Self { helper }
    }

    fn begin(&self, wanted: Vec<Wanted>) -> PyResult<Sealing> {
        let order = |(sealer, ledger_id, envelope_id, valid_until_ns, records, atomic): Wanted| {
            Ok(Order {
                key: Arc::clone(&sealer.get().key),
                ledger_id: to_fixed_array(&ledger_id, "a ledger id")?,
                envelope_id: to_fixed_array(&envelope_id, "an envelope id")?,
                valid_until_ns,
                atomic,
                records: records.to_vec(),
            })
        };
        let orders = wanted.into_iter().map(order).collect::<PyResult<_>>()?;
        let batch = self.helper.begin(orders);
        Ok(Sealing { batch })
    }
}

/// A batch of envelopes being signed in the background.
#[pyclass(frozen, module = "tallystick_core")]
struct Sealing {
    batch: Arc<Batch>,
}

#[pymethods]
impl Sealing {
    fn finish<'py>(&self, py: Python<'py>) -> PyResult<Vec<Bound<'py, PyBytes>>> {
        let sealed = py.detach(|| self.batch.finish()).into_iter();
        sealed
            .map(|(before, records)| whole(py, before, records))
            .collect()
    }
}

pub fn register(m: &Bound<'_, PyModule>) -> PyResult<()> {
    m.add_class::<Sealer>()?;
    m.add_class::<Sealing>()?;
    m.add_class::<SealingThread>()?;
    m.add_function(wrap_pyfunction!(seal_all, m)?)
}
