//! Runs independent tasks on scoped threads.
//!
//! Tasks have no side effects and results are returned in order, so the thread count affects only
//! the run time.

use std::sync::atomic::{AtomicUsize, Ordering};

/// Maximum number of threads for one call.
pub const MAX_THREADS: usize = 64;

/// Runs `task(0..count)` on up to `threads` threads and returns the results in order.
///
/// With `threads` of 0 or 1, the tasks run on the calling thread. A task's panic is propagated.
pub fn run_tasks<T: Send>(
    count: usize,
    threads: usize,
    task: impl Fn(usize) -> T + Sync,
) -> Vec<T> {
    let threads = threads.min(count).min(MAX_THREADS);
    if threads <= 1 {
        return (0..count).map(task).collect();
    }
    let next = AtomicUsize::new(0);
    let work = || {
        let mut done = Vec::new();
        loop {
            let index = next.fetch_add(1, Ordering::Relaxed);
            if index >= count {
                return done;
            }
            done.push((index, task(index)));
        }
    };
    let mut results = std::thread::scope(|scope| {
        let helpers: Vec<_> = (1..threads).map(|_| scope.spawn(work)).collect();
        let mut results = work();
        for helper in helpers {
            match helper.join() {
                Ok(part) => results.extend(part),
                Err(panic) => std::panic::resume_unwind(panic),
            }
        }
        results
    });
    results.sort_unstable_by_key(|(index, _)| *index);
    results.into_iter().map(|(_, result)| result).collect()
}

#[cfg(test)]
mod tests {
    use super::run_tasks;

    #[test]
    fn results_keep_order_for_any_thread_count() {
        for threads in [0, 1, 2, 7] {
            for count in [0, 1, 5, 100] {
                let squares: Vec<usize> = (0..count).map(|i| i * i).collect();
                assert_eq!(run_tasks(count, threads, |i| i * i), squares);
            }
        }
    }

    #[test]
    #[should_panic(expected = "task 3")]
    fn task_panic_propagates_to_caller() {
        run_tasks(8, 2, |index| assert!(index != 3, "task {index}"));
    }
}
