//! State time advances in bounded steps when the leader's clock jumps (docs/protocols/storage-cluster.md#cluster-time).

use namespace::TIME_SLACK;
use runtime::{Clock, WallTime};
use types::{Operation, Outcome, Request, Timestamp};

use crate::fixture::{Net, Node, Setup, TIMEOUT, assert_converged, create_file, leader, start_three_with};

const BEGIN: i64 = 1_800_000_000;
const YEAR: i64 = 31_536_000;

fn with_own_clock() -> Setup {
    Setup { clock: Clock::simulated(WallTime { seconds: BEGIN, nanoseconds: 0 }), ..Setup::default() }
}

fn jump(clock: &Clock, seconds: i64) {
    clock.jump(seconds * 1_000_000_000);
}

async fn run(node: &Node, operation: Operation) {
    let results = node.handle.propose(vec![Request { key: None, author: None, operation }]).await.unwrap();
    assert_eq!(results, [Ok(Outcome::Done)]);
}

/// Returns the state time in seconds since `BEGIN`, and whether an unaccepted jump is pending.
async fn time(node: &Node) -> (i64, bool) {
    let view = node.handle.read().await.unwrap();
    (view.state_time().seconds - BEGIN, view.time_jump().is_some())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clock_jump_is_limited_until_leader_changes_or_admin_accepts() {
    let net = Net::default();
    let setup = with_own_clock();
    let first = with_own_clock();
    let nodes = start_three_with(&net, &setup, &first).await;
    let slack = i64::try_from(TIME_SLACK.as_secs()).unwrap();
    let margin: i64 = TIMEOUT.as_secs().try_into().unwrap();
    create_file(&nodes[0], "before").await;
    assert!(nodes[0].handle.is_leader());

    jump(&first.clock, YEAR);
    for name in ["during jump 1", "during jump 2"] {
        create_file(&nodes[1], name).await;
    }
    for node in &nodes {
        let (now, jumped) = time(node).await;
        assert!((slack..slack + margin).contains(&now) && jumped, "{now}");
    }

    nodes[0].handle.transfer_leadership(TIMEOUT).await.unwrap();
    assert_ne!(leader(&nodes.iter().collect::<Vec<_>>()).await, nodes[0].id);
    create_file(&nodes[0], "right clock").await;
    let (now, jumped) = time(&nodes[0]).await;
    assert!(now < slack + margin && !jumped, "{now}");

    jump(&setup.clock, YEAR);
    create_file(&nodes[0], "wrong clocks").await;
    let leader_clock = nodes[1].handle.read().await.unwrap().time_jump().unwrap().leader_clock;
    run(&nodes[2], Operation::AcceptTime { shown: leader_clock }).await;
    for node in &nodes {
        let (now, jumped) = time(node).await;
        assert!((YEAR..YEAR + margin).contains(&now) && !jumped, "{now}");
    }

    jump(&setup.clock, -YEAR / 2);
    create_file(&nodes[0], "after backward jump").await;
    let after = time(&nodes[0]).await;
    assert!(after.0 >= YEAR && !after.1, "{after:?}");
    let confirmed = nodes[0].handle.read().await.unwrap().confirmed_time();
    run(&nodes[0], Operation::CountTime { after: confirmed, length_ms: 60_000 }).await;
    let view = nodes[0].handle.read().await.unwrap();
    assert_eq!(view.confirmed_time(), confirmed.plus(std::time::Duration::from_secs(60)).max(view.state_time()));
    assert_eq!(view.state_time(), Timestamp { seconds: BEGIN + after.0, ..view.state_time() });
    assert_converged(&nodes.iter().collect::<Vec<_>>()).await;
}
