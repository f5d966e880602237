//! What a survivor checks and changes to continue alone (docs/protocols/storage-cluster.md#forced-new-cluster).

use std::time::Duration;

use control::hold::Finding;
use futures::future::join_all;
use namespace::View;
use runtime::Clock;
use types::{Action, Node, NodeId, Operation, PoolOperation, Revision};
use wire::peer;

use super::{Health, Mode, NodeState, NodeStates, revision_gap};
use crate::Result;
use crate::gc::Stamp;
use crate::net::{Peers, Traffic, is_from_peer};

/// Several rounds, so that a lost packet or a restart does not pass for a lost node.
const PROBE_ROUNDS: usize = 3;
const PROBE_PAUSE: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the names of the other nodes that respond to this one, which advertises `address`.
pub async fn running_nodes(peers: &Peers, address: &str, clock: &Clock) -> Vec<String> {
    let probe = |node: Node| async move {
        let mut client = peers.channel(&node, Traffic::Urgent).ok()?.liveness();
        let request = peer::AnnounceRequest { address: address.to_owned(), stamp: None, probe: true };
        let response = clock.timeout(PROBE_TIMEOUT, client.announce(request)).await.ok()?;
        response.err().is_none_or(|status| is_from_peer(&status)).then_some(node.name)
    };
    for _ in 0..PROBE_ROUNDS {
        let running: Vec<_> = join_all(peers.others().into_iter().map(probe)).await.into_iter().flatten().collect();
        if !running.is_empty() {
            return running;
        }
        clock.sleep(PROBE_PAUSE).await;
    }
    Vec::new()
}

/// Returns the operations that hold the blocks of the lost changes and skip their revisions, fence all nodes but `survivor`, let
/// that accept writes alone, and end all sessions. The controllers then remove the fenced nodes like any other whose data has been
/// given up.
pub fn continue_alone(view: &View, survivor: NodeId, finding: Finding) -> Result<Vec<Operation>> {
    let states = NodeStates::read(view)?;
    let through = Revision(view.revision().0 + revision_gap::GAP);
    let mut operations: Vec<Operation> = vec![Stamp::raise_all(finding.hold(view, through)?, through).into()];
    operations.extend(revision_gap::skip(revision_gap::GAP));
    for node in view.nodes()? {
        let before = states.of(node.id).clone();
        if node.id == survivor {
            let state = NodeState { mode: Mode::InService, health: Health::Up, ..before };
            operations.push(states.update(node.id, &state).into());
        } else if !before.fenced {
            let accept_loss = node.volumes.into_iter().collect();
            let state = NodeState { fenced: true, mode: Mode::Removing, health: Health::Out, accept_loss, ..before };
            let resource = format!("{}: fenced by a forced new cluster", node.name);
            operations.push(states.update(node.id, &state).audited(Action::SetNodeMode, resource).into());
        }
    }
    operations.push(Operation::Pool(PoolOperation::Shrink));
    // Their clients may have been told of changes that are lost, and may hold locks for the old majority.
    let sessions = view.sessions(None, usize::MAX)?;
    operations.extend(sessions.iter().map(|session| Operation::CloseSession { session: session.id }));
    Ok(operations)
}
