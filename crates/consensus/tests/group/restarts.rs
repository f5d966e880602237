//! Members that are back before anybody has missed them, without the last that they had written (law 1, rule P4).

use std::time::Duration;

use runtime::Files;

use crate::world::{Net, Node, Setup, agree, has_file, image, make, read, three};

/// A leader sends an entry while it writes it, and two followers are a majority without it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_lost_the_end_of_its_log_writes_nothing_else_in_its_place() {
    let (net, setup) = (Net::default(), Setup::default());
    let mut nodes = three(&net, &setup).await;
    make(&nodes[0], "synced by all").await;
    let without_the_end = image(nodes[0].dir.path());
    make(&nodes[0], "synced by the followers").await;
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
        nodes.push(Node::start_in(&net, id, dir, &setup).await.expect("a member"));
    }
    read(&nodes[0]).await;
    make(&nodes[0], "afterwards").await;
    for node in &nodes {
        let view = read(node).await;
        for name in ["synced by the followers", "afterwards"] {
            assert!(has_file(&view, name), "node {} lacks the file that was {name}", node.id);
        }
    }
    agree(&nodes.iter().collect::<Vec<_>>()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_forgot_how_far_its_log_is_committed_reads_nothing_old() {
    let (net, files) = (Net::default(), Files::real());
    let mut nodes = three(&net, &Setup::default()).await;
    make(&nodes[0], "earlier").await;
    let old_hint = files.read(&nodes[0].dir.path().join("raft/committed")).expect("a hint");
    make(&nodes[0], "acknowledged").await;
    // They answer heartbeats, but elect nobody, and commit nothing again.
    for follower in &nodes[1..] {
        net.mute(follower.id);
        net.starve(follower.id);
    }
    let dir = nodes.remove(0).kill().await;
    files.write_atomic(&dir.path().join("raft/committed"), &old_hint, 0o600).expect("written");

    let impatient = Setup { request_deadline: Duration::from_secs(3), ..Setup::default() };
    let first = Node::start_in(&net, 1, dir, &impatient).await.expect("a member");
    if let Ok(view) = first.handle.read().await {
        assert!(has_file(&view, "acknowledged"), "the read lacks what was acknowledged before it");
    }
    net.heal();
    first.wait_for_file("acknowledged").await;
}

/// Its disk had lied about a sync, or its machine was set back: it cannot know.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_that_lost_entries_which_it_had_acknowledged_is_sent_them_again() {
    let (net, setup) = (Net::default(), Setup::default());
    let mut nodes = three(&net, &setup).await;
    let third = nodes.pop().expect("three nodes");
    let earlier = image(third.dir.path());
    for name in ["lost", "lost too"] {
        make(&nodes[0], name).await;
        third.wait_for_file(name).await;
    }
    drop(third.stop().await);

    let third = Node::start_in(&net, 3, earlier, &setup).await.expect("a member");
    make(&nodes[0], "afterwards").await;
    third.wait_for_file("afterwards").await;
    agree(&[&nodes[0], &nodes[1], &third]).await;
}
