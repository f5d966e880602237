//! Task groups whose threads do not outlive their test.

use std::time::Duration;

use runtime::Tasks;

use crate::cluster::wait_for;

/// A test may leave a thread blocked on purpose; such a thread is harmless.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);

struct JoinOnExit(Vec<Tasks>);

impl Drop for JoinOnExit {
    fn drop(&mut self) {
        let is_idle = || self.0.iter().all(|tasks| tasks.running().is_empty()).then_some(()).ok_or("running");
        let _ = wait_for("the test's threads to exit", JOIN_TIMEOUT, is_idle);
    }
}

thread_local! {
    static GROUPS: std::cell::RefCell<JoinOnExit> = const { std::cell::RefCell::new(JoinOnExit(Vec::new())) };
}

/// Creates a task group that the calling thread waits for when it exits.
///
/// A dropped block store closes its index on its own thread, and RocksDB aborts if the process exits meanwhile.
pub fn tasks() -> Tasks {
    let tasks = Tasks::new("test");
    GROUPS.with_borrow_mut(|groups| groups.0.push(tasks.clone()));
    tasks
}
