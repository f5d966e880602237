//! Membership changes: serialization, completion after interruption, and removed members.

use std::pin::pin;
use std::time::Duration;

use consensus::{Batching, ConsensusError, Role, Vote};
use futures::future::join_all;
use futures::poll;
use runtime::Clock;
use types::{Action, NodeId, Principal};

use crate::fixture::{
    Net, Node, Setup, TIMEOUT, assert_converged, create, create_file, has_file, leader, read, start_three,
};

fn learners(node: &Node) -> usize {
    node.handle.status().members.iter().filter(|member| member.vote == Vote::Learner).count()
}

/// Waits until a member sees exactly these voters and no joint configuration.
pub async fn wait_for_voters(node: &Node, voters: &[u64]) {
    let voters: Vec<_> = voters.iter().map(|voter| NodeId(*voter)).collect();
    let settled = node.handle.wait_status(|status| !status.is_changing && status.voters().eq(voters.iter().copied()));
    Clock::real().timeout(TIMEOUT, settled).await.expect("timed out").unwrap();
}

/// Starts three voters and one learner.
async fn with_learner(net: &Net, setup: &Setup) -> (Vec<Node>, Node) {
    let nodes = start_three(net, setup).await;
    create_file(&nodes[0], "before").await;
    let learner = Node::start(net, 4, setup).await;
    nodes[0].handle.add_learner(NodeId(4), "node-4:1").await.unwrap();
    learner.wait_for_file("before").await;
    (nodes, learner)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_change_is_rejected_and_timed_out_change_completes() {
    let net = Net::default();
    let setup = Setup { request_deadline: Duration::from_secs(3), ..Setup::default() };
    let (nodes, learner) = with_learner(&net, &setup).await;
    assert!(nodes[0].handle.is_leader());

    // Heartbeats arrive but entries do not, so the leader stays and the change cannot commit.
    net.drop_entries(NodeId(2));
    net.drop_entries(NodeId(3));
    let second = async {
        let opened = nodes[0].handle.wait_status(|status| status.is_changing);
        Clock::real().timeout(TIMEOUT, opened).await.expect("timed out").unwrap();
        nodes[0].handle.add_learner(NodeId(5), "nowhere:1").await
    };
    let (first, second) = futures::join!(nodes[0].handle.promote(NodeId(4)), second);
    assert!(matches!(second, Err(ConsensusError::ChangeInProgress { .. })), "{second:?}");
    assert!(first.is_err(), "expected a timeout: {first:?}");

    net.heal();
    wait_for_voters(&nodes[0], &[1, 2, 3, 4]).await;
    wait_for_voters(&learner, &[1, 2, 3, 4]).await;
    nodes[1].handle.add_learner(NodeId(5), "nowhere:1").await.unwrap();
    create_file(&learner, "after").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_changes_are_serialized() {
    let net = Net::default();
    let setup = Setup::default();
    let nodes = start_three(&net, &setup).await;
    let adding = (10..16_u64).map(|number| {
        let node = &nodes[number as usize % 3];
        async move { node.handle.add_learner(NodeId(number), "nowhere:1").await }
    });
    for added in join_all(adding).await {
        added.unwrap();
    }
    assert_eq!(learners(&nodes[0]), 6);
    wait_for_voters(&nodes[0], &[1, 2, 3]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_change_is_planned_from_the_one_before() {
    let node = Node::start(&Net::default(), 1, &Setup::default()).await;
    node.handle.initialize().await.unwrap();
    for learner in (2..200).map(NodeId) {
        node.handle.add_learner(learner, "nowhere:1").await.unwrap();
        node.handle.remove(learner).await.unwrap();
        assert_eq!(learners(&node), 0);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lagging_learner_is_not_promoted() {
    // One request per entry, to produce many entries.
    let batching = Batching { entry_requests: 1, entries_in_flight: 256, ..Batching::default() };
    let net = Net::default();
    let setup = Setup { batching, ..Setup::default() };
    let (nodes, learner) = with_learner(&net, &setup).await;
    net.drop_entries(NodeId(4));
    join_all((0..1100).map(|number| {
        let node = &nodes[0];
        async move { create_file(node, &format!("file {number}")).await }
    }))
    .await;
    let rejected = nodes[0].handle.promote(NodeId(4)).await;
    match &rejected {
        Err(ConsensusError::Membership { reason }) => assert!(reason.contains("entries behind"), "{reason}"),
        other => panic!("{other:?}"),
    }
    wait_for_voters(&nodes[0], &[1, 2, 3]).await;

    net.heal();
    learner.wait_for_file("file 1099").await;
    // The learner can apply entries before the leader has its acknowledgement.
    let acknowledged =
        nodes[0].handle.wait_status(|status| status.members.iter().all(|member| member.matched == status.last_log));
    Clock::real().timeout(TIMEOUT, acknowledged).await.expect("timed out").unwrap();
    nodes[0].handle.promote(NodeId(4)).await.unwrap();
    wait_for_voters(&learner, &[1, 2, 3, 4]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn promotion_waits_for_first_learner_response() {
    let net = Net::default();
    let setup = Setup::default();
    let nodes = start_three(&net, &setup).await;
    let learner = Node::start(&net, 4, &setup).await;
    net.isolate(learner.id);
    nodes[0].handle.add_learner(learner.id, "node-4:1").await.unwrap();

    let mut promoting = pin!(nodes[0].handle.promote(learner.id));
    let first_poll = poll!(&mut promoting);
    assert!(first_poll.is_pending(), "{first_poll:?}");
    net.heal();
    promoting.await.unwrap();
    wait_for_voters(&learner, &[1, 2, 3, 4]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_removes_itself() {
    let net = Net::default();
    let setup = Setup { request_deadline: Duration::from_secs(10), ..Setup::default() };
    let nodes = start_three(&net, &setup).await;
    create_file(&nodes[0], "before").await;
    let old = leader(&nodes.iter().collect::<Vec<_>>()).await;
    let (removed, remaining): (Vec<_>, Vec<_>) = nodes.into_iter().partition(|node| node.id == old);
    removed[0].handle.demote(old).await.unwrap();
    assert_ne!(removed[0].handle.status().role, Role::Leader);
    removed[0].handle.remove(old).await.unwrap();
    create_file(&remaining[0], "after").await;
    let rest: Vec<_> = remaining.iter().map(|node| node.id.get()).collect();
    for node in &remaining {
        wait_for_voters(node, &rest).await;
        let without_old = node.handle.wait_status(|status| status.members.len() == 2);
        Clock::real().timeout(TIMEOUT, without_old).await.expect("timed out").unwrap();
    }
    assert_converged(&remaining.iter().collect::<Vec<_>>()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn uninformed_removed_member_cannot_disrupt_group() {
    let net = Net::default();
    let setup = Setup { request_deadline: Duration::from_secs(5), ..Setup::default() };
    let nodes = start_three(&net, &setup).await;
    let first = &nodes[0];
    let third = &nodes[2];
    create_file(first, "before").await;
    net.isolate(third.id);
    first.handle.demote(third.id).await.unwrap();
    first.handle.remove(third.id).await.unwrap();
    let term = first.handle.status().term;
    // The removed member now campaigns repeatedly.
    net.heal();
    let clock = Clock::real();
    let mut number = 0;
    let end = clock.now() + 5 * setup.elections.1;
    while clock.now() < end {
        create_file(first, &format!("file {number}")).await;
        number += 1;
        clock.sleep(Duration::from_millis(100)).await;
    }
    let status = first.handle.status();
    assert_eq!((status.leader, status.term), (Some(first.id), term), "no election");
    assert!(third.handle.read().await.is_err());
    assert!(!has_file(&third.handle.local_view().unwrap(), "file 0"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn voter_change_survives_leader_loss() {
    // The request times out before any election starts.
    let elections = (Duration::from_secs(2), Duration::from_secs(4));
    let setup = Setup { request_deadline: Duration::from_secs(1), elections, ..Setup::default() };
    let net = Net::default();
    let (nodes, learner) = with_learner(&net, &setup).await;
    net.drop_entries(NodeId(2));
    net.drop_entries(NodeId(3));
    let promoted = nodes[0].handle.promote(NodeId(4)).await;
    assert!(promoted.is_err() && nodes[0].handle.status().is_changing, "{promoted:?}");
    // Depending on whether the learner has the entry, the next leader completes or discards the change.
    net.heal();
    net.isolate(NodeId(1));
    create_file_with_retry(&nodes[1], "without the first").await;
    let settled = nodes[1].handle.wait_status(|status| !status.is_changing);
    Clock::real().timeout(TIMEOUT, settled).await.expect("timed out").unwrap();
    net.heal();
    let expected: Vec<_> = nodes[1].handle.status().voters().map(NodeId::get).collect();
    for node in nodes.iter().chain([&learner]) {
        wait_for_voters(node, &expected).await;
    }
    assert_converged(&nodes.iter().chain([&learner]).collect::<Vec<_>>()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn promotion_is_audited_despite_immediate_leader_loss() {
    let net = Net::default();
    let setup = Setup::default();
    let (nodes, learner) = with_learner(&net, &setup).await;
    let old = leader(&nodes.iter().collect::<Vec<_>>()).await;
    nodes[0].handle.promote(learner.id).await.unwrap();
    net.isolate(old);

    let log = read(&learner).await.audit_log(None, 10).unwrap();
    let [(_, record)] = &log[..] else { panic!("{log:?}") };
    assert_eq!((record.event.action, record.event.resource.as_str()), (Action::PromoteNode, "node 4"));
    assert_eq!(record.author.as_ref().map(|author| &author.principal), Some(&Principal::Node(old)));

    net.heal();
    assert_converged(&nodes.iter().chain([&learner]).collect::<Vec<_>>()).await;
}

/// Creates a file, retrying until there is a leader.
async fn create_file_with_retry(node: &Node, name: &str) {
    let created = async {
        loop {
            match node.handle.propose(vec![create(name)]).await {
                Ok(_) => return,
                Err(error) => assert!(error.kind() == types::ErrorKind::Unavailable, "{error}"),
            }
        }
    };
    Clock::real().timeout(TIMEOUT, created).await.expect("timed out");
}
