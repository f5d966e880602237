//! Members that restart quickly after losing their most recent writes.

use std::time::Duration;

use runtime::Files;

use crate::fixture::{Net, Node, Setup, assert_converged, create_file, has_file, image, read, start_three};

/// A leader replicates while it writes, so two followers can commit an entry that it never synced.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_that_lost_log_tail_does_not_reuse_log_ids() {
    let net = Net::default();
    let setup = Setup::default();
    let mut nodes = start_three(&net, &setup).await;
    create_file(&nodes[0], "synced by all").await;
    let without_the_end = image(nodes[0].dir.path());
    create_file(&nodes[0], "synced by the followers").await;
    for node in &nodes {
        node.wait_for_file("synced by the followers").await;
    }
    nodes.iter().for_each(|node| net.isolate(node.id));
    let mut dirs = Vec::new();
    for node in nodes.drain(..) {
        dirs.push(node.kill().await);
    }
    dirs[0] = without_the_end;
    net.heal();

    for (id, dir) in (1..).zip(dirs) {
        nodes.push(Node::start_in(&net, id, dir, &setup).await.unwrap());
    }
    read(&nodes[0]).await;
    create_file(&nodes[0], "afterwards").await;
    for node in &nodes {
        let view = read(node).await;
        for name in ["synced by the followers", "afterwards"] {
            assert!(has_file(&view, name), "node {} lacks the file that was {name}", node.id);
        }
    }
    assert_converged(&nodes.iter().collect::<Vec<_>>()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_with_stale_commit_hint_serves_no_stale_read() {
    let net = Net::default();
    let files = Files::real();
    let mut nodes = start_three(&net, &Setup::default()).await;
    create_file(&nodes[0], "earlier").await;
    let old_hint = files.read(&nodes[0].dir.path().join("raft/committed")).unwrap();
    create_file(&nodes[0], "acknowledged").await;
    // The followers acknowledge heartbeats but cannot campaign or accept entries.
    for follower in &nodes[1..] {
        net.mute(follower.id);
        net.drop_entries(follower.id);
    }
    let dir = nodes.remove(0).kill().await;
    files.write_atomic(&dir.path().join("raft/committed"), &old_hint, 0o600).unwrap();

    let impatient = Setup { request_deadline: Duration::from_secs(3), ..Setup::default() };
    let first = Node::start_in(&net, 1, dir, &impatient).await.unwrap();
    if let Ok(view) = first.handle.read().await {
        assert!(has_file(&view, "acknowledged"), "stale read");
    }
    net.heal();
    first.wait_for_file("acknowledged").await;
}

/// Its disk ignored a sync or its VM was rolled back, which it cannot detect.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_that_lost_acknowledged_entries_is_repaired() {
    let net = Net::default();
    let setup = Setup::default();
    let mut nodes = start_three(&net, &setup).await;
    let third = nodes.pop().unwrap();
    let earlier = image(third.dir.path());
    for name in ["lost", "lost too"] {
        create_file(&nodes[0], name).await;
        third.wait_for_file(name).await;
    }
    drop(third.stop().await);

    let third = Node::start_in(&net, 3, earlier, &setup).await.unwrap();
    create_file(&nodes[0], "afterwards").await;
    third.wait_for_file("afterwards").await;
    assert_converged(&[&nodes[0], &nodes[1], &third]).await;
}
