//! Cluster time that does not trust any single wall clock.
//!
//! *Ticks* measure leases and quarantines. *State time* is the timestamp of the replicated state; it follows the
//! leader's wall clock only as fast as monotonic clocks confirm.

pub(crate) mod clock_report;
mod lock_lease;
mod ticks;
mod timekeeper;

pub use clock_report::{ClockMonitor, ClockTracker};
pub use lock_lease::LockLeaseMonitor;
pub(crate) use ticks::{QUARANTINE_TICKS, Stopwatch};
pub use ticks::{Ticker, tick_period};
pub use timekeeper::Timekeeper;
