//! The `Activity` service: the recent I/O of all nodes, and the connected clients.

use std::collections::BTreeSet;
use std::time::Duration;

use cluster::ClusterError;
use cluster::net::{Peers, Traffic};
use futures::future::join_all;
use namespace::View;
use tonic::{Request, Response};
use types::{Directory, Node, Principal};
use wire::v1::ClientProtocol;
use wire::v1::activity_server::Activity;
use wire::{RpcResult, v1};

use crate::rpc::{AdminService, is_from_node};

/// A node that takes longer is reported as unreachable.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);
const CLIENTS_MAX: usize = 1000;

#[tonic::async_trait]
impl Activity for AdminService {
    async fn get(&self, request: Request<v1::GetActivityRequest>) -> RpcResult<v1::ActivityReport> {
        let member = self.daemon.member()?;
        let server = || member.config.name.clone();
        let nfs_peers = self.daemon.limits.nfs.peers();
        let mut clients = Vec::from_iter(nfs_peers.into_iter().map(|peer| client(ClientProtocol::Nfs, server(), peer)));
        // Only the connections to floating addresses are in the replicated state.
        let own = member.gateway.connections_to(types::Export::OWN_ADDRESS);
        let hosts: BTreeSet<_> = own.iter().map(|(_, client)| client.ip()).collect();
        clients.extend(hosts.into_iter().map(|host| client(ClientProtocol::Smb, server(), host)));
        let mut report = v1::ActivityReport { clients, ..member.files.io_history.report() };
        if is_from_node(&request) {
            return Ok(Response::new(report));
        }
        let others = member.peers.others();
        let answers = join_all(others.iter().map(|node| query_peer(&member.peers, node))).await;
        for (node, answer) in others.into_iter().zip(answers) {
            match answer {
                Some(answer) => merge(&mut report, answer),
                None => report.unreachable_nodes.push(node.name),
            }
        }
        let state = member.state.clone();
        let native = member.state.read_local(move |view| native_clients(&view, &*state.directory(&view)?)).await?;
        let smb = member.state.read_local(|view| address::clients(&view, smb::PORT)).await?;
        let smb = smb.into_iter().map(|(server, host)| client(ClientProtocol::Smb, server, host));
        report.clients.extend(native.into_iter().chain(smb));
        sort_and_limit_clients(&mut report);
        Ok(Response::new(report))
    }
}

async fn query_peer(peers: &Peers, node: &Node) -> Option<v1::ActivityReport> {
    let mut client = peers.channel(node, Traffic::Urgent).ok()?.activity();
    peers.call(node.id, PEER_TIMEOUT, client.get(v1::GetActivityRequest {})).await.ok()
}

/// Adds a peer's report. Intervals are matched by their age, so a wrong clock shifts them by less than one interval.
fn merge(report: &mut v1::ActivityReport, peer: v1::ActivityReport) {
    add_series(&mut report.reads, &peer.reads);
    add_series(&mut report.writes, &peer.writes);
    add_series(&mut report.commits, &peer.commits);
    report.clients.extend(peer.clients);
}

fn add_series(sums: &mut [v1::IoTotals], series: &[v1::IoTotals]) {
    for (sum, totals) in sums.iter_mut().rev().zip(series.iter().rev()) {
        sum.requests = sum.requests.saturating_add(totals.requests);
        sum.bytes = sum.bytes.saturating_add(totals.bytes);
        sum.microseconds = sum.microseconds.saturating_add(totals.microseconds);
    }
}

fn sort_and_limit_clients(report: &mut v1::ActivityReport) {
    report.clients.sort_by_cached_key(|client| (client.protocol, client.name.clone(), client.server.clone()));
    report.omitted_clients = report.clients.len().saturating_sub(CLIENTS_MAX) as u64;
    report.clients.truncate(CLIENTS_MAX);
}

/// Returns the live sessions of users. Those of the nodes' own NFS and SMB servers are left out.
fn native_clients(view: &View, directory: &Directory) -> Result<Vec<v1::ConnectedClient>, ClusterError> {
    let gateways: Vec<String> = view.nodes()?.iter().map(|node| gateway::session_label(node.id)).collect();
    let mut clients = Vec::new();
    for session in view.find_sessions(|session| !session.has_expired && !session.is_fenced)? {
        let is_gateway = gateways.iter().any(|label| session.label.starts_with(label.as_str()));
        let user = match session.owner {
            Some(Principal::Admin(name) | Principal::Client(name)) => name,
            Some(Principal::User(uid)) if !is_gateway => {
                directory.user_name(uid).unwrap_or_else(|| format!("uid {uid}"))
            }
            _ => continue,
        };
        clients.push(v1::ConnectedClient {
            protocol: ClientProtocol::Native.into(),
            name: session.label,
            server: String::new(),
            user,
            start_time: Some(session.opened.into()),
        });
    }
    Ok(clients)
}

fn client(protocol: ClientProtocol, server: String, address: impl ToString) -> v1::ConnectedClient {
    v1::ConnectedClient { protocol: protocol.into(), name: address.to_string(), server, ..Default::default() }
}
