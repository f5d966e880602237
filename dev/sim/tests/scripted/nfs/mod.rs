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
mod groups;
mod lock_waiters;
mod nodes;
mod protocol;
mod tiering;
mod version4;

use std::time::Duration;

use nfs3_types::nfs3::nfs_fh3;
use sim::cluster::{Cluster, TcpStream, free_ports, wait_for};

use self::client::{Client, mode};

pub struct Fixture {
    pub cluster: Cluster,
    pub ports: Vec<u16>,
}

impl Fixture {
    pub fn new(nodes: usize) -> Self {
        let ports = free_ports(nodes).unwrap();
        let cluster = Cluster::start_prepared(nodes, |node| {
            node.configure(&format!("[nfs]\nlisten = \"127.0.0.1:{}\"\n", ports[node.number() - 1])).unwrap();
        });
        let cluster = cluster.unwrap();
        cluster.form().unwrap();
        Self { cluster, ports }
    }

    pub fn client(&self, node: usize, uid: u32) -> Client {
        Client::connect(self.ports[node - 1], uid)
    }

    /// Connects as root to a node that may not be listening yet.
    fn client_after_start(&self, node: usize) -> Client {
        wait_for("the NFS port", Duration::from_secs(60), || TcpStream::connect(("127.0.0.1", self.ports[node - 1])))
            .unwrap();
        self.client(node, 0)
    }

    /// Exports a new, world-writable `/NAME` without root squashing, and returns its handle.
    pub fn export(&self, name: &str) -> nfs_fh3 {
        self.cluster.cli(1).ok(&format!("fs mkdir /{name}"));
        self.cluster
            .cli(1)
            .ok(&format!("export create {name} /{name} --nfs --insecure --clients 127.0.0.0/8 --no-root-squash"));
        let root = self.client(1, 0);
        let handle = root.mount(&format!("/{name}")).unwrap();
        root.set_attributes(&handle, mode(0o777)).unwrap();
        handle
    }
}
