//! Nodes that change address.

use std::time::Duration;

use runtime::Clock;

use crate::harness::{Daemons, content, get, put, simulate, small};

#[test]
fn nodes_are_found_after_address_change() {
    simulate(async || {
        let mut daemons = Daemons::start(3);
        daemons.form().await;
        let bytes = content(5, 100_000);
        for number in [1, 2] {
            assert!(daemons.terminate(number).await.success());
            let name = format!("while {number} moves");
            put(&daemons.client(0).await.open_session("test").await.unwrap(), &name, &bytes).await;
            daemons.node(number).move_to_another_port();
            daemons.spawn(number);
            // The node can only learn of the file from a leader that reaches it.
            let client = daemons.client(number).await;
            let read = daemons.until("the node is reached at its new address", || get(&client, &name)).await;
            assert!(read == bytes, "node {number}");
        }

        // The two moved nodes must now reach each other.
        daemons.kill(0).await;
        let client = daemons.client(1).await;
        put(&client.open_session("test").await.unwrap(), "after both moves", &bytes).await;
        let client = daemons.client(2).await;
        let read = daemons.until("the file is read", || get(&client, "after both moves")).await;
        assert!(read == bytes);

        // There is a new leader, which learns the address only from the moved node itself.
        daemons.node(0).move_to_another_port();
        daemons.spawn(0);
        let client = daemons.client(0).await;
        let read =
            daemons.until("the old leader is reached at its new address", || get(&client, "after both moves")).await;
        assert!(read == bytes);
    });
}

/// Only the third node can win an election, and it does not know the new addresses from Raft.
#[test]
fn leader_is_elected_after_two_nodes_move_together() {
    simulate(async || {
        let mut daemons = Daemons::start(3);
        daemons.form().await;
        let stays = daemons.leader().await;
        let movers = [(stays + 1) % 3, (stays + 2) % 3];
        let session = daemons.client(stays).await.open_session("test").await.unwrap();
        session.create_small_files(vec![small("before", b"in all logs")]).await.unwrap();
        for number in movers {
            daemons.kill(number).await;
        }
        let newest = session.create_small_files(vec![small("newest", b"in the log of one")]);
        let answer = Clock::real().timeout(Duration::from_secs(2), Box::pin(newest)).await;
        assert!(answer.is_err(), "a minority must not acknowledge: {answer:?}");

        for number in movers {
            daemons.node(number).move_to_another_port();
            daemons.spawn(number);
        }
        for number in 0..3 {
            let client = daemons.client(number).await;
            let read = daemons.until("the entry is in all logs", || get(&client, "newest")).await;
            assert_eq!(read, b"in the log of one", "node {number}");
        }
    });
}
