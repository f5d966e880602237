//! Spreads a computation over the cores.

use std::sync::LazyLock;
use std::thread;

use parking_lot::Mutex;

use crate::host;

/// Threads of one computation. More would mostly wait for memory, and take cores from the requests of users.
const THREADS_MAX: usize = 8;

static CORES: LazyLock<usize> = LazyLock::new(|| thread::available_parallelism().map_or(1, usize::from));

/// Applies `work` to all items on several threads, and returns the results in the order of the items.
///
/// The calling thread takes part, and blocks until all are done, so the items may borrow. `work` must only compute, and should take
/// much longer than the tens of microseconds in which a thread starts. A panic propagates to the caller. A simulation uses no other thread.
pub fn map_in_parallel<T: Send, R: Send>(items: Vec<T>, work: impl Fn(T) -> R + Sync) -> Vec<R> {
    let threads = if host::current().is_some() { 1 } else { THREADS_MAX.min(*CORES) };
    map_on(threads, items, work)
}

fn map_on<T: Send, R: Send>(threads: usize, items: Vec<T>, work: impl Fn(T) -> R + Sync) -> Vec<R> {
    let threads = threads.min(items.len());
    let mut results: Vec<Option<R>> = items.iter().map(|_| None).collect();
    {
        let queue = Mutex::new(items.into_iter().zip(&mut results));
        let next = || queue.lock().next();
        run_on(threads, &|| {
            while let Some((item, result)) = next() {
                *result = Some(work(item));
            }
        });
    }
    results.into_iter().flatten().collect()
}

/// Runs `work` on the calling thread and on up to `threads - 1` others.
fn run_on(threads: usize, work: &(dyn Fn() + Sync)) {
    thread::scope(|scope| {
        for _ in 1..threads {
            // If the system refuses a thread, the others do its share.
            drop(thread::Builder::new().name("parallel".to_owned()).spawn_scoped(scope, work));
        }
        work();
    });
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use super::*;

    #[test]
    fn items_run_at_once_and_results_keep_their_order() {
        let all_running = Barrier::new(3);
        let doubled = map_on(3, (0..9).collect(), |number: u32| {
            all_running.wait();
            number * 2
        });
        assert_eq!(doubled, [0, 2, 4, 6, 8, 10, 12, 14, 16]);
    }

    #[test]
    fn no_items_give_no_results() {
        assert!(map_in_parallel(Vec::new(), |number: u32| number).is_empty());
    }
}
