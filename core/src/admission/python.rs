//! Python bindings for admission, documented in `_admission.pyi`.

use hashbrown::HashMap;
use pyo3::exceptions::{PyIndexError, PyValueError};
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;
use pyo3::types::PyBytes;

use super::{Admission, AdmissionState};
use crate::format::{BlockView, Genesis, Heads, Id16, Key32, Possession};

/// Admission results for a batch of messages.
#[pyclass(name = "Admission", module = "tallystick_core")]
pub struct PyAdmission {
    inner: Admission<PyBackedBytes>,
}

impl PyAdmission {
    /// Runs all admission checks except signature verification, with the GIL released.
    pub fn admit(
        py: Python<'_>,
        messages: Vec<PyBackedBytes>,
        now_ns: u64,
        genesis: &Genesis,
        state: &(impl AdmissionState + Sync),
    ) -> Self {
        let inner = py.detach(|| Admission::new(messages, now_ns, genesis, state));
        Self { inner }
    }

    /// Returns the principals of message `m` with their accepted bytes, largest first.
    pub fn payer_ids(&self, m: usize) -> PyResult<Vec<(Id16, u64)>> {
        Ok(self.inner.payers(self.index(m)?))
    }

    fn index(&self, m: usize) -> PyResult<usize> {
        if m < self.inner.message_count() {
            Ok(m)
        } else {
            Err(PyIndexError::new_err("message index out of range"))
        }
    }

    fn check(&self, m: usize, envelope: usize) -> PyResult<()> {
        if envelope < self.inner.envelope_count(self.index(m)?) {
            Ok(())
        } else {
            Err(PyIndexError::new_err("envelope index out of range"))
        }
    }
}

fn packed<'py, const N: usize>(
    py: Python<'py>,
    items: impl Iterator<Item = [u8; N]>,
) -> Bound<'py, PyBytes> {
    PyBytes::new(py, items.collect::<Vec<_>>().as_flattened())
}

#[pymethods]
impl PyAdmission {
    #[pyo3(signature = (seed, threads = 1))]
    fn verify(&mut self, py: Python<'_>, seed: PyBackedBytes, threads: usize) -> PyResult<u64> {
        let seed: [u8; 32] = seed
            .as_ref()
            .try_into()
            .map_err(|_| PyValueError::new_err("seed must be 32 bytes"))?;
        let inner = &mut self.inner;
        Ok(py.detach(|| inner.verify(&seed, threads)))
    }

    fn registers_keys(&self) -> bool {
        self.inner.registers_keys()
    }

    #[getter]
    fn signatures(&self) -> u64 {
        self.inner.signatures()
    }

    fn __len__(&self) -> usize {
        self.inner.message_count()
    }

    fn envelope_counts(&self) -> Vec<usize> {
        (0..self.inner.message_count())
            .map(|m| self.inner.envelope_count(m))
            .collect()
    }

    fn codes<'py>(&self, py: Python<'py>, m: usize) -> PyResult<Bound<'py, PyBytes>> {
        let codes = self.inner.codes(self.index(m)?);
        Ok(packed(py, codes.map(|code| code.value().to_le_bytes())))
    }

    fn detail(&self, m: usize, envelope: usize) -> PyResult<&str> {
        self.check(m, envelope)?;
        Ok(self.inner.detail(m, envelope))
    }

    fn record_counts<'py>(&self, py: Python<'py>, m: usize) -> PyResult<Bound<'py, PyBytes>> {
        let counts = self.inner.record_counts(self.index(m)?);
        Ok(packed(py, counts.map(u32::to_le_bytes)))
    }

    fn original<'py>(&self, py: Python<'py>, m: usize) -> PyResult<Bound<'py, PyBytes>> {
        let originals = self.inner.original_sequences(self.index(m)?);
        Ok(packed(py, originals.map(u64::to_le_bytes)))
    }

    fn ok_count(&self, m: usize) -> PyResult<usize> {
        Ok(self.inner.ok_count(self.index(m)?))
    }

    fn ok_records(&self, m: usize) -> PyResult<u32> {
        Ok(self.inner.ok_records(self.index(m)?))
    }

    fn ok_extra_work(&self, m: usize) -> PyResult<usize> {
        Ok(self.inner.ok_extra_work(self.index(m)?))
    }

    fn upgrades_to(&self, m: usize) -> PyResult<u16> {
        Ok(self.inner.upgrades_to(self.index(m)?))
    }

    fn changes_members(&self, m: usize) -> PyResult<bool> {
        Ok(self.inner.changes_members(self.index(m)?))
    }

    fn payers<'py>(&self, py: Python<'py>, m: usize) -> PyResult<Vec<(Bound<'py, PyBytes>, u64)>> {
        let payers = self.payer_ids(m)?.into_iter();
        Ok(payers
            .map(|(principal, bytes)| (PyBytes::new(py, &principal), bytes))
            .collect())
    }

    fn main_payer<'py>(&self, py: Python<'py>, m: usize) -> PyResult<Option<Bound<'py, PyBytes>>> {
        let payers = self.payer_ids(m)?;
        Ok(payers.first().map(|(payer, _)| PyBytes::new(py, payer)))
    }

    fn turn_away(&mut self, m: usize, principal: PyBackedBytes) -> PyResult<()> {
        let m = self.index(m)?;
        let principal: Id16 = principal
            .as_ref()
            .try_into()
            .map_err(|_| PyValueError::new_err("principal ID must be 16 bytes"))?;
        self.inner.turn_away(m, &principal);
        Ok(())
    }

    fn refused_results<'py>(
        &self,
        py: Python<'py>,
        m: usize,
        envelope: usize,
    ) -> PyResult<Bound<'py, PyBytes>> {
        self.check(m, envelope)?;
        Ok(PyBytes::new(py, &self.inner.refused_results(m, envelope)))
    }

    fn records(&self, m: usize) -> PyResult<u32> {
        Ok(self.inner.records(self.index(m)?))
    }

    fn min_valid_until_ns(&self, m: usize) -> PyResult<u64> {
        Ok(self.inner.min_valid_until_ns(self.index(m)?).unwrap_or(0))
    }

    fn max_valid_until_ns(&self, m: usize) -> PyResult<u64> {
        Ok(self.inner.max_valid_until_ns(self.index(m)?).unwrap_or(0))
    }

    fn envelope<'py>(
        &self,
        py: Python<'py>,
        m: usize,
        envelope: usize,
    ) -> PyResult<Bound<'py, PyBytes>> {
        self.check(m, envelope)?;
        Ok(PyBytes::new(py, self.inner.envelope_bytes(m, envelope)))
    }

    fn body<'py>(&self, py: Python<'py>, m: usize) -> PyResult<Bound<'py, PyBytes>> {
        let m = self.index(m)?;
        if self.inner.is_whole(m) {
            return Ok(self.inner.message(m).into_pyobject(py)?);
        }
        let length = self.inner.ok_slices(m).map(<[u8]>::len).sum();
        PyBytes::new_with(py, length, |out| {
            let mut rest = out;
            for slice in self.inner.ok_slices(m) {
                let (place, behind) = rest.split_at_mut(slice.len());
                place.copy_from_slice(slice);
                rest = behind;
            }
            Ok(())
        })
    }
}

/// Extra bytes added to a signer's byte count for each key that it registers.
///
/// Checking a key costs as much as three or four signed payments. At this weight, one minute of key
/// checks uses up a daily quota of 256 GiB.
const KEY_BYTES: u64 = 256 * 1024;

/// Returns each signing key in a block with its byte count, including a surcharge for keys that it
/// registers.
pub fn signed_bytes(block: &[u8]) -> PyResult<HashMap<&Key32, u64>> {
    let view = BlockView::parse(block)
        .map_err(|refusal| PyValueError::new_err(refusal.detail.into_owned()))?;
    let mut bytes: HashMap<&Key32, u64> = HashMap::new();
    for envelope in view.envelopes() {
        let heads = Heads::new(envelope.view);
        let keys = heads.filter(|(_, head, _)| Possession::of(*head).is_some());
        let size = envelope.view.bytes().len() as u64 + KEY_BYTES * keys.count() as u64;
        *bytes.entry(envelope.view.header().signer()).or_default() += size;
    }
    Ok(bytes)
}

#[pyfunction]
fn bytes_by_signer<'py>(
    py: Python<'py>,
    block: PyBackedBytes,
) -> PyResult<Vec<(Bound<'py, PyBytes>, u64)>> {
    Ok(signed_bytes(&block)?
        .into_iter()
        .map(|(key, size)| (PyBytes::new(py, key), size))
        .collect())
}

pub fn register(m: &Bound<'_, PyModule>) -> PyResult<()> {
    m.add_function(wrap_pyfunction!(bytes_by_signer, m)?)?;
    m.add_class::<PyAdmission>()
}
