//! A group of three: real Raft, real logs, real state stores, and a network that can be cut.

#[cfg(test)]
mod behind;
#[cfg(test)]
mod disks;
#[cfg(test)]
mod forwarding;
#[cfg(test)]
mod handovers;
#[cfg(test)]
mod leases;
#[cfg(test)]
mod membership;
#[cfg(test)]
mod net;
#[cfg(test)]
mod restarts;
#[cfg(test)]
mod soak;
#[cfg(test)]
mod times;
#[cfg(test)]
mod world;

use std::collections::BTreeSet;
use std::time::Duration;

use consensus::{Batching, ConsensusError, Retention, Role};
use futures::future::join_all;
use runtime::{Clock, Files};
use types::{
    Append, BlockId, Change, Content, Digest, ErrorKind, Extent, Lin, NewExtent, NodeId, Operation, OperationError,
    PgId, PgVersion, ReplicaSet, Request, Revision, Rewrite, SessionId, TAIL_LENGTH_MAX,
};
use world::{
    Net, Node, PATIENCE, Setup, agree, contents, create, create_once, has_file, leader, lin_in, lin_of, make,
    one_far_behind, session, three,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_one_member_acknowledges_every_member_reads() {
    let (net, setup) = (Net::default(), Setup::default());
    let nodes = three(&net, &setup).await;
    for (writer, name) in nodes.iter().zip(["a", "b", "c"]) {
        make(writer, name).await;
        for reader in &nodes {
            let view = reader.handle.read().await.expect("a view");
            assert!(has_file(&view, name), "node {} does not see {name}", reader.id);
        }
    }
    let status = nodes[1].handle.status();
    assert_eq!(status.voters().collect::<Vec<_>>(), [NodeId(1), NodeId(2), NodeId(3)]);
    assert_eq!((status.leader, status.role), (Some(NodeId(1)), Role::Follower));
    agree(&nodes.iter().collect::<Vec<_>>()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn results_come_back_in_order_refusals_included() {
    let (net, setup) = (Net::default(), Setup::default());
    let node = Node::start(&net, 1, &setup).await;
    node.handle.initialize().await.expect("a group of one");
    let results = node.handle.propose(vec![create("a"), create("a"), create("b")]).await.expect("an answer");
    assert!(matches!(results.as_slice(), [Ok(_), Err(OperationError::EntryExists { .. }), Ok(_)]), "{results:?}");
    assert_eq!(node.handle.propose(Vec::new()).await.expect("nothing to do").len(), 0);
}

/// A request that looks at all that a file has in tails, as much as that may be, and is refused: the range that is to be
/// rewritten is longer.
fn rewrite(lin: Lin, as_of: Revision) -> Request {
    let length = u32::try_from(TAIL_LENGTH_MAX).expect("a length") + 1;
    let (block, digest) = (BlockId { session: SessionId(1), sequence: 1 }, Digest::default());
    let extent = Extent { offset: 0, length, block, block_offset: 0, block_length: length, digest, pg: PgId(1) };
    let extents = vec![NewExtent { extent, pg_version: PgVersion(1), acknowledged: ReplicaSet(1) }];
    let rewrite = Rewrite { lin, offset: 0, length: length.into(), as_of, extents };
    Request { key: None, author: None, operation: Operation::Change(Change::Rewrite(rewrite)) }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_is_too_much_for_one_entry_comes_with_the_next_and_each_caller_gets_all_its_results() {
    let (net, setup) = (Net::default(), Setup::default());
    let nodes = three(&net, &setup).await;
    let made = nodes[0].handle.propose(vec![create("log")]).await.expect("an answer");
    let lin = lin_of(&made[0]);
    let append = Append { lin, content: Content::Inline(vec![7; TAIL_LENGTH_MAX].into()), mtime: None };
    let append = Request { key: None, author: None, operation: Operation::Change(Change::Append(append)) };
    nodes[0].handle.propose(vec![append]).await.expect("an answer")[0].as_ref().expect("appended");
    let as_of = nodes[0].handle.read().await.expect("a view").revision();

    let entries = nodes[0].metric("raft_proposed_entries_total");
    let proposals = nodes.iter().map(|node| {
        let name = |place| format!("{place} of node {}", node.id);
        let mut requests = vec![create(&name("first"))];
        requests.extend(vec![rewrite(lin, as_of); 1300]);
        requests.push(create(&name("last")));
        async move { node.handle.propose(requests).await.expect("an answer") }
    });
    for results in join_all(proposals).await {
        let (first, last) = (lin_of(&results[0]), lin_of(&results[1301]));
        assert!(first < last && results.len() == 1302);
        let changed = Err(OperationError::RangeChanged { lin, offset: 0 });
        assert!(results[1..1301].iter().all(|result| *result == changed), "some are another caller's");
    }
    // Each has a thousand that take a whole entry.
    let entries = nodes[0].metric("raft_proposed_entries_total") - entries;
    assert!(entries > 3, "{entries} entries");
    agree(&nodes.iter().collect::<Vec<_>>()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_group_goes_on_without_its_leader_and_takes_it_back() {
    let (net, setup) = (Net::default(), Setup::default());
    let nodes = three(&net, &setup).await;
    make(&nodes[0], "before").await;

    net.isolate(NodeId(1));
    let second = leader(&[&nodes[1], &nodes[2]]).await;
    assert_ne!(second, NodeId(1));
    make(&nodes[1], "during").await;
    make(&nodes[2], "during too").await;
    assert!(!has_file(&nodes[0].handle.local_view().expect("a view"), "during"));

    net.heal();
    nodes[0].wait_for_file("during too").await;
    make(&nodes[0], "after").await;
    agree(&nodes.iter().collect::<Vec<_>>()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_majority_nothing_is_acknowledged_and_nothing_is_read() {
    let (net, setup) = (Net::default(), Setup { request_deadline: Duration::from_secs(4), ..Setup::default() });
    let nodes = three(&net, &setup).await;
    make(&nodes[0], "before").await;
    let leading = leader(&nodes.iter().collect::<Vec<_>>()).await;
    net.isolate(leading);
    let cut = nodes.iter().find(|node| node.id == leading).expect("the leader");

    let (written, read) = futures::join!(cut.handle.propose(vec![create("lost")]), cut.handle.read());
    let error = written.expect_err("no majority");
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    assert!(error.maybe_applied(), "it is in the log of the old leader: {error}");
    assert_eq!(read.err().map(|error| error.kind()), Some(ErrorKind::Unavailable));

    net.heal();
    make(cut, "after").await;
    agree(&nodes.iter().collect::<Vec<_>>()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_with_a_key_is_applied_once_although_answers_are_lost() {
    let (net, setup) = (Net::default(), Setup { request_deadline: Duration::from_secs(6), ..Setup::default() });
    let nodes = three(&net, &setup).await;
    let session = session(&nodes[0]).await;
    let follower = nodes.iter().find(|node| !node.handle.is_leader()).expect("a follower");

    net.lose_answers();
    let unkeyed = follower.handle.propose(vec![create("unkeyed")]).await.expect_err("the answer is lost");
    assert!(matches!(unkeyed, ConsensusError::OutcomeUnknown), "{unkeyed}");
    assert!(unkeyed.maybe_applied());
    let keyed =
        follower.handle.propose(vec![create_once(session, 1, "keyed")]).await.expect_err("all answers are lost");
    assert!(keyed.maybe_applied(), "{keyed}");

    net.bring_answers();
    let again = follower.handle.propose(vec![create_once(session, 1, "keyed")]).await.expect("an answer");
    assert!(again[0].is_ok(), "the first result, not that the name is taken: {again:?}");
    let other = follower.handle.propose(vec![create("unkeyed")]).await.expect("an answer");
    assert!(matches!(other[0], Err(OperationError::EntryExists { .. })), "it was applied: {other:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_with_a_key_goes_to_the_next_leader_when_the_old_one_stands_still() {
    let (net, setup) = (Net::default(), Setup { request_deadline: PATIENCE, ..Setup::default() });
    let nodes = three(&net, &setup).await;
    let session = session(&nodes[0]).await;
    let old = leader(&nodes.iter().collect::<Vec<_>>()).await;
    let follower = nodes.iter().find(|node| node.id != old).expect("a follower");

    net.freeze(old);
    let keyed = follower.handle.propose(vec![create_once(session, 1, "keyed")]);
    let made =
        Clock::real().timeout(setup.request_deadline / 2, keyed).await.expect("it does not wait for its deadline");
    assert!(made.expect("an answer")[0].is_ok());

    net.heal();
    agree(&nodes.iter().collect::<Vec<_>>()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn everything_is_there_after_all_members_restart() {
    let (net, setup) = (Net::default(), Setup::default());
    let mut nodes = three(&net, &setup).await;
    for number in 0..20 {
        make(&nodes[number % 3], &format!("file {number}")).await;
    }
    let mut dirs = Vec::new();
    for node in nodes.drain(..) {
        dirs.push((node.id.get(), node.stop().await));
    }
    for (id, dir) in dirs {
        nodes.push(Node::start_in(&net, id, dir, &setup).await.expect("a member"));
    }
    for node in &nodes {
        let view = node.handle.read().await.expect("a view");
        assert!((0..20).all(|number| has_file(&view, &format!("file {number}"))), "on node {}", node.id);
    }
    agree(&nodes.iter().collect::<Vec<_>>()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_member_applies_its_log_again() {
    let (net, setup) = (Net::default(), Setup::default());
    let node = Node::start(&net, 1, &setup).await;
    node.handle.initialize().await.expect("a group of one");
    for number in 0..50 {
        make(&node, &format!("file {number}")).await;
    }
    let before = contents(&node.handle.local_view().expect("a view"));
    let image = node.kill().await;
    let node = Node::start_in(&net, 1, image, &setup).await.expect("a member");
    assert_eq!(contents(&node.handle.read().await.expect("a view")), before);
    assert!(node.metric("raft_applied_operations_total") >= 50, "the state store had flushed nothing");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_is_too_far_behind_is_sent_the_state() {
    let net = Net::default();
    let (nodes, third, setup) = one_far_behind(&net).await;

    let third = Node::start_in(&net, 3, third, &setup).await.expect("a member");
    third.wait_for_file("file 99").await;
    make(&third, "through the third").await;
    agree(&[&nodes[0], &nodes[1], &third]).await;
    assert_eq!(third.metric("raft_snapshots_installed_total"), 1);

    let third = third.restart(&setup).await;
    make(&third, "after its restart").await;
    agree(&[&nodes[0], &nodes[1], &third]).await;
    assert_eq!(third.metric("raft_snapshots_installed_total"), 0, "its own state is enough");
}

/// A group of one member, whose log does not reach back to its beginning, and what it was started with.
async fn old_group(net: &Net) -> (Node, Setup) {
    let retention =
        Retention { keep_entries: 5, purge_entries: 5, period: Duration::from_millis(50), ..Retention::default() };
    let setup = Setup { retention, segment_bytes: 1 << 10, ..Setup::default() };
    let first = Node::start(net, 1, &setup).await;
    first.handle.initialize().await.expect("a group of one");
    for number in 0..60 {
        make(&first, &format!("file {number}")).await;
    }
    first.wait_for_purge(30).await;
    (first, setup)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_state_that_was_cut_off_by_a_restart_goes_on_where_it_was() {
    let net = Net::default();
    let (first, setup) = old_group(&net).await;

    // The offer, and some files.
    net.cut_snapshots_after(4);
    let second = Node::start(&net, 2, &setup).await;
    first.handle.add_learner(NodeId(2), "node-2:1").await.expect("a learner");
    let cut = async {
        while !net.snapshots_are_cut() {
            Clock::real().sleep(Duration::from_millis(10)).await;
        }
    };
    Clock::real().timeout(PATIENCE, cut).await.expect("a state is sent");
    let second = second.restart(&setup).await;
    let files = Files::real().list(&second.dir.path().join("raft/state/parts")).expect("parts").len();
    assert!(files > 0, "what came stays");
    net.heal();
    second.wait_for_file("file 59").await;
    agree(&[&first, &second]).await;
    assert_eq!(second.metric("raft_snapshots_installed_total"), 1);
    assert!(
        !Files::real().exists(&second.dir.path().join("raft/state/parts/")).expect("looked")
            || Files::real().list(&second.dir.path().join("raft/state/parts")).expect("a list").is_empty()
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_learner_joins_an_old_group_through_its_state() {
    let net = Net::default();
    let (first, setup) = old_group(&net).await;

    let second = Node::start(&net, 2, &setup).await;
    first.handle.add_learner(NodeId(2), "node-2:1").await.expect("a learner");
    second.wait_for_file("file 59").await;
    agree(&[&first, &second]).await;
    assert!(second.metric("raft_snapshots_installed_total") >= 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_without_its_log_does_not_start() {
    let (net, setup) = (Net::default(), Setup::default());
    let node = Node::start(&net, 1, &setup).await;
    node.handle.initialize().await.expect("a group of one");
    let dir = node.stop().await;
    let files = Files::real();

    files.rename(&dir.path().join("raft/vote"), &dir.path().join("away")).expect("moved");
    let refused = Node::start_in(&net, 1, clone_of(&dir), &setup).await.err();
    assert!(matches!(refused, Some(ConsensusError::LogLost { .. })), "{refused:?}");
    files.rename(&dir.path().join("away"), &dir.path().join("raft/vote")).expect("moved");

    let refused = Node::start_in(&net, 2, clone_of(&dir), &setup).await.err();
    assert!(matches!(refused, Some(ConsensusError::ForeignDir { found: NodeId(1), .. })), "{refused:?}");

    files.remove(&dir.path().join("marker")).expect("removed");
    let refused = Node::start_in(&net, 1, clone_of(&dir), &setup).await.err();
    assert!(matches!(refused, Some(ConsensusError::MarkerLost { .. })), "{refused:?}");

    files.remove_dir_all(&dir.path().join("raft")).expect("removed");
    let refused = Node::start_in(&net, 1, dir, &setup).await.err();
    assert!(matches!(refused, Some(ConsensusError::LogLost { .. })), "{refused:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_whose_disk_lost_entries_that_were_committed_does_not_start() {
    let (net, setup) = (Net::default(), Setup::default());
    let node = Node::start(&net, 1, &setup).await;
    node.handle.initialize().await.expect("a group of one");
    make(&node, "before").await;
    let earlier = node.kill().await;
    let node = Node::start_in(&net, 1, clone_of(&earlier), &setup).await.expect("a member");
    make(&node, "after").await;
    let later = node.stop().await;

    let hint = |dir: &tempfile::TempDir| dir.path().join("raft/committed");
    let written = Files::real().read(&hint(&later)).expect("the hint");
    Files::real().write_atomic(&hint(&earlier), &written, 0o600).expect("written");
    let refused = Node::start_in(&net, 1, clone_of(&earlier), &setup).await.err();
    assert!(matches!(refused, Some(ConsensusError::EntriesLost { .. })), "{refused:?}");

    // What the message says to the admin of a cluster of one.
    Files::real().remove(&hint(&earlier)).expect("removed");
    let node = Node::start_in(&net, 1, earlier, &setup).await.expect("a member");
    node.wait_for_file("before").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_state_that_is_lost_is_made_anew_from_the_log_unless_its_beginning_was_purged() {
    let (net, setup) = (Net::default(), Setup { segment_bytes: 1 << 10, ..Setup::default() });
    let node = Node::start(&net, 1, &setup).await;
    node.handle.initialize().await.expect("a group of one");
    for number in 0..60 {
        make(&node, &format!("file {number}")).await;
    }
    let before = contents(&node.handle.local_view().expect("a view"));
    let dir = node.stop().await;
    let store = dir.path().join("raft/state/store-00000001");
    Files::real().rename(&store, &dir.path().join("away")).expect("moved");

    let retention =
        Retention { keep_entries: 5, purge_entries: 5, period: Duration::from_millis(50), ..Retention::default() };
    let purging = Setup { retention, ..setup.clone() };
    let node = Node::start_in(&net, 1, dir, &purging).await.expect("a member");
    assert_eq!(contents(&node.handle.read().await.expect("a view")), before);
    let purged = node.handle.wait_status(|status| status.purged > Some(30));
    Clock::real().timeout(PATIENCE, purged).await.expect("a purge in time").expect("running");
    let dir = node.stop().await;
    Files::real().remove_dir_all(&store).expect("removed");

    let refused = Node::start_in(&net, 1, dir, &setup).await.err();
    assert!(matches!(refused, Some(ConsensusError::StateBehindLog { applied: None, .. })), "{refused:?}");
    let told = refused.map(|error| error.to_string()).unwrap_or_default();
    assert!(told.contains("is empty") && told.contains("`holdfast cluster replace 1`"), "{told}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn callers_share_entries_and_syncs() {
    let (net, setup) = (Net::default(), Setup::default());
    let nodes = three(&net, &setup).await;
    let before = (nodes[0].metric("raft_proposed_entries_total"), nodes[0].metric("raft_log_syncs_total"));
    join_all((0..300).map(|number| {
        let node = &nodes[0];
        async move { make(node, &format!("file {number}")).await }
    }))
    .await;
    let entries = nodes[0].metric("raft_proposed_entries_total") - before.0;
    let syncs = nodes[0].metric("raft_log_syncs_total") - before.1;
    assert!(entries <= 60, "{entries} entries for 300 requests");
    assert!(syncs <= entries + 5, "{syncs} syncs for {entries} entries");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn callers_of_a_follower_share_messages_to_the_leader() {
    let (net, setup) = (Net::default(), Setup::default());
    let nodes = three(&net, &setup).await;
    let session = session(&nodes[0]).await;
    let leading = leader(&nodes.iter().collect::<Vec<_>>()).await;
    let follower = nodes.iter().find(|node| node.id != leading).expect("a follower");
    let results = join_all((1..=300).map(|number| {
        let request = create_once(session, number, &format!("file {number}"));
        async move { follower.handle.propose(vec![request]).await.expect("an answer").remove(0) }
    }))
    .await;
    let lins: BTreeSet<_> = results.iter().map(lin_of).collect();
    assert_eq!(lins.len(), 300, "each caller got the result of its own request");
    for (number, result) in (1..=300).zip(&results) {
        let view = follower.handle.read().await.expect("a view");
        assert_eq!(lin_in(&view, &format!("file {number}")), lin_of(result));
    }
    let messages = follower.metric("raft_forward_messages_total");
    assert!(messages <= 60, "{messages} messages for 300 requests");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn readers_share_rounds() {
    let (net, setup) = (Net::default(), Setup::default());
    let nodes = three(&net, &setup).await;
    for node in &nodes {
        let views = join_all((0..200).map(|_| node.handle.read())).await;
        assert!(views.iter().all(Result::is_ok));
        let (reads, rounds) = (node.metric("raft_reads_total"), node.metric("raft_read_rounds_total"));
        assert!(reads >= 200 && rounds <= 20, "{rounds} rounds for {reads} reads on node {}", node.id);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_is_handed_over_before_a_stop() {
    let (net, setup) = (Net::default(), Setup::default());
    let mut nodes = three(&net, &setup).await;
    let leading = leader(&nodes.iter().collect::<Vec<_>>()).await;
    let old = nodes.iter().position(|node| node.id == leading).expect("the leader");
    let old = nodes.remove(old);
    old.handle.transfer_leadership(PATIENCE).await.expect("handed over");
    assert!(!old.handle.is_leader());
    old.stop().await;
    make(&nodes[0], "after").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn impossible_changes_of_membership_are_refused_with_a_reason() {
    let (net, setup) = (Net::default(), Setup { request_deadline: Duration::from_secs(2), ..Setup::default() });
    let node = Node::start(&net, 1, &setup).await;
    node.handle.initialize().await.expect("a group of one");
    let reason = |result: Result<(), ConsensusError>| match result {
        Err(ConsensusError::Membership { reason }) => reason,
        other => panic!("{other:?}"),
    };
    assert!(matches!(node.handle.initialize().await, Err(ConsensusError::AlreadyInitialized { node: NodeId(1) })));
    assert!(reason(node.handle.promote(NodeId(7)).await).contains("add it as a learner first"));
    assert!(reason(node.handle.demote(NodeId(1)).await).contains("the only voter"));
    assert!(reason(node.handle.remove(NodeId(1)).await).contains("demote it first"));
    node.handle.add_learner(NodeId(7), "nowhere:1").await.expect("a learner");
    assert!(reason(node.handle.promote(NodeId(7)).await).contains("has not told"));
    node.handle.add_learner(NodeId(7), "elsewhere:1").await.expect("another address");
    let member = node.handle.status().members.into_iter().find(|member| member.node == NodeId(7)).expect("a member");
    assert_eq!(member.address, "elsewhere:1");
    node.handle.remove(NodeId(7)).await.expect("removed");
    assert_eq!(node.handle.status().members.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn voters_can_be_exchanged_one_by_one() {
    let (net, setup) = (Net::default(), Setup::default());
    let mut nodes = three(&net, &setup).await;
    make(&nodes[0], "before").await;
    let fourth = Node::start(&net, 4, &setup).await;
    // Any member may be asked.
    nodes[1].handle.add_learner(NodeId(4), "node-4:1").await.expect("a learner");
    fourth.wait_for_file("before").await;
    nodes[2].handle.promote(NodeId(4)).await.expect("a voter");
    nodes[1].handle.demote(NodeId(1)).await.expect("no voter any more");
    leader(&[&nodes[1], &nodes[2], &fourth]).await;
    fourth.handle.remove(NodeId(1)).await.expect("removed");
    nodes.remove(0).stop().await;
    make(&fourth, "after").await;
    let voters: Vec<_> = fourth.handle.status().voters().collect();
    assert_eq!(voters, [NodeId(2), NodeId(3), NodeId(4)]);
    agree(&[&nodes[0], &nodes[1], &fourth]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_proposal_that_is_too_large_is_not_to_be_tried_again() {
    let batching = Batching { entry_requests: 2, ..Batching::default() };
    let (net, setup) = (Net::default(), Setup { batching, ..Setup::default() });
    let nodes = three(&net, &setup).await;
    for node in &nodes {
        let three = vec![create("a"), create("b"), create("c")];
        let refused = node.handle.propose(three).await.expect_err("more than an entry takes");
        assert!(matches!(refused, ConsensusError::TooLarge { requests: 3, .. }), "{refused}");
        assert_eq!((refused.kind(), refused.maybe_applied()), (ErrorKind::InvalidRequest, false));
    }
    make(&nodes[1], "a").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_does_not_catch_up_does_not_say_that_there_is_no_leader() {
    let (net, setup) = (Net::default(), Setup { request_deadline: Duration::from_secs(3), ..Setup::default() });
    let nodes = three(&net, &setup).await;
    net.starve(NodeId(3));
    make(&nodes[0], "after").await;
    let error = nodes[2].handle.read().await.err().expect("it lacks what was acknowledged");
    assert!(matches!(error, ConsensusError::Stalled { .. }), "{error}");
    net.heal();
    nodes[2].wait_for_file("after").await;
}

/// A directory with the same files.
fn clone_of(dir: &tempfile::TempDir) -> tempfile::TempDir {
    let clone = tempfile::tempdir().expect("a directory");
    world::copy(dir.path(), clone.path()).expect("copied");
    clone
}
