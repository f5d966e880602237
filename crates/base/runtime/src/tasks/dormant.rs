//! A future that becomes a task only when it is first woken.
//!
//! Spawning from outside the runtime wakes a worker thread, only to learn that the future still waits. The thread that wakes the
//! future is usually a worker already, and runs the new task itself.

use std::sync::Arc;
use std::task::Wake;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::runtime::Handle;

/// The waker of a future's first poll.
pub(super) struct Dormant {
    runtime: Handle,
    state: Mutex<State>,
}

enum State {
    Polling,
    Waiting(BoxFuture<'static, ()>),
    Woken,
}

impl Dormant {
    pub fn new() -> Arc<Self> {
        Arc::new(Self { runtime: Handle::current(), state: Mutex::new(State::Polling) })
    }

    /// Spawns `task` at the first wake-up, which may already have happened.
    pub fn spawn_when_woken(&self, task: BoxFuture<'static, ()>) {
        let previous = std::mem::replace(&mut *self.state.lock(), State::Waiting(task));
        if matches!(previous, State::Woken) {
            self.spawn();
        }
    }

    fn spawn(&self) {
        let previous = std::mem::replace(&mut *self.state.lock(), State::Woken);
        if let State::Waiting(task) = previous {
            self.runtime.spawn(task);
        }
    }
}

impl Wake for Dormant {
    fn wake(self: Arc<Self>) {
        self.spawn();
    }
}
