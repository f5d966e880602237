//! Access to the operating system: tasks, time, randomness, files, sockets, logging and metrics.
//!
//! All Holdfast code spawns tasks, reads clocks, draws random numbers and does I/O through this crate, so that tests
//! can substitute a simulation (docs/protocols/base.md#nondeterminism). `clippy.toml` disallows the direct APIs and
//! names their replacements. The exceptions are I/O inside RocksDB and `object_store`.
//!
//! This crate has no domain knowledge and depends on no other workspace crate.

mod budget;
pub mod buffers;
mod clock;
mod error_chain;
mod files;
pub mod host;
pub mod limits;
pub mod metrics;
pub mod net;
mod seed;
mod tasks;
pub mod telemetry;

/// Makes an `async fn` return a boxed future, which is compiled once, with the optimizations of its own crate.
///
/// Otherwise its body, and that of every `async fn` that it awaits, is compiled again in each crate that awaits it. So this
/// belongs on the large entry points of the crates that the release profile optimizes fully. It costs one allocation per call.
/// A function with `self: &Arc<Self>` or `'_` among its parameters has to return a `BoxFuture` by hand.
pub use async_recursion::async_recursion as boxed;
pub use budget::{ByteBudget, BytePermit};
pub use clock::{Clock, TimedOut, WallTime};
pub use error_chain::error_chain;
pub use files::{
    DirHandle, DirectoryEntry, File, FileChange, FileError, FileHook, FileOperation, Files, LastPage, LockError,
    LockGuard, Space, raise_open_files_limit, read_up_to,
};
pub use metrics::Metrics;
pub use seed::Seed;
pub use tasks::{
    CloseTimeout, OnError, Shutdown, StepError, TaskFailure, TaskOutput, TaskReport, TaskReporter, Tasks, Worker,
    blocking, blocking_future, blocking_unless, map_in_parallel, producer_channel, send_blocking,
};
