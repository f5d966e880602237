//! A survivor that continues as a new group (docs/protocols/storage-cluster.md#forced-new-cluster).

use consensus::{ConsensusError, Stopped};

use crate::fixture::{Net, Node, Setup, create_file, has_file, leader, read, start_three};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn interrupted_forcing_is_detected_and_the_old_majority_cannot_take_over() {
    let net = Net::default();
    let setup = Setup::default();
    let mut nodes = start_three(&net, &setup).await;
    create_file(&nodes[0], "before").await;
    nodes[2].wait_for_file("before").await;
    let dir = nodes.remove(2).stop().await;
    create_file(&nodes[0], "missed").await;

    let interrupt = async |member: &mut Stopped| {
        assert!(!member.is_forcing());
        member.force_new_group(|_| Err(ConsensusError::OutcomeUnknown)).await.unwrap_err();
    };
    net.isolate(types::NodeId(3));
    let resume = async |member: &mut Stopped| {
        assert!(member.is_forcing());
        member.force_new_group(|_| Ok::<_, ConsensusError>(Vec::new())).await.unwrap();
    };
    let prepare = async |member: &mut Stopped| {
        interrupt(member).await;
        resume(member).await;
    };
    let survivor = Node::start_prepared(&net, 3, dir, &setup, prepare).await.unwrap();
    create_file(&survivor, "alone").await;

    // The old leader still counts the survivor as a member, and sends it entries.
    net.heal();
    for round in 0..5 {
        let current = leader(&[&nodes[0], &nodes[1]]).await;
        create_file(nodes.iter().find(|node| node.id == current).unwrap(), &format!("old {round}")).await;
        runtime::Clock::real().sleep(setup.elections.0).await;
    }
    let view = read(&survivor).await;
    assert_eq!(["before", "alone", "missed"].map(|name| has_file(&view, name)), [true, true, false]);
    drop(view);
    assert!(nodes.iter().all(|node| node.handle.status().term < 1000), "the old members learned the new term");

    let is_complete = async |member: &mut Stopped| assert!(!member.is_forcing());
    Node::start_prepared(&net, 3, survivor.stop().await, &setup, is_complete).await.unwrap();
}
