//! Floating addresses: IP addresses that the cluster keeps on exactly one node
//! (docs/protocols/access.md#floating-addresses).
//!
//! Each node has a replicated record, which lists the addresses that it holds and why it could not host others. Its [`Holder`]
//! rewrites that record every second, which renews its lease, and only then extends the lifetime of the addresses in the kernel.
//! The leader's [`Controller`] assigns free addresses, asks nodes to release some, and takes them from a node that has stopped
//! renewing. Whichever operation frees an address also fences the node's gateway.
//!
//! A crash leaves addresses in the kernel until their lifetime ends, which is before they are assigned again.

mod admin;
mod announce;
mod controller;
mod holder;
mod host;
mod kernel;
mod plan;

use std::time::Duration;

pub use admin::{Addresses, alerts};
pub use controller::Controller;
pub use holder::{Holder, released};
pub use host::{can_host, clients, is_recalled, serving_node};
pub use kernel::{Kernel, Machine, primary_address};

/// A result whose error is a [`cluster::ClusterError`], unless it names another.
type Result<T, E = cluster::ClusterError> = std::result::Result<T, E>;

const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);
/// Counted from the sending of a renewal. The fraction covers its commit, since the kernel takes whole seconds.
const LEASE: Duration = Duration::from_millis(4200);
/// How long after the last renewal the leader takes a node's addresses. Linux checks lifetimes at most once a second, on a coarse
/// timer. The total stays below 6.2 s, after which TCP would not retransmit again until 12.6 s.
const TAKEOVER: Duration = LEASE.saturating_add(Duration::from_millis(1500));
/// How often the local state is read.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The same, while the cluster has no addresses.
const IDLE_INTERVAL: Duration = Duration::from_millis(500);
