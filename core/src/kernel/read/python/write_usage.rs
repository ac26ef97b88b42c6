//! The Python class `WriteUsage`, documented in `_kernel.pyi`. It is not part of the state.

use hashbrown::HashMap;
use parking_lot::Mutex;
use pyo3::prelude::*;
use pyo3::types::PyBytes;

use super::kernel::{array, PyKernel};
use crate::admission::{signed_bytes, AdmissionState, PyAdmission};
use crate::format::Id16;

const DAY_S: f64 = 86_400.0;

#[derive(Clone, Copy, Default)]
struct Bucket {
    used_bytes: f64,
    at_s: f64,
}

/// A leaky bucket of written bytes for each principal.
#[pyclass(module = "tallystick_core", frozen)]
pub struct WriteUsage {
    daily_bytes: f64,
    max_principals: usize,
    buckets: Mutex<HashMap<Id16, Bucket>>,
}

#[allow(clippy::cast_precision_loss)] // exact below 2^53 bytes
fn as_float(size_bytes: u64) -> f64 {
    size_bytes as f64
}

impl WriteUsage {
    fn level(&self, bucket: Bucket, now_s: f64) -> f64 {
        (bucket.used_bytes - (now_s - bucket.at_s) * self.daily_bytes / DAY_S).max(0.0)
    }

    fn used(&self, principal: &Id16, now_s: f64) -> f64 {
        let bucket = self.buckets.lock().get(principal).copied();
        bucket.map_or(0.0, |bucket| self.level(bucket, now_s))
    }

    fn add(&self, principal: Id16, size_bytes: u64, now_s: f64) {
        let mut buckets = self.buckets.lock();
        let bucket = buckets.entry(principal).or_default();
        *bucket = Bucket {
            used_bytes: self.level(*bucket, now_s) + as_float(size_bytes),
            at_s: now_s,
        };
        if buckets.len() > self.max_principals {
            self.evict_emptiest(&mut buckets, now_s);
        }
    }

    /// Evicts an eighth of the buckets at once, so that the search is rare.
    fn evict_emptiest(&self, buckets: &mut HashMap<Id16, Bucket>, now_s: f64) {
        let mut levels: Vec<(f64, Id16)> = buckets
            .iter()
            .map(|(principal, bucket)| (self.level(*bucket, now_s), *principal))
            .collect();
        let last = levels.len() / 8;
        levels.select_nth_unstable_by(last, |a, b| a.0.total_cmp(&b.0).then(a.1.cmp(&b.1)));
        for (_, principal) in &levels[..=last] {
            buckets.remove(principal);
        }
    }
}

#[pymethods]
impl WriteUsage {
    #[new]
    fn new(daily_bytes: f64, max_principals: usize) -> Self {
        Self {
            daily_bytes,
            max_principals,
            buckets: Mutex::default(),
        }
    }

    fn charge(&self, py: Python<'_>, kernel: &PyKernel, block: &[u8], now_s: f64) -> PyResult<()> {
        py.detach(|| {
            for (key, size_bytes) in signed_bytes(block)? {
                if let Some(signer) = kernel.cell().signer(key) {
                    self.add(signer.principal, size_bytes, now_s);
                }
            }
            Ok(())
        })
    }

    fn used_bytes(&self, principal: &[u8], now_s: f64) -> PyResult<f64> {
        Ok(self.used(&array(principal, "a principal ID")?, now_s))
    }

    fn payers_over_quota<'py>(
        &self,
        py: Python<'py>,
        admission: &PyAdmission,
        m: usize,
        now_s: f64,
    ) -> PyResult<Vec<(Bound<'py, PyBytes>, u64)>> {
        let payers = admission.payer_ids(m)?.into_iter();
        Ok(payers
            .filter(|(payer, size)| self.used(payer, now_s) + as_float(*size) > self.daily_bytes)
            .map(|(payer, size)| (PyBytes::new(py, &payer), size))
            .collect())
    }
}
