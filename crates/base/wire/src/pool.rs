//! A cache of channels to peer nodes.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use types::{ClusterId, NodeId};

use crate::{Authority, ClientTls, ConnectError, Connection, Endpoint, Identity};

/// One lazily connected channel per node, replaced when the node's address changes.
///
/// Its size is bounded by the size of the cluster.
#[derive(Debug)]
pub struct ChannelPool {
    cluster: ClusterId,
    authority: Authority,
    identity: Mutex<Identity>,
    channels: Mutex<BTreeMap<NodeId, (String, Connection)>>,
}

impl ChannelPool {
    /// Creates an empty pool whose channels authenticate as `identity`.
    pub const fn new(cluster: ClusterId, authority: Authority, identity: Identity) -> Self {
        Self { cluster, authority, identity: Mutex::new(identity), channels: Mutex::new(BTreeMap::new()) }
    }

    /// Returns the channel to `node`, which must present that node's certificate.
    ///
    /// # Errors
    /// Fails if the address is malformed. An unreachable peer is only detected by the first RPC.
    pub fn get(&self, node: NodeId, address: &str) -> Result<Connection, ConnectError> {
        let mut channels = self.channels.lock();
        if let Some((known, connection)) = channels.get(&node)
            && known == address
        {
            return Ok(connection.clone());
        }
        let server_name = format!("node-{node}.{}.holdfast", self.cluster);
        let identity = Some(self.identity.lock().clone());
        let tls = ClientTls { server_name, authority: self.authority.clone(), identity };
        let connection = Endpoint::Tcp { address: address.to_owned(), tls }.connect_lazily()?;
        channels.insert(node, (address.to_owned(), connection.clone()));
        Ok(connection)
    }

    /// Authenticates as `identity` from now on. Requests in flight finish on their old channels.
    pub fn set_identity(&self, identity: Identity) {
        *self.identity.lock() = identity;
        self.channels.lock().clear();
    }
}
