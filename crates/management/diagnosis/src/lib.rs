//! The diagnosis of a node: its peers time [`workloads`] on it, and a table turns the results into a rank.

mod grades;
pub mod prober;
pub mod workloads;

use std::time::Duration;

use cluster::membership::NodeStates;
use cluster::net::{Peers, Traffic};
use cluster::{ClusterError, ReplicatedState};
use namespace::View;
use runtime::Clock;
use types::{ErrorKind, Labels, NodeId, Rank};
use wire::{ErrorCode, Failure, Numbered as _, peer, v1};

use self::grades::Reliability;

const PROBERS_MAX: usize = 3;
/// No further prober is asked after this long.
const START_LIMIT: Duration = Duration::from_secs(10);
/// Shorter than the timeout of a candidate's request.
const TIME_LIMIT: Duration = Duration::from_secs(45);

/// Has up to three nodes measure the target, one after the other, and grades it. The caller fills in the name.
pub async fn diagnose(
    state: &ReplicatedState,
    peers: &Peers,
    clock: &Clock,
    target: peer::MeasureRequest,
    labels: Labels,
) -> Result<v1::DiagnosisReport, ClusterError> {
    let id = NodeId(target.node);
    let started = clock.now();
    let mut names = Vec::new();
    let mut measurements = Vec::new();
    let mut failure = "no peer is online".to_owned();
    for prober in probers(peers, id) {
        let elapsed = clock.now() - started;
        if elapsed >= START_LIMIT {
            break;
        }
        let name = peers.registry.node(prober).map(|node| node.name).unwrap_or_default();
        let mut client = peers.connect(prober, Traffic::Bulk)?.probes();
        match peers.call(prober, TIME_LIMIT - elapsed, client.measure(target.clone())).await {
            Ok(measurement) => {
                names.push(name);
                measurements.push(measurement);
            }
            Err(error) => failure = format!("node {name} could not measure {}: {}", target.address, error.message),
        }
    }
    if measurements.is_empty() {
        return Err(Failure::new(ErrorKind::Unavailable, ErrorCode::DiagnosisFailed, failure).into());
    }
    let read =
        move |view: View| Ok::<_, ClusterError>(Reliability::of(NodeStates::read(&view)?.of(id), view.state_time()));
    let reliability = state.read_local(read).await?;
    let report = grades::report(&measurements, reliability, labels);
    let rank = Rank::from_number("rank", report.rank)?;
    let capacity = measurements.iter().map(|measured| measured.capacity_bytes).min().unwrap_or(0);
    let quote = state.read_local(move |view| billing::quote(&view, rank, capacity)).await?;
    Ok(v1::DiagnosisReport { probers: names, quote, ..report })
}

/// Returns the nearest online nodes other than the target. The only node of a cluster measures itself.
fn probers(peers: &Peers, target: NodeId) -> Vec<NodeId> {
    let mut nodes = peers.by_nearness(peers.registry.nodes().into_iter().map(|node| node.id));
    if nodes.len() > 1 {
        nodes.retain(|node| *node != target && peers.is_online(*node));
    }
    nodes.truncate(PROBERS_MAX);
    nodes
}
