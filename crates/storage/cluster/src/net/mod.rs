//! Communication with the other nodes: connections, addresses, failure detection and status queries.

mod admission;
mod links;
mod liveness;
mod peers;
mod processes;
mod registry;
mod survey;
mod transport;

pub use links::{DistancePublisher, Links, Transfer};
pub use liveness::{Heartbeat, Liveness};
pub use peers::{Channels, Peers, Traffic, timed_out};
pub use processes::{Eviction, Processes};
pub use registry::Registry;
pub(crate) use survey::reliable_volumes;
pub use survey::{LocalStatus, Survey, node_id, working_volumes};
pub(crate) use transport::is_from_peer;
