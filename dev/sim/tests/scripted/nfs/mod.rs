//! The NFS server, through protocol-level clients.

mod access;
#[allow(dead_code, reason = "real and simulated tests each use a part of it")]
#[path = "../../../../../integration-tests/tests/nfs/client.rs"]
pub mod client;
#[allow(dead_code, reason = "real and simulated tests each use a part of it")]
#[path = "../../../../../integration-tests/tests/nfs/client4.rs"]
pub mod client4;
mod costs;
mod deferred;
mod fencing;
mod groups;
mod liveness;
mod lock_waiters;
mod nodes;
mod protocol;
mod removals;
mod tiering;
mod version4;

use std::time::Duration;

use sim::cluster::{TcpStream, wait_for};

use self::client::Client;
pub use crate::support::nfs::Fixture;

impl Fixture {
    /// Connects as root to a node that may not be listening yet.
    fn client_after_start(&self, node: usize) -> Client {
        wait_for("the NFS port", Duration::from_secs(60), || TcpStream::connect(("127.0.0.1", self.ports[node - 1])))
            .unwrap();
        self.client(node, 0)
    }
}
