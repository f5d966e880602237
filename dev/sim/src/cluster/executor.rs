//! Asynchronous clients in a test.

use std::io;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tokio::task::JoinHandle;

use super::{CLUSTERS, world};
use crate::{Machine, Process};

/// The virtual time after which a wait is considered to hang.
pub(super) const HANG_DEADLINE: Duration = Duration::from_mins(10);

/// A process with the interface of Tokio's `Runtime`. Its tasks run whenever the world advances, until it is dropped.
pub struct Runtime(Process<()>);

impl Runtime {
    /// Starts it on the machine of the newest cluster's first node, where it reaches that node's admin socket.
    ///
    /// # Errors
    /// There is no cluster.
    pub fn new() -> io::Result<Self> {
        let machine = CLUSTERS.with_borrow(|clusters| clusters.last()?.first().cloned());
        machine.map(|machine| Self::on(&machine)).ok_or_else(|| io::Error::other("the world has no cluster"))
    }

    /// Starts it on a machine.
    pub fn on(machine: &Machine) -> Self {
        Self(world().spawn(machine, &[], std::future::pending()))
    }

    /// Advances the world until `future` is ready. The future must not itself advance the world, as the CLI's helpers do.
    ///
    /// # Panics
    /// It has taken ten minutes, or a process has panicked.
    pub fn block_on<F: Future>(&self, future: F) -> F::Output {
        let mut future = Box::pin(future);
        let output = poll_until(HANG_DEADLINE, |context| self.0.enter(|| future.as_mut().poll(context)));
        self.0.enter(|| drop(future));
        output.expect("the future is ready in time")
    }

    /// Starts a task.
    pub fn spawn<T: 'static>(&self, future: impl Future<Output = T> + 'static) -> JoinHandle<T> {
        self.0.enter(|| tokio::task::spawn_local(future))
    }
}

impl Drop for Runtime {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            self.0.kill(|| ());
        }
    }
}

/// Calls `poll` between the steps of the world until it is ready. Returns `None` once `limit` has passed.
pub(super) fn poll_until<T>(limit: Duration, mut poll: impl FnMut(&mut Context<'_>) -> Poll<T>) -> Option<T> {
    let mut output = None;
    let waited = world().advance_until("the test", limit, || {
        if let Poll::Ready(value) = poll(&mut Context::from_waker(Waker::noop())) {
            output = Some(value);
        }
        output.is_some()
    });
    if waited.is_err() {
        world().check().expect("no process panics");
    }
    output
}
