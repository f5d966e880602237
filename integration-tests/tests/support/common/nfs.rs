//! A cluster whose nodes serve NFS.

use nfs3_types::nfs3::nfs_fh3;

use super::{Cluster, free_ports};
use crate::nfs::client::{Client, mode};

/// A formed cluster, and the NFS port of each node.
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
