//! Leadership transfers that the target cannot complete.

use std::time::Duration;

use consensus::ConsensusError;
use runtime::Clock;
use types::NodeId;

use crate::fixture::{Net, Node, Setup, TIMEOUT, add_voter, assert_converged, create_file, leader, start_three};

/// Waits until all members have caught up, which makes the highest id the first transfer target.
async fn wait_until_all_follow(leader: &Node) {
    let follow = leader.handle.wait_status(|status| {
        let mut others = status.members.iter().filter(|member| member.node != status.node);
        others.all(|member| member.matched == status.last_log)
    });
    Clock::real().timeout(TIMEOUT, follow).await.expect("timed out").unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_resumes_after_failed_transfer() {
    let net = Net::default();
    let setup = Setup::default();
    let nodes = start_three(&net, &setup).await;
    create_file(&nodes[0], "before").await;
    assert!(nodes[0].handle.is_leader());

    // The followers still respond, but their vote requests are dropped.
    net.mute(NodeId(2));
    net.mute(NodeId(3));
    let rejected = nodes[0].handle.transfer_leadership(3 * setup.elections.1).await;
    assert!(matches!(rejected, Err(ConsensusError::TransferFailed { .. })), "{rejected:?}");
    create_file(&nodes[0], "after").await;

    net.heal();
    assert_converged(&nodes.iter().collect::<Vec<_>>()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transfer_falls_back_to_next_voter() {
    // No election timeout fires during the test.
    let elections = (Duration::from_millis(500), 5 * TIMEOUT);
    let net = Net::default();
    let setup = Setup { elections, ..Setup::default() };
    let nodes = start_three(&net, &setup).await;
    create_file(&nodes[0], "before").await;
    wait_until_all_follow(&nodes[0]).await;

    net.isolate(NodeId(3));
    nodes[0].handle.transfer_leadership(TIMEOUT).await.unwrap();
    assert_eq!(leader(&[&nodes[0], &nodes[1]]).await, NodeId(2));
    create_file(&nodes[0], "after").await;

    net.heal();
    assert_converged(&nodes.iter().collect::<Vec<_>>()).await;
}

/// The majority needs the vote of the one member that still hears the old leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_without_quorum_does_not_block_election() {
    let net = Net::default();
    let setup = Setup::default();
    let mut nodes = start_three(&net, &setup).await;
    nodes.push(Node::start(&net, 4, &setup).await);
    add_voter(&nodes[0].handle, &nodes[3]).await;
    create_file(&nodes[0], "before").await;
    nodes[3].wait_for_file("before").await;
    net.partition(nodes[0].id, nodes[2].id);
    net.partition(nodes[0].id, nodes[3].id);
    leader(&[&nodes[1], &nodes[2], &nodes[3]]).await;
    create_file(&nodes[3], "after").await;
}
