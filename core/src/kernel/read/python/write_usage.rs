//! The Python class `WriteUsage`, documented in `_kernel.pyi`. It is not part of the state.

use hashbrown::HashMap;
use parking_lot::Mutex;
use pyo3::prelude::*;
use pyo3::types::PyBytes;

use super::kernel::{array, PyKernel};
use crate::admission::{signed_bytes, AdmissionState, PyAdmission};
use crate::format::Id16;

const DAY_NS: u128 = 86_400_000_000_000;

/// A leaky bucket of written bytes for each principal.
#[pyclass(module = "tallystick_core", frozen)]
pub struct WriteUsage {
    daily_bytes: u128,
    max_principals: usize,
    /// By principal, the value of `drained_bytes` at which its bucket is empty.
    buckets: Mutex<HashMap<Id16, u128>>,
}

impl WriteUsage {
    /// Returns the bytes that a bucket can have drained since the clock's origin.
    fn drained_bytes(&self, now_ns: u64) -> u128 {
        u128::from(now_ns) * self.daily_bytes / DAY_NS
    }

    fn used(&self, principal: &Id16, now_ns: u64) -> u128 {
        let empty_at = self.buckets.lock().get(principal).copied().unwrap_or(0);
        empty_at.saturating_sub(self.drained_bytes(now_ns))
    }

    fn add(&self, principal: Id16, size_bytes: u64, now_ns: u64) {
        let mut buckets = self.buckets.lock();
        let empty_at = buckets.entry(principal).or_default();
        *empty_at = self.drained_bytes(now_ns).max(*empty_at) + u128::from(size_bytes);
        if buckets.len() > self.max_principals {
            evict_emptiest(&mut buckets);
        }
    }
}

/// Evicts an eighth of the buckets at once, so that the search is rare.
fn evict_emptiest(buckets: &mut HashMap<Id16, u128>) {
    let mut order: Vec<_> = buckets
        .iter()
        .map(|(&id, &empty_at)| (empty_at, id))
        .collect();
    let last = order.len() / 8;
    order.select_nth_unstable(last);
    for (_, principal) in &order[..=last] {
        buckets.remove(principal);
    }
}

#[pymethods]
impl WriteUsage {
    #[new]
    fn new(daily_bytes: u64, max_principals: usize) -> Self {
        Self {
            daily_bytes: daily_bytes.into(),
            max_principals,
            buckets: Mutex::default(),
        }
    }

    fn charge(&self, py: Python<'_>, kernel: &PyKernel, block: &[u8], now_ns: u64) -> PyResult<()> {
        py.detach(|| {
            for (key, size_bytes) in signed_bytes(block)? {
                if let Some(signer) = kernel.cell().signer(key) {
                    self.add(signer.principal, size_bytes, now_ns);
                }
            }
            Ok(())
        })
    }

    fn used_bytes(&self, principal: &[u8], now_ns: u64) -> PyResult<u128> {
        Ok(self.used(&array(principal, "a principal ID")?, now_ns))
    }

    fn highest(&self, now_ns: u64) -> (u128, Id16) {
        let drained_bytes = self.drained_bytes(now_ns);
        let buckets = self.buckets.lock();
        let filled = buckets
            .iter()
            .filter(|(_, &empty_at)| empty_at > drained_bytes);
        let usage = filled.map(|(&id, empty_at)| (empty_at - drained_bytes, id));
        usage.max().unwrap_or_default()
    }

    fn payers_over_quota<'py>(
        &self,
        py: Python<'py>,
        admission: &PyAdmission,
        m: usize,
        now_ns: u64,
    ) -> PyResult<Vec<(Bound<'py, PyBytes>, u64)>> {
        let payers = admission.payer_ids(m)?.into_iter();
        Ok(payers
            .filter(|(payer, size)| self.used(payer, now_ns) + u128::from(*size) > self.daily_bytes)
            .map(|(payer, size)| (PyBytes::new(py, &payer), size))
            .collect())
    }
}
