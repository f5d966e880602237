//! The diagnosis of a node: its peers time [`workloads`] on it, and a table turns the results into a rank.

pub mod examiner;
mod grades;
pub mod workloads;

use std::time::Duration;

use cluster::ClusterError;
use cluster::membership::NodeStates;
use cluster::net::Traffic;
use namespace::View;
use types::{ErrorKind, Labels, NodeId};
use wire::{Failure, peer, v1};

use self::grades::Reliability;
use crate::daemon::Member;

const EXAMINERS_MAX: usize = 3;
/// No further examiner is asked after this long.
const START_LIMIT: Duration = Duration::from_secs(10);
/// Shorter than the timeout of a candidate's request.
const TIME_LIMIT: Duration = Duration::from_secs(45);

/// Has up to three nodes measure the subject, one after the other, and grades it. The caller fills in the name.
///
/// # Errors
/// No node could measure it.
pub async fn diagnose(
    member: &Member,
    subject: peer::ExamineRequest,
    labels: Labels,
) -> Result<v1::DiagnosisReport, ClusterError> {
    let (clock, id) = (&member.platform.clock, NodeId(subject.node));
    let started = clock.now();
    let (mut names, mut measurements, mut failure) = (Vec::new(), Vec::new(), "no peer is online".to_owned());
    for examiner in examiners(member, id) {
        let elapsed = clock.now() - started;
        if elapsed >= START_LIMIT {
            break;
        }
        let name = member.peers.registry.node(examiner).map(|node| node.name).unwrap_or_default();
        let mut client = member.peers.connect(examiner, Traffic::Bulk)?.probes();
        match member.peers.call(examiner, TIME_LIMIT - elapsed, client.examine(subject.clone())).await {
            Ok(measurement) => {
                names.push(name);
                measurements.push(measurement);
            }
            Err(error) => failure = format!("node {name} could not measure {}: {}", subject.address, error.message),
        }
    }
    if measurements.is_empty() {
        return Err(Failure::new(ErrorKind::Unavailable, "diagnosis_failed", failure).into());
    }
    let read =
        move |view: View| Ok::<_, ClusterError>(Reliability::of(NodeStates::read(&view)?.of(id), view.state_time()));
    let reliability = member.state.read_local(read).await?;
    Ok(v1::DiagnosisReport { examiners: names, ..grades::report(&measurements, reliability, labels) })
}

/// Returns the nearest online nodes other than the subject. The only node of a cluster examines itself.
fn examiners(member: &Member, subject: NodeId) -> Vec<NodeId> {
    let peers = &member.peers;
    let mut nodes = peers.by_nearness(peers.registry.nodes().into_iter().map(|node| node.id));
    if nodes.len() > 1 {
        nodes.retain(|node| *node != subject && peers.is_online(*node));
    }
    nodes.truncate(EXAMINERS_MAX);
    nodes
}
