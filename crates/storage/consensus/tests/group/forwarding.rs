//! Forwarding from followers to the leader.

use consensus::Batching;
use types::{Operation, Request};

use crate::fixture::{Net, Setup, create_keyed, leader, session, start_three};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn quick_requests_are_forwarded_separately_from_slow_ones() {
    // One slow request then occupies the slow forwarder entirely.
    let batching = Batching { entries_in_flight: 1, ..Batching::default() };
    let net = Net::default();
    let setup = Setup { batching, ..Setup::default() };
    let nodes = start_three(&net, &setup).await;
    let session = session(&nodes[0]).await;
    let leading = leader(&nodes.iter().collect::<Vec<_>>()).await;
    let follower = nodes.iter().find(|node| node.id != leading).unwrap();

    net.hold_requests("slow");
    let operation = Operation::OpenSession { label: "slow".into() };
    let slow = follower.handle.propose(vec![Request { operation, ..create_keyed(session, 1, "unused") }]);
    let quick = async {
        let created = follower.handle.propose(vec![create_keyed(session, 2, "quick")]).await;
        net.heal();
        created
    };
    let (slow, quick) = futures::join!(slow, quick);
    assert!(quick.unwrap()[0].is_ok());
    assert!(slow.unwrap()[0].is_ok());
}
