//! Lagging members: full disks, slow links, and their effect on log retention.

use std::time::Duration;

use consensus::Retention;
use runtime::Clock;
use types::{Change, Content, NodeId, Operation, Request};

use crate::fixture::{
    Net, Node, Setup, TIMEOUT, assert_converged, create, create_file, group_with_lagging_member, start_three,
};

/// Retains almost no log.
fn short_retention() -> Setup {
    let retention =
        Retention { keep_entries: 5, purge_entries: 5, period: Duration::from_millis(20), ..Retention::default() };
    Setup { retention, segment_bytes: 1 << 10, ..Setup::default() }
}

/// Starts a single-member group whose early log entries are purged.
async fn purged_group(net: &Net, setup: &Setup) -> Node {
    let first = Node::start(net, 1, setup).await;
    first.handle.initialize().await.unwrap();
    for number in 0..60 {
        create_file(&first, &format!("file {number}")).await;
    }
    let purged = first.handle.wait_status(|status| status.purged > Some(30));
    Clock::real().timeout(TIMEOUT, purged).await.expect("timed out").unwrap();
    first
}

/// Returns a request that creates a file with 4 KiB of inline data.
fn create_small(name: &str) -> Request {
    let mut request = create(name);
    if let Operation::Change(Change::Create(create)) = &mut request.operation {
        (create.inode.size, create.inode.content) = (4096, Content::Inline(vec![7; 4096].into()));
    }
    request
}

/// Waits until a counter is nonzero.
async fn wait_for_metric(node: &Node, name: &str) {
    let clock = Clock::real();
    let nonzero = async {
        while node.metric(name) == 0 {
            clock.sleep(Duration::from_millis(10)).await;
        }
    };
    clock.timeout(TIMEOUT, nonzero).await.unwrap_or_else(|_| panic!("{name} of node {} stays 0", node.id));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_without_space_lags_until_space_is_freed() {
    let net = Net::default();
    let setup = short_retention();
    let first = purged_group(&net, &setup).await;
    let full = Setup { reserve_bytes: u64::MAX, ..setup.clone() };
    let second = Node::start(&net, 2, &full).await;
    first.handle.add_learner(NodeId(2), "node-2:1").await.unwrap();
    wait_for_metric(&second, "raft_snapshots_rejected_total").await;
    assert_eq!(second.metric("raft_snapshots_installed_total"), 0);
    create_file(&first, "meanwhile").await;

    let second = second.restart(&setup).await;
    second.wait_for_file("meanwhile").await;
    assert_converged(&[&first, &second]).await;
}

/// At 256 KiB/s this entry takes four seconds, longer than the base message deadline of three.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_entry_crosses_slow_link() {
    let net = Net::default();
    let setup = Setup::default();
    let nodes = start_three(&net, &setup).await;
    net.slow_down(NodeId(3), 256 << 10);
    let requests = (0..256).map(|number| create_small(&format!("file {number}"))).collect();
    let results = nodes[0].handle.propose(requests).await.unwrap();
    assert!(results.iter().all(Result::is_ok), "{results:?}");
    nodes[2].wait_for_file("file 255").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_files_are_sent_concurrently() {
    let net = Net::default();
    let setup = short_retention();
    let first = purged_group(&net, &setup).await;
    // Let only the offer through.
    net.hold_snapshots_after(1);
    let second = Node::start(&net, 2, &setup).await;
    first.handle.add_learner(NodeId(2), "node-2:1").await.unwrap();
    net.wait_for_held(2).await;
    net.heal();
    second.wait_for_file("file 59").await;
    assert_converged(&[&first, &second]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_is_retained_during_snapshot_transfer() {
    let net = Net::default();
    let setup = short_retention();
    let first = purged_group(&net, &setup).await;
    net.hold_snapshots_after(0);
    let second = Node::start(&net, 2, &setup).await;
    first.handle.add_learner(NodeId(2), "node-2:1").await.unwrap();
    net.wait_for_held(1).await;
    for number in 0..200 {
        create_file(&first, &format!("later {number}")).await;
    }
    net.heal();
    second.wait_for_file("later 199").await;
    assert_converged(&[&first, &second]).await;
    assert_eq!(second.metric("raft_snapshots_installed_total"), 1, "one snapshot must suffice");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_is_retained_during_slow_install() {
    let timeout = Duration::from_secs(3);
    let retention = Retention { catch_up_timeout: timeout, ..short_retention().retention };
    let net = Net::default();
    let setup = Setup { retention, ..short_retention() };
    let first = purged_group(&net, &setup).await;
    net.hold_installations();
    let second = Node::start(&net, 2, &setup).await;
    first.handle.add_learner(NodeId(2), "node-2:1").await.unwrap();
    net.wait_for_held(1).await;
    Clock::real().sleep(timeout).await;
    for number in 0..200 {
        create_file(&first, &format!("later {number}")).await;
    }
    net.heal();
    second.wait_for_file("later 199").await;
    assert_converged(&[&first, &second]).await;
    assert_eq!(second.metric("raft_snapshots_installed_total"), 1, "one snapshot must suffice");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_is_not_resent_after_lost_install_response() {
    let net = Net::default();
    let setup = Setup::default();
    // With default retention it purges no further, so it creates no new snapshot.
    let first = purged_group(&net, &short_retention()).await.restart(&setup).await;
    net.drop_install_response();
    let second = Node::start(&net, 2, &setup).await;
    first.handle.add_learner(NodeId(2), "node-2:1").await.unwrap();
    second.wait_for_file("file 59").await;
    create_file(&first, "after snapshot").await;
    second.wait_for_file("after snapshot").await;
    assert!(net.snapshots_are_blocked(), "the response was not dropped");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn offline_member_does_not_block_purge() {
    let net = Net::default();
    let (nodes, third, setup) = group_with_lagging_member(&net).await;
    // Allow several snapshot attempts.
    Clock::real().sleep(Duration::from_secs(3)).await;
    let last = nodes[0].handle.status().last_log.unwrap();
    for number in 0..60 {
        create_file(&nodes[0], &format!("later {number}")).await;
    }
    for node in &nodes {
        node.wait_for_purge(last).await;
    }

    let third = Node::start_in(&net, 3, third, &setup).await.unwrap();
    third.wait_for_file("later 59").await;
    assert_converged(&[&nodes[0], &nodes[1], &third]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_member_cannot_grow_log_without_bound() {
    let retention = Retention {
        log_bytes: 32 << 10,
        keep_entries_min: 5,
        period: Duration::from_millis(20),
        ..Retention::of_entries(100_000)
    };
    // Keep in-flight requests from timing out.
    let setup = Setup { retention, segment_bytes: 2 << 10, message_deadline: 2 * TIMEOUT, ..Setup::default() };
    let net = Net::default();
    let nodes = start_three(&net, &setup).await;
    create_file(&nodes[0], "before").await;
    let before = nodes[0].handle.status().last_log;
    net.hold_entries(NodeId(3));
    for number in 0..40 {
        let results = nodes[0].handle.propose(vec![create_small(&format!("file {number}"))]).await.unwrap();
        assert!(results.iter().all(Result::is_ok), "{results:?}");
    }
    let purged = nodes[0].handle.wait_status(|status| status.purged > before);
    Clock::real().timeout(TIMEOUT, purged).await.expect("timed out").unwrap();

    net.heal();
    nodes[2].wait_for_file("file 39").await;
    assert_converged(&nodes.iter().collect::<Vec<_>>()).await;
    assert!(nodes[2].metric("raft_snapshots_installed_total") > 0, "the member must need a snapshot");
}

/// Retains almost no log, except for absent members.
fn patient_retention() -> Setup {
    let retention = Retention { keeps_for_absent: true, keep_entries_min: 5, ..short_retention().retention };
    Setup { retention, ..short_retention() }
}

async fn create_files(node: &Node, prefix: &str) {
    for number in 0..60 {
        create_file(node, &format!("{prefix} {number}")).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_keeps_the_log_for_an_absent_member_across_a_restart() {
    let net = Net::default();
    let setup = patient_retention();
    let mut nodes = start_three(&net, &setup).await;
    create_files(&nodes[0], "before").await;
    nodes[1].wait_for_purge(30).await;
    let third = nodes.pop().unwrap().stop().await;
    create_files(&nodes[0], "absent").await;
    let second = nodes.pop().unwrap().restart(&setup).await;
    create_files(&second, "restarted").await;
    let _first = nodes.pop().unwrap().stop().await;

    let third = Node::start_in(&net, 3, third, &setup).await.unwrap();
    third.wait_for_file("restarted 59").await;
    assert_eq!(third.metric("raft_snapshots_installed_total"), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_for_an_absent_member_gives_way_to_the_reserve() {
    let net = Net::default();
    let setup = Setup { reserve_bytes: u64::MAX, ..patient_retention() };
    let first = purged_group(&net, &setup).await;
    first.handle.add_learner(NodeId(2), "node-2:1").await.unwrap();
    create_files(&first, "absent").await;
    first.wait_for_purge(100).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_may_grow_to_the_size_of_the_state_during_a_snapshot_transfer() {
    let net = Net::default();
    let first = purged_group(&net, &short_retention()).await;
    let second = Node::start(&net, 2, &short_retention()).await;
    first.handle.add_learner(NodeId(2), "node-2:1").await.unwrap();
    create_file(&first, "joined").await;
    second.wait_for_file("joined").await;
    let second = second.stop().await;
    let first = first.restart(&short_retention()).await;
    create_files(&first, "absent").await;
    first.wait_for_purge(100).await;

    let retention = Retention { log_bytes: 1 << 10, ..patient_retention().retention };
    let setup = Setup { retention, ..patient_retention() };
    let first = first.restart(&setup).await;
    net.hold_snapshots_after(0);
    let second = Node::start_in(&net, 2, second, &setup).await.unwrap();
    net.wait_for_held(1).await;
    create_files(&first, "later").await;
    Clock::real().sleep(retention.period * 20).await;
    net.heal();
    second.wait_for_file("later 59").await;
    assert_eq!(second.metric("raft_snapshots_installed_total"), 1, "one snapshot must suffice");
}

/// Twenty minutes at 1,000 changes a second, with the default retention. Twenty changes share an entry.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes minutes"]
async fn member_that_misses_over_a_million_changes_needs_no_snapshot() {
    let net = Net::default();
    let retention = Retention { keeps_for_absent: true, purge_entries: 1000, ..Retention::default() };
    let elections = (Duration::from_secs(5), Duration::from_secs(10));
    let setup = Setup { retention, segment_bytes: 64 << 20, elections, ..Setup::default() };
    let mut nodes = start_three(&net, &setup).await;
    let third = nodes.pop().unwrap().stop().await;
    for entry in 0..60_000 {
        let requests = (0..20).map(|number| create(&format!("{entry:05} {number}"))).collect();
        assert!(nodes[0].handle.propose(requests).await.unwrap().iter().all(Result::is_ok));
    }
    Clock::real().sleep(retention.period * 2).await;
    let third = Node::start_in(&net, 3, third, &setup).await.unwrap();
    for entry in (999..60_000).step_by(1000) {
        third.wait_for_file(&format!("{entry:05} 19")).await;
    }
    assert_eq!(third.metric("raft_snapshots_installed_total"), 0);
    nodes[1].wait_for_purge(5000).await;
}
