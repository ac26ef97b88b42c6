//! Signs envelopes on a background thread while the caller builds the next ones.
//!
//! The thread persists between batches: waking it takes about 0.1 ms, whereas a new thread may have
//! to wait for its creator's CPU.
//!
//! The caller never waits for the thread or its lock, and signs any unfinished envelopes itself. It
//! is therefore harmless if the thread is slow, fails to start or is lost in a fork.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::thread::{self, Thread};

use super::{seal, Key, Sealed, Terms};
use crate::format::Id16;

pub struct Order {
    pub key: Arc<Key>,
    pub ledger_id: [u8; 32],
    pub envelope_id: Id16,
    /// The last log time at which the envelope may be executed.
    pub valid_until_ns: u64,
    /// Whether the records must all succeed or all fail.
    pub atomic: bool,
    /// The encoded records, concatenated.
    pub records: Vec<u8>,
}

impl Order {
    fn seal(&self) -> Option<Sealed> {
        let terms = Terms {
            ledger_id: &self.ledger_id,
            envelope_id: &self.envelope_id,
            valid_until_ns: self.valid_until_ns,
            atomic: self.atomic,
        };
        seal(&self.key, terms, &self.records)
    }
}

/// Signing requests that the background thread and the caller work through together.
pub struct Batch {
    orders: Vec<(Order, OnceLock<Option<Sealed>>)>,
    taken: AtomicUsize,
}

impl Batch {
    /// Completes the remaining signing requests and returns each signed header with its records.
    pub fn finish(&self) -> Vec<(Option<Sealed>, &[u8])> {
        self.work();
        let orders = self.orders.iter();
        orders
            .map(|(order, done)| {
                let sealed = done.get().copied().unwrap_or_else(|| order.seal());
                (sealed, &order.records[..])
            })
            .collect()
    }

    fn new(orders: Vec<Order>) -> Self {
        Self {
            orders: orders.into_iter().map(|it| (it, OnceLock::new())).collect(),
            taken: AtomicUsize::new(0),
        }
    }

    /// Claims and signs requests until none are left.
    fn work(&self) {
        while let Some((order, done)) = self.orders.get(self.taken.fetch_add(1, Ordering::Relaxed))
        {
            let _ = done.set(order.seal()); // Each request is claimed only once.
        }
    }
}

/// A background signing thread, which stops when this value is dropped.
pub struct Helper {
    shared: Arc<Shared>,
    thread: Option<Thread>,
}

#[derive(Default)]
struct Shared {
    batches: Mutex<VecDeque<Weak<Batch>>>,
    is_over: AtomicBool,
}

impl Helper {
    /// Starts the thread. If that fails, [`Batch::finish`] does all the signing.
    pub fn start() -> Self {
        let shared = Arc::<Shared>::default();
        let same = Arc::clone(&shared);
        let builder = thread::Builder::new().name("signing".into());
        let started = builder.spawn(move || same.help());
        let thread = started.ok().map(|it| it.thread().clone());
        Self { shared, thread }
    }

    /// Queues a batch for the thread without blocking.
    pub fn begin(&self, orders: Vec<Order>) -> Arc<Batch> {
        let batch = Arc::new(Batch::new(orders));
        if let Ok(mut batches) = self.shared.batches.try_lock() {
            // Without the thread, nothing else removes finished batches.
            while batches.front().is_some_and(|it| it.strong_count() == 0) {
                batches.pop_front();
            }
            batches.push_back(Arc::downgrade(&batch));
        }
        self.wake();
        batch
    }

    fn wake(&self) {
        if let Some(thread) = &self.thread {
            thread.unpark();
        }
    }
}

impl Drop for Helper {
    fn drop(&mut self) {
        self.shared.is_over.store(true, Ordering::Release);
        self.wake();
    }
}

impl Shared {
    fn help(&self) {
        while !self.is_over.load(Ordering::Acquire) {
            let next = self.batches.lock().ok().and_then(|mut it| it.pop_front());
            match next.map(|it| it.upgrade()) {
                Some(Some(batch)) => batch.work(),
                Some(None) => {}
                None => thread::park(),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn orders() -> Vec<Order> {
        let key = Arc::new(Key::new([7; 32]));
        let order = |number: u8| Order {
            key: Arc::clone(&key),
            ledger_id: [1; 32],
            envelope_id: [number; 16],
            valid_until_ns: 3,
            atomic: number % 2 == 0,
            records: vec![number; 128 * usize::from(number % 3)],
        };
        (0..20).map(order).collect()
    }

    fn is_as_sealed_alone(batch: &Batch) -> bool {
        let alone = orders();
        let alone = alone.iter().map(|it| (it.seal(), &it.records[..]));
        batch.finish().into_iter().eq(alone)
    }

    #[test]
    fn background_sealing_matches_inline_sealing() {
        let helper = Helper::start();
        for _ in 0..10 {
            assert!(is_as_sealed_alone(&helper.begin(orders())));
        }
    }

    #[test]
    fn signing_thread_seals_and_exits_on_drop() {
        let helper = Helper::start();
        // A batch submitted while the thread holds the lock is not queued, so submit several.
        let is_sealed = |batch: &Arc<Batch>| batch.orders.iter().all(|it| it.1.get().is_some());
        let batches = [(); 20].map(|()| helper.begin(orders()));
        while !batches.iter().any(is_sealed) {
            thread::yield_now();
        }
        let shared = Arc::downgrade(&helper.shared);
        drop(helper);
        while shared.strong_count() > 0 {
            thread::yield_now();
        }
    }

    #[test]
    fn batches_do_not_accumulate_without_signing_thread() {
        let helper = Helper {
            shared: Arc::default(),
            thread: None,
        };
        for _ in 0..3 {
            assert!(is_as_sealed_alone(&helper.begin(orders())));
        }
        assert_eq!(helper.shared.batches.lock().expect("unused").len(), 1);
    }

    #[test]
    fn work_claimed_by_dead_thread_is_sealed_again() {
        let batch = Batch::new(orders());
        batch.taken.store(5, Ordering::Relaxed);
        assert!(is_as_sealed_alone(&batch));
    }
}
