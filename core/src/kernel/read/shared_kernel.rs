//! A read-write lock around the kernel. A panic during an update poisons the lock.
//!
//! One thread applies blocks while others read. The writer takes the kernel out of the cell and
//! puts it back when done. A panic leaves the cell empty and all later calls fail, so a partially
//! updated state is never read.

use parking_lot::RwLock;

use crate::admission::{AdmissionState, Seen, Signer};
use crate::format::{EnvelopeHeader, Id16, Key32};
use crate::kernel::rules::kernel::Kernel;

/// Error returned after the kernel has panicked during an update.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Broken;

/// A kernel shared between one writer and many readers.
pub struct Cell {
    kernel: RwLock<Option<Box<Kernel>>>,
}

impl Cell {
    pub fn new(kernel: Kernel) -> Self {
        Self {
            kernel: RwLock::new(Some(Box::new(kernel))),
        }
    }

    /// Runs `change` under the write lock. If it panics, the kernel is dropped.
    ///
    /// # Errors
    /// [`Broken`] if an earlier update panicked.
    pub fn change<T>(&self, change: impl FnOnce(&mut Kernel) -> T) -> Result<T, Broken> {
        let mut guard = self.kernel.write();
        let mut kernel = guard.take().ok_or(Broken)?;
        let answer = change(&mut kernel);
        *guard = Some(kernel);
        Ok(answer)
    }

    /// Runs `read` under the read lock.
    ///
    /// # Errors
    /// [`Broken`] if an earlier update panicked.
    pub fn read<T>(&self, read: impl FnOnce(&Kernel) -> T) -> Result<T, Broken> {
        let guard = self.kernel.read();
        guard.as_deref().map(read).ok_or(Broken)
    }
}

/// Takes the lock separately for each lookup, so that checking a large batch never delays applying
/// a block.
///
/// A broken kernel reports every signer as unknown. The caller checks for this afterwards.
impl AdmissionState for Cell {
    fn signer(&self, key: &Key32) -> Option<Signer> {
        self.read(|kernel| kernel.signer(key)).ok().flatten()
    }

    fn is_evicted(&self, key: &Key32) -> bool {
        self.read(|kernel| kernel.is_evicted(key)).unwrap_or(false)
    }

    fn seen(&self, principal: &Id16, header: EnvelopeHeader<'_>) -> Seen {
        self.read(|kernel| kernel.seen(principal, header))
            .unwrap_or(Seen::No)
    }

    fn live_ids(&self, principal: &Id16) -> u32 {
        self.read(|kernel| kernel.live_ids(principal)).unwrap_or(0)
    }

    fn rules_version(&self) -> u16 {
        self.read(AdmissionState::rules_version).unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use std::panic::{catch_unwind, AssertUnwindSafe};

    use super::*;
    use crate::kernel::rules::id_collision_tests::genesis;

    fn cell() -> Cell {
        Cell::new(Kernel::new(genesis()))
    }

    #[test]
    fn changes_are_seen_by_readers() {
        let cell = cell();
        let change = |kernel: &mut Kernel| kernel.state.next_sequence = 9;
        assert_eq!(cell.change(change), Ok(()));
        assert_eq!(cell.read(|kernel| kernel.state.next_sequence), Ok(9));
        assert!(AdmissionState::signer(&cell, &[2; 32]).is_some());
    }

    #[test]
    fn a_kernel_that_panicked_is_never_used_again() {
        let cell = cell();
        let panics = AssertUnwindSafe(|| cell.change(|_| -> () { panic!("a broken invariant") }));
        assert!(catch_unwind(panics).is_err());
        assert_eq!(cell.read(|_| ()), Err(Broken));
        assert_eq!(cell.change(|_| ()), Err(Broken));
        assert!(AdmissionState::signer(&cell, &[2; 32]).is_none());
    }
}
