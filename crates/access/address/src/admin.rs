//! Creating, listing and deleting addresses, and their alert.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use cluster::membership::{Health, Mode, NodeStates};
use cluster::net::{Peers, Traffic};
use cluster::{ClusterError, ReplicatedState};
use namespace::View;
use runtime::{Clock, blocking};
use types::{Action, Condition, ErrorKind, Export, FloatingAddress, Node, Principal, RecordUpdate, Stored};
use wire::{AlertCode, ErrorCode, Failure, peer, v1};

use crate::POLL_INTERVAL;
use crate::host::{Connections, Obstacle, Table};
use crate::kernel::{Interfaces, Machine};

/// Every node reports on every address with each renewal.
const ADDRESSES_MAX: usize = 64;
const CHECK_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a request waits for its effect on the interfaces.
const EFFECT_TIMEOUT: Duration = Duration::from_secs(8);

/// The administration of floating addresses on one node.
pub struct Addresses {
    /// The state with their records.
    pub state: ReplicatedState,
    /// The nodes to ask about a new one.
    pub peers: Peers,
    /// This node's interfaces.
    pub machine: Machine,
    /// For timeouts.
    pub clock: Clock,
}

impl Addresses {
    /// Returns an address as it would be created. Fails if it exists, if a node has it as its own, or if no node can host it.
    pub async fn validate(&self, address: &FloatingAddress) -> Result<v1::Address, ClusterError> {
        let read = |view: View| Ok::<_, ClusterError>((view.records::<FloatingAddress>()?, view.nodes()?));
        let (existing, nodes) = self.state.read(read).await?;
        if existing.iter().any(|stored| stored.value.ip == address.ip) {
            let message = format!("address {} already exists", address.ip);
            return Err(Failure::new(ErrorKind::AlreadyExists, ErrorCode::RecordExists, message).into());
        }
        if existing.len() >= ADDRESSES_MAX {
            return Err(refusal(format!("a cluster has at most {ADDRESSES_MAX} floating addresses: delete one")));
        }
        let answers = futures::future::join_all(nodes.iter().map(|node| self.ask(node, address))).await;
        if let Some((node, _)) = nodes.iter().zip(&answers).find(|(_, answer)| answer.in_use) {
            return Err(refusal(format!("{address} cannot float: node {} {}", node.name, Obstacle::InUse)));
        }
        let host = |(node, answer): (Node, peer::CheckAddressResponse)| v1::AddressHost {
            node: node.name,
            obstacle: answer.obstacle,
        };
        let hosts: Vec<_> = nodes.into_iter().zip(answers).map(host).collect();
        if hosts.iter().all(|host| !host.obstacle.is_empty()) {
            return Err(refusal(format!("no node can host {address}: {}", obstacles(&hosts))));
        }
        Ok(v1::Address {
            address: address.to_string(),
            interface: address.interface.clone(),
            node: String::new(),
            connections: 0,
            shares: Vec::new(),
            hosts,
        })
    }

    /// Creates an address, and waits briefly until a node has it. Fails as [`Self::validate`] does.
    pub async fn create(&self, principal: Principal, address: FloatingAddress) -> Result<v1::Address, ClusterError> {
        match self.validate(&address).await {
            // The state machine tells a retry of this request from a duplicate.
            Err(ClusterError::Rpc(failure)) if failure.kind == ErrorKind::AlreadyExists => {}
            result => drop(result?),
        }
        let update = RecordUpdate::default().put(&address.ip.to_string(), &address, Condition::Absent);
        let update = update.audited(Action::CreateAddress, format!("{address} on {}", address.interface));
        self.state.propose_for(principal, update.into()).await?;
        self.wait_until(|table| table.serving(&address).is_some()).await?;
        self.state.read_local(move |view| message(&view, &Table::read(&view)?, &address)).await
    }

    /// Lists all addresses.
    pub async fn list(&self) -> Result<Vec<v1::Address>, ClusterError> {
        let read = |view: View| -> Result<Vec<_>, ClusterError> {
            let table = Table::read(&view)?;
            table.addresses.iter().map(|stored| message(&view, &table, &stored.value)).collect()
        };
        self.state.read(read).await
    }

    /// Deletes an address, and waits briefly until no node has it.
    pub async fn delete(&self, principal: Principal, ip: IpAddr) -> Result<(), ClusterError> {
        let exports = self.state.read(|view| view.records::<Export>()).await?;
        if let Some(Stored { name, .. }) = exports.iter().find(|export| export.value.smb_address == Some(ip)) {
            let message =
                format!("export {name:?} is an SMB share at {ip}: run `holdfast export update {name} --no-smb` first");
            return Err(Failure::new(ErrorKind::Conflict, ErrorCode::AddressInUse, message).into());
        }
        let name = ip.to_string();
        let update = RecordUpdate::default().delete::<FloatingAddress>(&name, Condition::Present);
        let update = update.delete::<Connections>(&name, Condition::Any);
        self.state.propose_for(principal, update.audited(Action::DeleteAddress, name).into()).await?;
        self.wait_until(|table| !table.hosts.values().any(|host| host.value.holds(ip))).await
    }

    /// Tells whether this node could host a new address.
    pub async fn check(&self, address: FloatingAddress) -> Result<peer::CheckAddressResponse, ClusterError> {
        let host = Table::read_local(&self.state).await?.host(self.state.node);
        let floating: BTreeSet<_> = host.held.iter().map(|holding| holding.address.ip).collect();
        let machine = self.machine.clone();
        let obstacle = blocking(move || match Interfaces::list() {
            Ok(interfaces) => machine.obstacle(&interfaces, &address, &floating),
            Err(error) => Some(Obstacle::Failed(error.to_string())),
        });
        let obstacle = obstacle.await;
        let in_use = obstacle == Some(Obstacle::InUse);
        Ok(peer::CheckAddressResponse {
            obstacle: obstacle.as_ref().map(Obstacle::to_string).unwrap_or_default(),
            in_use,
        })
    }

    async fn ask(&self, node: &Node, address: &FloatingAddress) -> peer::CheckAddressResponse {
        let asking = async {
            if node.id == self.state.node {
                return self.check(address.clone()).await;
            }
            let request =
                peer::CheckAddressRequest { address: address.to_string(), interface: address.interface.clone() };
            Ok(self.peers.connect(node.id, Traffic::Urgent)?.probes().check_address(request).await?.into_inner())
        };
        match self.clock.timeout(CHECK_TIMEOUT, Box::pin(asking)).await {
            Ok(Ok(answer)) => answer,
            _ => {
                let in_use = node.address.parse().is_ok_and(|own: std::net::SocketAddr| own.ip() == address.ip);
                peer::CheckAddressResponse { obstacle: "is unreachable".to_owned(), in_use }
            }
        }
    }

    /// Returns when the condition holds, or after a timeout.
    async fn wait_until(&self, condition: impl Fn(&Table) -> bool) -> Result<(), ClusterError> {
        let deadline = self.clock.now() + EFFECT_TIMEOUT;
        while !condition(&Table::read_local(&self.state).await?) && self.clock.now() < deadline {
            self.clock.sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}

fn refusal(message: String) -> ClusterError {
    Failure::new(ErrorKind::InvalidRequest, ErrorCode::InvalidSetting, message).into()
}

fn message(view: &View, table: &Table, address: &FloatingAddress) -> Result<v1::Address, ClusterError> {
    let states = NodeStates::read(view)?;
    let nodes = view.nodes()?;
    let host = |node: &Node| {
        let state = states.of(node.id);
        let obstacle = match table.host(node.id).report(address) {
            Some(Some(obstacle)) => obstacle.to_string(),
            _ if state.health != Health::Up => "is down".to_owned(),
            _ if state.mode != Mode::InService => format!("is {}", state.mode),
            Some(None) => String::new(),
            None => "has not examined the address yet".to_owned(),
        };
        v1::AddressHost { node: node.name.clone(), obstacle }
    };
    let serving = table.serving(address).and_then(|id| nodes.iter().find(|node| node.id == id));
    Ok(v1::Address {
        address: address.to_string(),
        interface: address.interface.clone(),
        node: serving.map(|node| node.name.clone()).unwrap_or_default(),
        hosts: nodes.iter().map(host).collect(),
        shares: Vec::new(),
        connections: Connections::read(view, address.ip)?.0.len() as u32,
    })
}

fn obstacles(hosts: &[v1::AddressHost]) -> String {
    let hindered = hosts.iter().filter(|host| !host.obstacle.is_empty());
    hindered.map(|host| format!("node {} {}", host.node, host.obstacle)).collect::<Vec<_>>().join("; ")
}

/// Returns an alert for each address that no node has.
pub fn alerts(view: &View) -> Result<Vec<v1::Alert>, ClusterError> {
    let table = Table::read(view)?;
    let alert = |address: &FloatingAddress| {
        let obstacles = obstacles(&message(view, &table, address)?.hosts);
        let separator = if obstacles.is_empty() { "" } else { ": " };
        let summary = format!("No node has the floating address {address}{separator}{obstacles}.");
        Ok(AlertCode::AddressUnassigned.alert(&address.ip.to_string(), summary))
    };
    let addresses = table.addresses.iter().map(|stored| &stored.value);
    addresses.filter(|address| table.serving(address).is_none()).map(alert).collect()
}
