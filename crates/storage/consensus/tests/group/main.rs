//! Multi-member tests with real Raft, logs and state stores over a simulated network.

#![cfg(test)]

mod clock_jumps;
mod damage;
mod disks;
mod fixture;
mod forcing;
mod forwarding;
mod lagging;
mod leader_transfer;
mod leases;
mod membership;
mod net;
mod restarts;
mod soak;

use std::collections::BTreeSet;
use std::time::Duration;

use consensus::{Batching, ConsensusError, Retention, Role};
use fixture::{
    Net, Node, Setup, TIMEOUT, assert_converged, contents, create, create_file, create_keyed,
    group_with_lagging_member, has_file, leader, lin_in, lin_of, session, start_three,
};
use futures::future::join_all;
use runtime::{Clock, Files};
use types::{
    Append, BlockId, Change, Content, Digest, ErrorKind, Extent, Lin, NewExtent, NodeId, Operation, OperationError,
    PgId, PgVersion, ReplicaSet, Request, Revision, Rewrite, SessionId, TAIL_LENGTH_MAX,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_write_is_visible_on_all_members() {
    let net = Net::default();
    let setup = Setup::default();
    let nodes = start_three(&net, &setup).await;
    for (writer, name) in nodes.iter().zip(["a", "b", "c"]) {
        create_file(writer, name).await;
        for reader in &nodes {
            let view = reader.handle.read().await.unwrap();
            assert!(has_file(&view, name), "node {} does not see {name}", reader.id);
        }
    }
    membership::wait_for_voters(&nodes[1], &[1, 2, 3]).await;
    let status = nodes[1].handle.status();
    assert_eq!((status.leader, status.role), (Some(NodeId(1)), Role::Follower));
    assert_converged(&nodes.iter().collect::<Vec<_>>()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn results_and_errors_keep_request_order() {
    let net = Net::default();
    let setup = Setup::default();
    let node = Node::start(&net, 1, &setup).await;
    node.handle.initialize().await.unwrap();
    let results = node.handle.propose(vec![create("a"), create("a"), create("b")]).await.unwrap();
    assert!(matches!(results.as_slice(), [Ok(_), Err(OperationError::EntryExists { .. }), Ok(_)]), "{results:?}");
    assert_eq!(node.handle.propose(Vec::new()).await.unwrap().len(), 0);
}

/// Returns an expensive request: it scans a maximum-length tail and then fails because its range is longer.
fn rewrite(lin: Lin, as_of: Revision) -> Request {
    let length = u32::try_from(TAIL_LENGTH_MAX).unwrap() + 1;
    let block = BlockId { session: SessionId(1), sequence: 1 };
    let digest = Digest::default();
    let extent = Extent { offset: 0, length, block, block_offset: 0, block_length: length, digest, pg: PgId(1) };
    let extents = vec![NewExtent { extent, pg_version: PgVersion(1), acknowledged: ReplicaSet(1) }];
    let rewrite = Rewrite { lin, offset: 0, length: length.into(), as_of, extents };
    Request { key: None, author: None, operation: Operation::Change(Change::Rewrite(rewrite)) }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_over_apply_budget_continue_in_later_entries() {
    let net = Net::default();
    let setup = Setup::default();
    let nodes = start_three(&net, &setup).await;
    let created = nodes[0].handle.propose(vec![create("log")]).await.unwrap();
    let lin = lin_of(&created[0]);
    let append = Append { lin, content: Content::Inline(vec![7; TAIL_LENGTH_MAX].into()), mtime: None };
    let append = Request { key: None, author: None, operation: Operation::Change(Change::Append(append)) };
    nodes[0].handle.propose(vec![append]).await.unwrap()[0].as_ref().unwrap();
    let as_of = nodes[0].handle.read().await.unwrap().revision();

    let entries = nodes[0].metric("raft_proposed_entries_total");
    let proposals = nodes.iter().map(|node| {
        let name = |place| format!("{place} of node {}", node.id);
        let mut requests = vec![create(&name("first"))];
        requests.extend(vec![rewrite(lin, as_of); 1300]);
        requests.push(create(&name("last")));
        async move { node.handle.propose(requests).await.unwrap() }
    });
    for results in join_all(proposals).await {
        let first = lin_of(&results[0]);
        let last = lin_of(&results[1301]);
        assert!(first < last && results.len() == 1302);
        let changed = Err(OperationError::RangeChanged { lin, offset: 0 });
        assert!(results[1..1301].iter().all(|result| *result == changed), "got another caller's results");
    }
    // About a thousand rewrites exhaust one entry's apply budget.
    let entries = nodes[0].metric("raft_proposed_entries_total") - entries;
    assert!(entries > 3, "{entries} entries");
    assert_converged(&nodes.iter().collect::<Vec<_>>()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn group_survives_leader_partition() {
    let net = Net::default();
    let setup = Setup::default();
    let nodes = start_three(&net, &setup).await;
    create_file(&nodes[0], "before").await;

    net.isolate(NodeId(1));
    let second = leader(&[&nodes[1], &nodes[2]]).await;
    assert_ne!(second, NodeId(1));
    create_file(&nodes[1], "during").await;
    create_file(&nodes[2], "during too").await;
    assert!(!has_file(&nodes[0].handle.local_view().unwrap(), "during"));

    net.heal();
    nodes[0].wait_for_file("during too").await;
    create_file(&nodes[0], "after").await;
    assert_converged(&nodes.iter().collect::<Vec<_>>()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_executes_entries_before_their_commit_and_discards_one_that_is_replaced() {
    let net = Net::default();
    let nodes = start_three(&net, &Setup::default()).await;
    // The leader executes an entry while it waits for the followers. Without latency, every commit can overtake that.
    nodes[1..].iter().for_each(|follower| net.slow_down(follower.id, 10_000));
    for number in 0..20 {
        create_file(&nodes[0], &number.to_string()).await;
    }
    assert!(nodes[0].metric("raft_speculated_entries_total") > 0);
    net.heal();

    net.isolate(NodeId(1));
    let majority = [&nodes[1], &nodes[2]];
    tokio::select! {
        biased;
        result = nodes[0].handle.propose(vec![create("replaced")]) => assert!(result.is_err()),
        _ = leader(&majority) => {}
    }
    leader(&majority).await;
    create_file(&nodes[1], "committed").await;
    assert!(!has_file(&nodes[0].handle.local_view().unwrap(), "replaced"));
    net.heal();
    assert_converged(&nodes.iter().collect::<Vec<_>>()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn minority_can_neither_write_nor_read() {
    let net = Net::default();
    let setup = Setup { request_deadline: Duration::from_secs(4), ..Setup::default() };
    let nodes = start_three(&net, &setup).await;
    create_file(&nodes[0], "before").await;
    let leading = leader(&nodes.iter().collect::<Vec<_>>()).await;
    net.isolate(leading);
    let isolated = nodes.iter().find(|node| node.id == leading).unwrap();

    let (written, read) = futures::join!(isolated.handle.propose(vec![create("lost")]), isolated.handle.read());
    let error = written.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    assert!(error.maybe_applied(), "the entry is in the old leader's log: {error}");
    assert_eq!(read.err().map(|error| error.kind()), Some(ErrorKind::Unavailable));

    net.heal();
    create_file(isolated, "after").await;
    assert_converged(&nodes.iter().collect::<Vec<_>>()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keyed_request_applies_once_despite_lost_responses() {
    let net = Net::default();
    let setup = Setup { request_deadline: Duration::from_secs(6), ..Setup::default() };
    let nodes = start_three(&net, &setup).await;
    let session = session(&nodes[0]).await;
    let follower = nodes.iter().find(|node| !node.handle.is_leader()).unwrap();

    net.drop_responses();
    let unkeyed = follower.handle.propose(vec![create("unkeyed")]).await.unwrap_err();
    assert!(matches!(unkeyed, ConsensusError::OutcomeUnknown), "{unkeyed}");
    assert!(unkeyed.maybe_applied());
    let keyed = follower.handle.propose(vec![create_keyed(session, 1, "keyed")]).await.unwrap_err();
    assert!(keyed.maybe_applied(), "{keyed}");

    net.restore_responses();
    let again = follower.handle.propose(vec![create_keyed(session, 1, "keyed")]).await.unwrap();
    assert!(again[0].is_ok(), "expected the original result: {again:?}");
    let other = follower.handle.propose(vec![create("unkeyed")]).await.unwrap();
    assert!(matches!(other[0], Err(OperationError::EntryExists { .. })), "it was applied: {other:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keyed_request_moves_to_new_leader_when_old_one_freezes() {
    let net = Net::default();
    let setup = Setup { request_deadline: TIMEOUT, ..Setup::default() };
    let nodes = start_three(&net, &setup).await;
    let session = session(&nodes[0]).await;
    let old = leader(&nodes.iter().collect::<Vec<_>>()).await;
    let follower = nodes.iter().find(|node| node.id != old).unwrap();

    net.freeze(old);
    let keyed = follower.handle.propose(vec![create_keyed(session, 1, "keyed")]);
    let both = async { tokio::join!(keyed, follower.handle.propose(vec![create("unkeyed")])) };
    let (created, unkeyed) = Clock::real().timeout(setup.request_deadline / 2, both).await.unwrap();
    assert!(created.unwrap()[0].is_ok());
    assert!(matches!(unkeyed, Ok(_) | Err(ConsensusError::OutcomeUnknown)), "{unkeyed:?}");

    net.heal();
    assert_converged(&nodes.iter().collect::<Vec<_>>()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn state_survives_full_restart() {
    let net = Net::default();
    let setup = Setup::default();
    let mut nodes = start_three(&net, &setup).await;
    for number in 0..20 {
        create_file(&nodes[number % 3], &format!("file {number}")).await;
    }
    let mut dirs = Vec::new();
    for node in nodes.drain(..) {
        dirs.push((node.id.get(), node.stop().await));
    }
    for (id, dir) in dirs {
        nodes.push(Node::start_in(&net, id, dir, &setup).await.unwrap());
    }
    for node in &nodes {
        let view = node.handle.read().await.unwrap();
        assert!((0..20).all(|number| has_file(&view, &format!("file {number}"))), "on node {}", node.id);
    }
    assert_converged(&nodes.iter().collect::<Vec<_>>()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killed_member_replays_log() {
    let net = Net::default();
    let setup = Setup::default();
    let node = Node::start(&net, 1, &setup).await;
    node.handle.initialize().await.unwrap();
    for number in 0..50 {
        create_file(&node, &format!("file {number}")).await;
    }
    let before = contents(&node.handle.local_view().unwrap());
    let image = node.kill().await;
    let node = Node::start_in(&net, 1, image, &setup).await.unwrap();
    assert_eq!(contents(&node.handle.read().await.unwrap()), before);
    assert!(node.metric("raft_applied_operations_total") >= 50, "all entries must be replayed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lagging_member_receives_snapshot() {
    let net = Net::default();
    let (nodes, third, setup) = group_with_lagging_member(&net).await;

    let third = Node::start_in(&net, 3, third, &setup).await.unwrap();
    third.wait_for_file("file 99").await;
    create_file(&third, "through the third").await;
    assert_converged(&[&nodes[0], &nodes[1], &third]).await;
    assert_eq!(third.metric("raft_snapshots_installed_total"), 1);

    let third = third.restart(&setup).await;
    create_file(&third, "after its restart").await;
    assert_converged(&[&nodes[0], &nodes[1], &third]).await;
    assert_eq!(third.metric("raft_snapshots_installed_total"), 0, "no second snapshot is needed");
}

/// Starts a single-member group whose early log entries are purged.
async fn purged_group(net: &Net) -> (Node, Setup) {
    let retention =
        Retention { keep_entries: 5, purge_entries: 5, period: Duration::from_millis(50), ..Retention::default() };
    let setup = Setup { retention, segment_bytes: 1 << 10, ..Setup::default() };
    let first = Node::start(net, 1, &setup).await;
    first.handle.initialize().await.unwrap();
    for number in 0..60 {
        create_file(&first, &format!("file {number}")).await;
    }
    first.wait_for_purge(30).await;
    (first, setup)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_transfer_resumes_after_restart() {
    let net = Net::default();
    let (first, setup) = purged_group(&net).await;

    // Allow the offer and a few chunks.
    net.drop_snapshots_after(4);
    let second = Node::start(&net, 2, &setup).await;
    first.handle.add_learner(NodeId(2), "node-2:1").await.unwrap();
    let blocked = async {
        while !net.snapshots_are_blocked() {
            Clock::real().sleep(Duration::from_millis(10)).await;
        }
    };
    Clock::real().timeout(TIMEOUT, blocked).await.unwrap();
    let second = second.restart(&setup).await;
    let files = Files::real().list(&second.dir.path().join("raft/state/parts")).unwrap().len();
    assert!(files > 0, "parts must survive the restart");
    net.heal();
    second.wait_for_file("file 59").await;
    assert_converged(&[&first, &second]).await;
    assert_eq!(second.metric("raft_snapshots_installed_total"), 1);
    assert!(
        !Files::real().exists(&second.dir.path().join("raft/state/parts/")).unwrap()
            || Files::real().list(&second.dir.path().join("raft/state/parts")).unwrap().is_empty()
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_learner_catches_up_from_snapshot() {
    let net = Net::default();
    let (first, setup) = purged_group(&net).await;

    let second = Node::start(&net, 2, &setup).await;
    first.handle.add_learner(NodeId(2), "node-2:1").await.unwrap();
    second.wait_for_file("file 59").await;
    assert_converged(&[&first, &second]).await;
    assert!(second.metric("raft_snapshots_installed_total") >= 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_without_log_fails_to_start() {
    let net = Net::default();
    let setup = Setup::default();
    let node = Node::start(&net, 1, &setup).await;
    node.handle.initialize().await.unwrap();
    let dir = node.stop().await;
    let files = Files::real();

    let without = |names: &[&str]| {
        let clone = clone_of(&dir);
        names.iter().for_each(|name| files.remove(&clone.path().join(name)).unwrap());
        clone
    };
    let rejected = Node::start_in(&net, 1, without(&["raft/vote", "raft/vote.copy"]), &setup).await.err();
    assert!(matches!(rejected, Some(ConsensusError::LogLost { .. })), "{rejected:?}");

    let rejected = Node::start_in(&net, 2, without(&[]), &setup).await.err();
    assert!(matches!(rejected, Some(ConsensusError::ForeignDir { found: NodeId(1), .. })), "{rejected:?}");

    let rejected = Node::start_in(&net, 2, without(&["marker"]), &setup).await.err();
    assert!(matches!(rejected, Some(ConsensusError::MarkerLost { .. })), "{rejected:?}");

    // The second copy of the vote, and the headers of the log, have what these files had.
    Node::start_in(&net, 1, without(&["raft/vote", "marker"]), &setup).await.unwrap().stop().await;

    files.remove_dir_all(&dir.path().join("raft")).unwrap();
    let rejected = Node::start_in(&net, 1, dir, &setup).await.err();
    assert!(matches!(rejected, Some(ConsensusError::LogLost { .. })), "{rejected:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_that_lost_committed_entries_fails_to_start() {
    let net = Net::default();
    let setup = Setup::default();
    let node = Node::start(&net, 1, &setup).await;
    node.handle.initialize().await.unwrap();
    create_file(&node, "before").await;
    let earlier = node.kill().await;
    let node = Node::start_in(&net, 1, clone_of(&earlier), &setup).await.unwrap();
    create_file(&node, "after").await;
    let later = node.stop().await;

    let hint = |dir: &tempfile::TempDir| dir.path().join("raft/committed");
    let written = Files::real().read(&hint(&later)).unwrap();
    Files::real().write_atomic(&hint(&earlier), &written, 0o600).unwrap();
    let rejected = Node::start_in(&net, 1, clone_of(&earlier), &setup).await.err();
    assert!(matches!(rejected, Some(ConsensusError::EntriesLost { .. })), "{rejected:?}");

    // The recovery that the error message suggests for a single voter.
    Files::real().remove(&hint(&earlier)).unwrap();
    let node = Node::start_in(&net, 1, earlier, &setup).await.unwrap();
    node.wait_for_file("before").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_state_is_rebuilt_from_log_unless_purged() {
    let net = Net::default();
    let setup = Setup { segment_bytes: 1 << 10, ..Setup::default() };
    let node = Node::start(&net, 1, &setup).await;
    node.handle.initialize().await.unwrap();
    for number in 0..60 {
        create_file(&node, &format!("file {number}")).await;
    }
    let before = contents(&node.handle.local_view().unwrap());
    let dir = node.stop().await;
    let store = dir.path().join("raft/state/store-00000001");
    Files::real().rename(&store, &dir.path().join("moved")).unwrap();

    let retention =
        Retention { keep_entries: 5, purge_entries: 5, period: Duration::from_millis(50), ..Retention::default() };
    let purging = Setup { retention, ..setup.clone() };
    let node = Node::start_in(&net, 1, dir, &purging).await.unwrap();
    assert_eq!(contents(&node.handle.read().await.unwrap()), before);
    let purged = node.handle.wait_status(|status| status.purged > Some(30));
    Clock::real().timeout(TIMEOUT, purged).await.expect("timed out").unwrap();
    let dir = node.stop().await;
    Files::real().remove_dir_all(&store).unwrap();

    let advice = format!("Move {} aside", dir.path().display());
    let rejected = Node::start_in(&net, 1, dir, &setup).await.err();
    assert!(matches!(rejected, Some(ConsensusError::StateBehindLog { applied: None, .. })), "{rejected:?}");
    let message = rejected.map(|error| error.to_string()).unwrap_or_default();
    assert!(message.contains("is empty") && message.contains("`holdfast node remove 1`"), "{message}");
    assert!(message.contains(&advice), "{message}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_proposals_share_entries_and_syncs() {
    let net = Net::default();
    let setup = Setup::default();
    let nodes = start_three(&net, &setup).await;
    let before = (nodes[0].metric("raft_proposed_entries_total"), nodes[0].metric("raft_log_syncs_total"));
    join_all((0..300).map(|number| {
        let node = &nodes[0];
        async move { create_file(node, &format!("file {number}")).await }
    }))
    .await;
    let entries = nodes[0].metric("raft_proposed_entries_total") - before.0;
    let syncs = nodes[0].metric("raft_log_syncs_total") - before.1;
    assert!(entries <= 60, "{entries} entries for 300 requests");
    assert!(syncs <= entries + 5, "{syncs} syncs for {entries} entries");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forwarded_proposals_share_messages() {
    let net = Net::default();
    let setup = Setup::default();
    let nodes = start_three(&net, &setup).await;
    let session = session(&nodes[0]).await;
    let leading = leader(&nodes.iter().collect::<Vec<_>>()).await;
    let follower = nodes.iter().find(|node| node.id != leading).unwrap();
    let results = join_all((1..=300).map(|number| {
        let request = create_keyed(session, number, &format!("file {number}"));
        async move { follower.handle.propose(vec![request]).await.unwrap().remove(0) }
    }))
    .await;
    let lins: BTreeSet<_> = results.iter().map(lin_of).collect();
    assert_eq!(lins.len(), 300, "each caller must get its own result");
    for (number, result) in (1..=300).zip(&results) {
        let view = follower.handle.read().await.unwrap();
        assert_eq!(lin_in(&view, &format!("file {number}")), lin_of(result));
    }
    let messages = follower.metric("raft_forward_messages_total");
    assert!(messages <= 60, "{messages} messages for 300 requests");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_reads_share_rounds() {
    let net = Net::default();
    let setup = Setup::default();
    let nodes = start_three(&net, &setup).await;
    for node in &nodes {
        let views = join_all((0..200).map(|_| node.handle.read())).await;
        assert!(views.iter().all(Result::is_ok));
        let reads = node.metric("raft_reads_total");
        let rounds = node.metric("raft_read_rounds_total");
        assert!(reads >= 200 && rounds <= 20, "{rounds} rounds for {reads} reads on node {}", node.id);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_transfers_before_stop() {
    let net = Net::default();
    let setup = Setup::default();
    let mut nodes = start_three(&net, &setup).await;
    let leading = leader(&nodes.iter().collect::<Vec<_>>()).await;
    let old = nodes.iter().position(|node| node.id == leading).unwrap();
    let old = nodes.remove(old);
    old.handle.transfer_leadership(TIMEOUT).await.unwrap();
    assert!(!old.handle.is_leader());
    old.stop().await;
    create_file(&nodes[0], "after").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_membership_changes_are_rejected_with_reason() {
    let net = Net::default();
    let setup = Setup { request_deadline: Duration::from_secs(2), ..Setup::default() };
    let node = Node::start(&net, 1, &setup).await;
    node.handle.initialize().await.unwrap();
    let reason = |result: Result<(), ConsensusError>| match result {
        Err(ConsensusError::Membership { reason }) => reason,
        other => panic!("{other:?}"),
    };
    assert!(matches!(node.handle.initialize().await, Err(ConsensusError::AlreadyInitialized { node: NodeId(1) })));
    assert!(reason(node.handle.promote(NodeId(7)).await).contains("add it as a learner first"));
    assert!(reason(node.handle.demote(NodeId(1)).await).contains("the only voter"));
    assert!(reason(node.handle.remove(NodeId(1)).await).contains("demote it first"));
    node.handle.add_learner(NodeId(7), "nowhere:1").await.unwrap();
    assert!(reason(node.handle.promote(NodeId(7)).await).contains("has not reported"));
    node.handle.add_learner(NodeId(7), "elsewhere:1").await.unwrap();
    let member = node.handle.status().members.into_iter().find(|member| member.node == NodeId(7)).unwrap();
    assert_eq!(member.address, "elsewhere:1");
    node.handle.remove(NodeId(7)).await.unwrap();
    assert_eq!(node.handle.status().members.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn voter_can_be_replaced() {
    let net = Net::default();
    let setup = Setup::default();
    let mut nodes = start_three(&net, &setup).await;
    create_file(&nodes[0], "before").await;
    let fourth = Node::start(&net, 4, &setup).await;
    // Changes can be requested on any member.
    nodes[1].handle.add_learner(NodeId(4), "node-4:1").await.unwrap();
    fourth.wait_for_file("before").await;
    nodes[2].handle.promote(NodeId(4)).await.unwrap();
    nodes[1].handle.demote(NodeId(1)).await.unwrap();
    leader(&[&nodes[1], &nodes[2], &fourth]).await;
    fourth.handle.remove(NodeId(1)).await.unwrap();
    nodes.remove(0).stop().await;
    create_file(&fourth, "after").await;
    membership::wait_for_voters(&fourth, &[2, 3, 4]).await;
    assert_converged(&[&nodes[0], &nodes[1], &fourth]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn oversized_proposal_is_rejected_as_invalid() {
    let batching = Batching { entry_requests: 2, ..Batching::default() };
    let net = Net::default();
    let setup = Setup { batching, ..Setup::default() };
    let nodes = start_three(&net, &setup).await;
    for node in &nodes {
        let requests = vec![create("a"), create("b"), create("c")];
        let rejected = node.handle.propose(requests).await.unwrap_err();
        assert!(matches!(rejected, ConsensusError::TooLarge { requests: 3, .. }), "{rejected}");
        assert_eq!((rejected.kind(), rejected.maybe_applied()), (ErrorKind::InvalidRequest, false));
    }
    create_file(&nodes[1], "a").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lagging_read_reports_stall_rather_than_no_leader() {
    let net = Net::default();
    let setup = Setup { request_deadline: Duration::from_secs(3), ..Setup::default() };
    let nodes = start_three(&net, &setup).await;
    net.drop_entries(NodeId(3));
    create_file(&nodes[0], "after").await;
    let error = nodes[2].handle.read().await.err().unwrap();
    assert!(matches!(error, ConsensusError::Stalled { .. }), "{error}");
    net.heal();
    nodes[2].wait_for_file("after").await;
}

/// Copies a directory.
fn clone_of(dir: &tempfile::TempDir) -> tempfile::TempDir {
    let clone = tempfile::tempdir().unwrap();
    fixture::copy(dir.path(), clone.path()).unwrap();
    clone
}
