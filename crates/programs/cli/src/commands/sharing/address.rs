//! `holdfast address`: IP addresses that move to another node when theirs fails.

use std::net::IpAddr;
use std::time::Duration;

use clap::{ArgGroup, Subcommand};
use client::Client;
use runtime::Clock;
use serde_json::{Value, json};
use types::Export;
use wire::v1;

use crate::commands::examples;
use crate::ui::{Format, Output, warn};
use crate::{CliError, Invocation, Result};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Several times as long as a failover.
const MOVE_TIMEOUT: Duration = Duration::from_secs(30);

/// Floating address commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Create an address that the cluster keeps on one healthy node
    #[command(after_help = examples(&[
        "holdfast address create 192.0.2.50",
        "holdfast address create 2001:db8::50/64 --interface bond0",
    ]))]
    Create {
        /// Unused IP address in the nodes' subnet, optionally with that subnet's prefix length
        address: String,
        /// Network interface to prefer on a node that has several in that subnet
        #[arg(long, value_name = "NAME")]
        interface: Option<String>,
        /// Move the SMB shares that a node serves on its own addresses to this one
        #[arg(long)]
        take_shares: bool,
    },
    /// Change an address, or move SMB shares to it; their clients must reconnect
    #[command(group = ArgGroup::new("changes").required(true).multiple(true), after_help = examples(&[
        "holdfast address update 192.0.2.50 --to 198.51.100.50",
        "holdfast address update 192.0.2.50 --take-shares",
    ]))]
    Update {
        /// IP address
        address: String,
        /// Unused address that replaces it, and gets its SMB shares
        #[arg(long, value_name = "ADDRESS", group = "changes")]
        to: Option<String>,
        /// Network interface to prefer on a node that has several in the subnet
        #[arg(long, value_name = "NAME", group = "changes")]
        interface: Option<String>,
        /// Move the SMB shares that a node serves on its own addresses to this one
        #[arg(long, group = "changes")]
        take_shares: bool,
    },
    /// List floating addresses and the nodes that have them
    #[command(after_help = examples(&["holdfast address list"]))]
    List,
    /// Show an address, and why a node cannot host it
    #[command(after_help = examples(&["holdfast address show 192.0.2.50"]))]
    Show {
        /// IP address
        address: String,
    },
    /// Delete an address; its clients lose access, and its SMB shares move to a node's own addresses
    #[command(after_help = examples(&["holdfast address delete 192.0.2.50"]))]
    Delete {
        /// IP address
        address: String,
    },
}

pub async fn run(command: Command, invocation: &mut Invocation) -> Result<()> {
    let client = invocation.connect().await?;
    let output = &mut invocation.output;
    match command {
        Command::Create { address, interface, take_shares } => {
            let interface = interface.unwrap_or_default();
            let request = v1::CreateAddressRequest { address, interface, validate_only: false };
            let mut created = client.create_address(request).await?;
            if take_shares {
                let request = v1::UpdateAddressRequest { address: created.address, take_shares, ..Default::default() };
                created = client.update_address(request).await?;
            }
            report("Created", &created, output)
        }
        Command::Update { address, to, interface, take_shares } => {
            let (new_address, interface) = (to.unwrap_or_default(), interface.unwrap_or_default());
            let request = v1::UpdateAddressRequest { address, new_address, interface, take_shares };
            report("Updated", &client.update_address(request).await?, output)
        }
        Command::List => {
            output.table(&HEADINGS, client.floating_addresses().await?.iter().map(|of| (cells(of), value(of))))
        }
        Command::Show { address } => {
            let found = client.floating_addresses().await?.into_iter().find(|of| ip(&of.address) == ip(&address));
            let found = found.ok_or(CliError::NotFound { what: "address", name: address })?;
            let field = |(heading, cell): (&&str, String)| format!("{:13}{cell}", heading.to_lowercase() + ":");
            let mut lines: Vec<_> = HEADINGS.iter().zip(cells(&found)).map(field).collect();
            lines.push(field((&"connections", found.connections.to_string())));
            lines.extend(found.shares.iter().map(|share| field((&"share", share.clone()))));
            lines.extend(obstacles(&found).into_iter().map(|obstacle| field((&"obstacle", obstacle))));
            output.result(lines.join("\n"), &value(&found))
        }
        Command::Delete { address } => {
            client.delete_address(v1::DeleteAddressRequest { address: address.clone() }).await?;
            output.summary(format!("Deleted address {address}."), &json!({ "address": address }))
        }
    }
}

fn report(verb: &str, changed: &v1::Address, output: &mut Output) -> Result<()> {
    for host in changed.hosts.iter().filter(|host| !host.obstacle.is_empty()) {
        output.warn(format!("the address cannot move to node {}, which {}", host.node, host.obstacle));
    }
    let text = match changed.node.as_str() {
        "" => format!("{verb} address {}; no node has it yet.", changed.address),
        node => format!("{verb} address {} on node {node}.", changed.address),
    };
    output.summary(text, &value(changed))
}

/// Waits until the addresses of a node that has been taken out of service are on others, and warns of those that are not,
/// and of the shares on its own.
pub async fn wait_until_moved(client: &Client, node: &str, format: Format) -> Result<()> {
    let mut staying = client.exports().await?;
    staying.retain(|export| export.smb_node == node && export.smb_address.parse() == Ok(Export::OWN_ADDRESS));
    if !staying.is_empty() {
        let names = staying.into_iter().map(|export| export.name).collect::<Vec<_>>().join(", ");
        let problem = "these SMB shares are on the node's own addresses, and unavailable while it is stopped";
        warn(format, &format!("{problem}: {names}"));
    }
    let clock = Clock::real();
    let deadline = clock.now() + MOVE_TIMEOUT;
    loop {
        let addresses = client.floating_addresses().await?;
        let is_moving = |of: &v1::Address| (of.node == node || of.node.is_empty()) && !standby(of).is_empty();
        if !addresses.iter().any(is_moving) || clock.now() >= deadline {
            for v1::Address { address, .. } in addresses.iter().filter(|of| of.node == node || of.node.is_empty()) {
                warn(format, &format!("no other node has taken {address}: see `holdfast address show {address}`"));
            }
            return Ok(());
        }
        clock.sleep(POLL_INTERVAL).await;
    }
}

/// Parses an address with or without its prefix length.
pub fn ip(address: &str) -> Option<IpAddr> {
    address.split('/').next()?.parse().ok()
}

/// Returns the other nodes that could take an address.
fn standby(of: &v1::Address) -> Vec<&str> {
    let able = of.hosts.iter().filter(|host| host.obstacle.is_empty() && host.node != of.node);
    able.map(|host| host.node.as_str()).collect()
}

const HEADINGS: [&str; 4] = ["ADDRESS", "INTERFACE", "NODE", "STANDBY"];

fn cells(of: &v1::Address) -> Vec<String> {
    let or_none = |nodes: String| if nodes.is_empty() { "none".to_owned() } else { nodes };
    vec![of.address.clone(), of.interface.clone(), or_none(of.node.clone()), or_none(standby(of).join(", "))]
}

fn obstacles(of: &v1::Address) -> Vec<String> {
    let hindered = of.hosts.iter().filter(|host| !host.obstacle.is_empty());
    hindered.map(|host| format!("{} {}", host.node, host.obstacle)).collect()
}

fn value(of: &v1::Address) -> Value {
    json!({
        "address": of.address,
        "interface": of.interface,
        "node": Some(&of.node).filter(|node| !node.is_empty()),
        "standby": standby(of),
        "connections": of.connections,
        "shares": of.shares,
        "obstacles": obstacles(of),
    })
}
