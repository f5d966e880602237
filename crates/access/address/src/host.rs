//! The replicated records of each node, and of the connections to each address.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use cluster::{ClusterError, ReplicatedState};
use gateway::AddressConnection;
use namespace::{StoreError, View};
use serde::{Deserialize, Serialize};
use types::{Condition, Export, FloatingAddress, NodeId, Record, RecordUpdate, Stored};

use crate::Result;

/// A node's addresses and lease. The node and the leader both write it, always conditionally.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Host {
    /// Incremented by each of the node's own writes.
    pub renewals: u64,
    /// The addresses that may be on its interfaces. No other node has them.
    pub held: Vec<Holding>,
    /// For each address that the node has examined, why it cannot host it.
    pub reports: Vec<(FloatingAddress, Option<Obstacle>)>,
}

impl Record for Host {
    const KIND: &'static str = "address host";
}

/// The connections to an address, which its next holder resets. The record is named after the IP address.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Connections(pub BTreeSet<AddressConnection>);

impl Record for Connections {
    const KIND: &'static str = "address connections";
}

impl Connections {
    pub fn read(view: &View, ip: IpAddr) -> Result<Self, StoreError> {
        Ok(view.record(&ip.to_string())?.map(|stored| stored.value).unwrap_or_default())
    }
}

/// Returns each floating address with each client that is connected to its `port`, as last recorded.
pub fn clients(view: &View, port: u16) -> Result<BTreeSet<(String, IpAddr)>, StoreError> {
    let mut clients = BTreeSet::new();
    for stored in view.records::<Connections>()? {
        let connections = stored.value.0.iter().filter(|(server_port, _)| *server_port == port);
        clients.extend(connections.map(|(_, client)| (stored.name.clone(), client.ip())));
    }
    Ok(clients)
}

/// An address that has been assigned to a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holding {
    pub address: FloatingAddress,
    /// Whether the node has added it to its interface.
    pub is_up: bool,
    /// Whether the leader has asked the node to release it.
    pub is_recalled: bool,
    /// The interface to which the node has added it; empty until then.
    #[serde(default)]
    pub interface: String,
}

/// Why a node cannot host an address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
pub enum Obstacle {
    /// It keeps every other node from hosting the address too.
    #[display("has the address as its own: choose an unused one")]
    InUse,
    #[display("has no link on {_0}")]
    NoLink(String),
    #[display("has no address of its own in that subnet on {_0}: check the address and its prefix length")]
    NoSubnet(String),
    #[display("does not serve NFS at that address: set nfs.listen to \"{_0}\" in its configuration, and restart it")]
    NotServed(String),
    #[display(
        "lacks {_0}: add it to AmbientCapabilities and CapabilityBoundingSet of holdfastd.service, and restart it"
    )]
    NoCapability(String),
    #[display("cannot configure its network: {_0}")]
    Failed(String),
    #[display("cannot serve SMB: {_0}")]
    NoSmb(String),
    #[display("is stopped")]
    Stopped,
}

impl Host {
    /// Returns `None` if the node has not examined the address yet.
    pub fn report(&self, address: &FloatingAddress) -> Option<&Option<Obstacle>> {
        self.reports.iter().find(|(reported, _)| reported == address).map(|(_, obstacle)| obstacle)
    }

    pub fn can_host(&self, address: &FloatingAddress) -> bool {
        self.report(address) == Some(&None)
    }

    pub fn holds(&self, ip: IpAddr) -> bool {
        self.held.iter().any(|holding| holding.address.ip == ip)
    }
}

/// All addresses and hosts at one revision.
pub struct Table {
    pub addresses: Vec<Stored<FloatingAddress>>,
    pub hosts: BTreeMap<NodeId, Stored<Host>>,
}

impl Table {
    pub fn read(view: &View) -> Result<Self, StoreError> {
        let with_id = |stored: Stored<Host>| Some((NodeId(stored.name.parse().ok()?), stored));
        Ok(Self { addresses: view.records()?, hosts: view.records()?.into_iter().filter_map(with_id).collect() })
    }

    pub async fn read_local(state: &ReplicatedState) -> Result<Self> {
        state.read_local(|view| Self::read(&view)).await
    }

    pub fn host(&self, node: NodeId) -> Host {
        self.hosts.get(&node).map(|stored| stored.value.clone()).unwrap_or_default()
    }

    /// Returns whether an address has been assigned to any node.
    pub fn is_held(&self, ip: IpAddr) -> bool {
        self.hosts.values().any(|host| host.value.holds(ip))
    }

    /// Returns the node that has an address on its interface.
    pub fn serving(&self, address: &FloatingAddress) -> Option<NodeId> {
        let serves = |host: &Host| host.held.iter().any(|holding| holding.address == *address && holding.is_up);
        self.hosts.iter().find(|(_, host)| serves(&host.value)).map(|(node, _)| *node)
    }

    /// Returns an update that replaces a node's record, unless that has changed since it was read.
    pub fn update(&self, node: NodeId, host: &Host) -> RecordUpdate {
        RecordUpdate::default().put(&node.to_string(), host, Condition::as_read(self.hosts.get(&node)))
    }
}

/// Returns the node that has an address on its interface.
pub fn serving_node(view: &View, address: &FloatingAddress) -> Result<Option<NodeId>, StoreError> {
    Ok(Table::read(view)?.serving(address))
}

/// Returns whether a node has reported that it can host an address.
pub fn can_host(view: &View, node: NodeId, address: &FloatingAddress) -> Result<bool, StoreError> {
    Ok(view.record::<Host>(&node.to_string())?.is_some_and(|stored| stored.value.can_host(address)))
}

/// Returns whether the leader has asked a node to release an address.
pub fn is_recalled(view: &View, node: NodeId, ip: IpAddr) -> Result<bool, StoreError> {
    let held = view.record::<Host>(&node.to_string())?.map(|stored| stored.value.held).unwrap_or_default();
    Ok(held.iter().any(|holding| holding.address.ip == ip && holding.is_recalled))
}

/// Commits an update that frees addresses of `node`, and fences its gateway in the same operation. The node's leases on those
/// addresses must have ended, or must have lapsed if the update applies. It still holds those in `kept`, and its own.
pub async fn free(state: &ReplicatedState, node: NodeId, kept: &[Holding], update: RecordUpdate) -> Result<()> {
    let kept: Vec<_> = kept.iter().map(|holding| holding.address.ip).chain([Export::OWN_ADDRESS]).collect();
    let sessions = state.read(move |view| gateway::sessions_of(&view, node, &kept)).await?;
    state.propose(types::Operation::FenceSessions { sessions, update }).await.map(drop)
}

/// Returns whether an update has failed only because another came first.
pub const fn is_conflict(error: &ClusterError) -> bool {
    matches!(error, ClusterError::Operation(types::OperationError::ConditionFailed { .. }))
}
