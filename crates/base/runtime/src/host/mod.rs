//! The hooks through which a simulator replaces threads, sockets and external services
//! (docs/protocols/base.md#nondeterminism).
//!
//! A simulator runs many processes on one thread, and [enters](enter) the [`Host`] of each before it polls that process's tasks.
//! Without debug assertions [`current`] always returns `None`, so a release build takes no simulated branch.

use std::any::{Any, TypeId};
use std::cell::RefCell;
use std::fmt::Debug;
use std::io;
use std::marker::PhantomData;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::{BoxFuture, LocalBoxFuture};
use tokio::io::{AsyncRead, AsyncWrite};

use crate::FileHook;
use crate::net::PeerCredentials;

/// The operating system of one simulated process.
pub trait Host: Send + Sync {
    /// Returns a future that stands for the time that another thread would take.
    fn delay(&self, point: DelayPoint) -> BoxFuture<'static, ()>;

    /// Returns the time until the disk of `dir` has completed its writes. Without a directory, returns the time until the
    /// file operations since the last such call are complete.
    fn disk_time(&self, _dir: Option<&Path>) -> Duration {
        Duration::ZERO
    }

    /// Runs the future that `make` returns as a task of this process.
    fn spawn_local(&self, make: Box<dyn FnOnce() -> LocalBoxFuture<'static, ()> + Send>);

    /// Returns the total time that the machine has been suspended.
    fn suspended(&self) -> Duration;

    /// Returns the hook that [`crate::Files::real`] installs.
    fn file_hook(&self) -> Option<Arc<dyn FileHook>>;

    /// Listens on a TCP address. Port 0 selects a free port.
    fn listen(&self, address: SocketAddr) -> io::Result<Box<dyn Listener>>;

    /// Connects to `host:port`.
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Socket>>>;

    /// Listens on a Unix socket, and creates a placeholder file at `path`.
    ///
    /// # Errors
    /// Returns `AddrInUse` if a running process is listening on `path`.
    fn listen_unix(&self, path: &Path) -> io::Result<Box<dyn Listener>>;

    /// Connects to a Unix socket.
    fn connect_unix(&self, path: &Path) -> io::Result<Box<dyn Socket>>;

    /// Decides whether the [`fault_point`] with this name fires now.
    fn fault_point(&self, name: &'static str) -> bool;

    /// Returns a value of the type `id`, which is always an `Arc<dyn Trait>`, if the simulator provides that service.
    fn service(&self, id: TypeId) -> Option<Box<dyn Any>>;
}

/// Where simulated work waits, so that other tasks can run in between.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DelayPoint {
    /// Before blocking work starts.
    BeforeBlocking,
    /// Between the end of blocking work and the delivery of its result.
    AfterBlocking,
    /// Between the first command of a [`crate::Worker`]'s batch and the start of that batch.
    BeforeBatch,
}

/// One end of a simulated TCP or Unix connection.
pub trait Socket: AsyncRead + AsyncWrite + Debug + Send + Sync + Unpin {
    /// Returns the address of this end of a TCP connection.
    fn local_addr(&self) -> io::Result<SocketAddr>;

    /// Returns the address of the other end of a TCP connection.
    fn peer_addr(&self) -> io::Result<SocketAddr>;

    /// Identifies the process at the other end of a Unix connection.
    fn peer_credentials(&self) -> io::Result<PeerCredentials>;

    /// Reads without waiting. Returns `WouldBlock` if nothing has arrived, and 0 at the end of the stream.
    fn try_read(&self, buffer: &mut [u8]) -> io::Result<usize>;

    /// Makes the connection fail once the peer has been unreachable for `limit`.
    fn limit_silence(&self, limit: Duration);
}

/// A simulated listening socket.
pub trait Listener: Debug + Send + Sync {
    /// Polls for the next connection.
    fn poll_accept(&self, context: &mut Context<'_>) -> Poll<io::Result<Box<dyn Socket>>>;

    /// Returns the address of a TCP listener.
    fn local_addr(&self) -> io::Result<SocketAddr>;
}

thread_local! {
    static CURRENT: RefCell<Option<Arc<dyn Host>>> = const { RefCell::new(None) };
}

/// Restores the thread's previous host when it is dropped.
#[must_use = "dropping the guard leaves the host"]
pub struct Entered {
    previous: Option<Arc<dyn Host>>,
    _not_send: PhantomData<*const ()>,
}

impl Drop for Entered {
    fn drop(&mut self) {
        drop(CURRENT.replace(self.previous.take()));
    }
}

/// Makes `host` the current host of this thread.
pub fn enter(host: Arc<dyn Host>) -> Entered {
    Entered { previous: CURRENT.replace(Some(host)), _not_send: PhantomData }
}

/// Returns the current host of this thread, or `None` outside a simulation.
#[inline]
pub fn current() -> Option<Arc<dyn Host>> {
    if cfg!(debug_assertions) { CURRENT.try_with(|host| host.borrow().clone()).ok().flatten() } else { None }
}

/// Returns the simulator's implementation of the trait object type `T`, if there is one.
pub fn service<T: ?Sized + 'static>() -> Option<Arc<T>> {
    let service = current()?.service(TypeId::of::<Arc<T>>())?;
    service.downcast_ref::<Arc<T>>().cloned()
}

/// Waits for [`Host::disk_time`], because a simulated file operation returns at once. Does nothing outside a simulation.
pub async fn wait_for_disk(dir: Option<&Path>) {
    let time = current().map_or(Duration::ZERO, |host| host.disk_time(dir));
    if !time.is_zero() {
        Box::pin(crate::Clock::real().sleep(time)).await;
    }
}

/// Returns whether the caller should take a rare but legal path, such as a retry. Always false outside a simulation.
#[inline]
pub fn fault_point(name: &'static str) -> bool {
    current().is_some_and(|host| host.fault_point(name))
}

#[cfg(test)]
#[cfg(debug_assertions)]
mod tests;
