//! Creating, listing, changing and deleting addresses, and their alert.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use cluster::membership::{Health, Mode, NodeStates};
use cluster::net::{Peers, Traffic};
use cluster::{ClusterError, ReplicatedState};
use namespace::View;
use runtime::{Clock, blocking};
use types::problem::{Remedy, Span, Text};
use types::{Action, Condition, ErrorKind, Export, FloatingAddress, Node, Principal, RecordUpdate, Stored, text};
use wire::{AlertCode, ErrorCode, Failure, peer, v1};

use crate::holder::list_interfaces;
use crate::host::{Connections, Obstacle, Table};
use crate::kernel::Machine;
use crate::{POLL_INTERVAL, Result};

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
    /// Parses an address. This node's own subnets supply the prefix length and the interface, if they are left out.
    pub async fn parse(&self, text: &str, interface: &str) -> Result<FloatingAddress> {
        let interfaces = list_interfaces().await?;
        let completed = text.parse().ok().and_then(|ip| interfaces.with_prefix(ip));
        let text = completed.map_or_else(|| text.to_owned(), |address| address.to_string());
        let address = FloatingAddress::new(&text, interface).map_err(|error| refusal(error.to_string()))?;
        // The name is recorded so that it can be shown while no node has the address.
        Ok(interfaces.locate(&address, &BTreeSet::new()).filter(|_| interface.is_empty()).unwrap_or(address))
    }

    /// Returns an address as it would be created, possibly in place of another. Fails if it exists, if a node or another machine
    /// has it, or if no node can host it.
    pub async fn validate(&self, address: &FloatingAddress, replaced: Option<IpAddr>) -> Result<v1::Address> {
        let read = |view: View| Ok::<_, ClusterError>((view.records::<FloatingAddress>()?, view.nodes()?));
        let (mut existing, nodes) = self.state.read(read).await?;
        existing.retain(|stored| Some(stored.value.ip) != replaced);
        if existing.iter().any(|stored| stored.value.ip == address.ip) {
            let message = format!("address {} already exists", address.ip);
            return Err(Failure::new(ErrorKind::AlreadyExists, ErrorCode::RecordExists, message).into());
        }
        if existing.len() >= ADDRESSES_MAX {
            return Err(refusal(format!("a cluster has at most {ADDRESSES_MAX} floating addresses: delete one")));
        }
        let answers = futures::future::join_all(nodes.iter().map(|node| self.ask(node, address))).await;
        // A node that has the address also answers the others' probes, and is the better explanation.
        let conflicts = nodes.iter().zip(&answers).filter(|(_, answer)| answer.in_use);
        if let Some((node, answer)) = conflicts.min_by_key(|(_, answer)| answer.obstacle != Obstacle::InUse.to_string())
        {
            return Err(refusal(format!("{address} cannot float: node {} {}", node.name, answer.obstacle)));
        }
        let host = |(node, answer): (Node, peer::CheckAddressResponse)| v1::AddressHost {
            node: node.name,
            obstacle: answer.obstacle,
        };
        let hosts: Vec<_> = nodes.into_iter().zip(answers).map(host).collect();
        if hosts.iter().all(|host| !host.obstacle.is_empty()) {
            return Err(refusal(format!("no node can host {address}: {}", obstacles(&hosts))));
        }
        let interface = address.interface.clone();
        Ok(v1::Address { address: address.to_string(), interface, hosts, ..Default::default() })
    }

    /// Creates an address, and waits briefly until a node has it. Fails as [`Self::validate`] does.
    pub async fn create(&self, principal: Principal, address: FloatingAddress) -> Result<v1::Address> {
        match self.validate(&address, None).await {
            // The state machine tells a retry of this request from a duplicate.
            Err(ClusterError::Rpc(failure)) if failure.kind == ErrorKind::AlreadyExists => {}
            result => drop(result?),
        }
        let update = RecordUpdate::default().put(&address.ip.to_string(), &address, Condition::Absent);
        let update = update.audited(Action::CreateAddress, describe(&address));
        self.state.propose_for(principal, update.into()).await?;
        self.show_once_served(address).await
    }

    /// Replaces the address `ip`, if there is a `new` one, and moves its SMB shares along. With `takes_shares`, so do those on
    /// a node's own addresses. Fails as [`Self::validate`] does.
    pub async fn update(
        &self,
        principal: Principal,
        ip: IpAddr,
        new: Option<FloatingAddress>,
        takes_shares: bool,
    ) -> Result<v1::Address> {
        let name = ip.to_string();
        let read = move |view: View| {
            Ok::<_, ClusterError>((view.record::<FloatingAddress>(&ip.to_string())?, view.records::<Export>()?))
        };
        let (old, exports) = self.state.read(read).await?;
        let missing = text!("address {} does not exist", Span::address(ip)).remedy(Remedy::list_addresses());
        let old = old.ok_or_else(|| Failure::explained(ErrorKind::NotFound, ErrorCode::NoRecord, missing))?.value;
        let new = new.unwrap_or_else(|| old.clone());
        if new != old {
            self.validate(&new, Some(ip)).await?;
        }
        let new_name = new.ip.to_string();
        let mut update = match new.ip == ip {
            true => RecordUpdate::default().put(&name, &new, Condition::Present),
            false => move_shares(removal(&name), &exports, ip, new.ip).put(&new_name, &new, Condition::Absent),
        };
        let mut summary = format!("{old} to {}", describe(&new));
        if takes_shares {
            update = move_shares(update, &exports, Export::OWN_ADDRESS, new.ip);
            summary.push_str(", with the shares on a node's own addresses");
        }
        self.state.propose_for(principal, update.audited(Action::UpdateAddress, summary).into()).await?;
        self.show_once_served(new).await
    }

    async fn show_once_served(&self, address: FloatingAddress) -> Result<v1::Address> {
        self.wait_until(|table| table.serving(&address).is_some()).await?;
        self.state.read_local(move |view| message(&view, &Table::read(&view)?, &address)).await
    }

    /// Lists all addresses.
    pub async fn list(&self) -> Result<Vec<v1::Address>> {
        let read = |view: View| -> Result<Vec<_>> {
            let table = Table::read(&view)?;
            table.addresses.iter().map(|stored| message(&view, &table, &stored.value)).collect()
        };
        self.state.read(read).await
    }

    /// Deletes an address, and waits briefly until no node has it. Its SMB shares move to a node's own addresses.
    pub async fn delete(&self, principal: Principal, ip: IpAddr) -> Result<()> {
        let exports = self.state.read(|view| view.records::<Export>()).await?;
        let shares = shares_at(&exports, ip);
        let name = ip.to_string();
        let update = move_shares(removal(&name), &exports, ip, Export::OWN_ADDRESS);
        self.state.propose_for(principal, update.audited(Action::DeleteAddress, name).into()).await?;
        if !shares.is_empty() {
            let shares = shares.join(", ");
            wire::warning::add(format!("these SMB shares have moved to a node's own addresses: {shares}"));
        }
        self.wait_until(|table| !table.is_held(ip)).await
    }

    /// Tells whether this node could host a new address, and probes for another machine that has it.
    pub async fn check(&self, address: FloatingAddress) -> Result<peer::CheckAddressResponse> {
        let table = Table::read_local(&self.state).await?;
        let floating: BTreeSet<_> = table.host(self.state.node).held.iter().map(|held| held.address.ip).collect();
        let (machine, clock) = (self.machine.clone(), self.clock.clone());
        let interfaces = list_interfaces().await?;
        let examine = move || {
            let obstacle = machine.obstacle(&interfaces, &address, &floating);
            let free =
                interfaces.locate(&address, &floating).filter(|_| obstacle.is_none() && !table.is_held(address.ip));
            let conflict = free.and_then(|located| interfaces.probe(&located, &clock));
            peer::CheckAddressResponse {
                in_use: conflict.is_some() || obstacle == Some(Obstacle::InUse),
                obstacle: obstacle.or(conflict).as_ref().map(Obstacle::to_string).unwrap_or_default(),
            }
        };
        Ok(blocking(examine).await)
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
                let obstacle = if in_use { Obstacle::InUse.to_string() } else { "is unreachable".to_owned() };
                peer::CheckAddressResponse { obstacle, in_use }
            }
        }
    }

    /// Returns when the condition holds, or after a timeout.
    async fn wait_until(&self, condition: impl Fn(&Table) -> bool) -> Result<()> {
        let deadline = self.clock.now() + EFFECT_TIMEOUT;
        while !condition(&Table::read_local(&self.state).await?) && self.clock.now() < deadline {
            self.clock.sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}

fn describe(address: &FloatingAddress) -> String {
    if address.interface.is_empty() { address.to_string() } else { format!("{address} on {}", address.interface) }
}

/// Returns the update that deletes the records of an address.
fn removal(name: &str) -> RecordUpdate {
    RecordUpdate::default()
        .delete::<FloatingAddress>(name, Condition::Present)
        .delete::<Connections>(name, Condition::Any)
}

fn shares_at(exports: &[Stored<Export>], ip: IpAddr) -> Vec<String> {
    exports.iter().filter(|export| export.value.smb_address == Some(ip)).map(|export| export.name.clone()).collect()
}

/// Adds the move of all SMB shares at one address to an update.
fn move_shares(update: RecordUpdate, exports: &[Stored<Export>], from: IpAddr, to: IpAddr) -> RecordUpdate {
    exports.iter().filter(|export| export.value.smb_address == Some(from)).fold(update, |update, export| {
        let moved = Export { smb_address: Some(to), ..export.value.clone() };
        update.put(&export.name, &moved, Condition::Unchanged(export.modified))
    })
}

fn refusal(message: String) -> ClusterError {
    Failure::new(ErrorKind::InvalidRequest, ErrorCode::InvalidSetting, message).into()
}

fn message(view: &View, table: &Table, address: &FloatingAddress) -> Result<v1::Address> {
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
    let mut holdings = table.hosts.values().flat_map(|host| &host.value.held);
    let holding = holdings.find(|holding| holding.address == *address && !holding.interface.is_empty());
    Ok(v1::Address {
        address: address.to_string(),
        interface: holding.map_or(&address.interface, |holding| &holding.interface).clone(),
        node: serving.map(|node| node.name.clone()).unwrap_or_default(),
        hosts: nodes.iter().map(host).collect(),
        shares: shares_at(&view.records()?, address.ip),
        connections: Connections::read(view, address.ip)?.0.len() as u32,
    })
}

fn obstacles(hosts: &[v1::AddressHost]) -> String {
    let hindered = hosts.iter().filter(|host| !host.obstacle.is_empty());
    hindered.map(|host| format!("node {} {}", host.node, host.obstacle)).collect::<Vec<_>>().join("; ")
}

/// Returns an alert for each address that no node has, or whose node is off its network.
pub fn alerts(view: &View) -> Result<Vec<v1::Alert>> {
    let table = Table::read(view)?;
    let alert = |address: &FloatingAddress| {
        let hindered = message(view, &table, address)?.hosts.into_iter().filter(|host| !host.obstacle.is_empty());
        let obstacles = hindered.map(|host| text!("node {} {}", Span::node(host.node), Span::value(host.obstacle)));
        let obstacles = Text::join(obstacles, "; ");
        let separator = if obstacles.is_empty() { "" } else { ": " };
        let summary = text!("No node has the floating address {}{}{}.", Span::address(address), separator, obstacles);
        Ok(AlertCode::AddressUnassigned.alert(&address.ip.to_string(), summary))
    };
    let addresses = table.addresses.iter().map(|stored| &stored.value);
    let is_served = |address| table.serving(address).is_some_and(|node| table.host(node).can_host(address));
    addresses.filter(|address| !is_served(address)).map(alert).collect()
}
