//! Cluster bootstrap and tolerance of node failures.

use runtime::Clock;
use types::Timestamp;

use crate::harness::{Daemons, content, get, put, simulate};

#[test]
fn single_node_survives_kill() {
    simulate(async || {
        let mut daemons = Daemons::start(1);
        daemons.form().await;
        let bytes = content(2, 5 << 20);
        let session = daemons.client(0).await.open_session("test").await.unwrap();
        put(&session, "file", &bytes).await;
        drop(session);
        daemons.kill(0).await;
        daemons.spawn(0);
        daemons.ready(0).await;
        assert!(get(&daemons.client(0).await, "file").await.unwrap() == bytes);
    });
}

#[test]
fn state_time_follows_wall_clock() {
    simulate(async || {
        let daemons = Daemons::start(1);
        daemons.form().await;
        let client = daemons.client(0).await;
        daemons.client(0).await.open_session("any operation").await.unwrap();
        let status = client.status().await.unwrap();
        assert_eq!(status.time_jump, None);
        let state = status.state_time.unwrap().seconds;
        let clock = Clock::real().wall().seconds;
        assert!((clock - 600..=clock).contains(&state), "{state}, and it is {clock}");
        // Accepting a time is a no-op when there is no jump.
        let far = Timestamp { seconds: clock + 31_536_000, nanoseconds: 0 };
        let now = client.accept_time(far).await.unwrap();
        assert!((clock - 600..=clock + 600).contains(&now.seconds), "{now:?}, and it is {clock}");
    });
}

#[test]
fn five_nodes_survive_loss_of_two() {
    simulate(async || {
        let mut daemons = Daemons::start(5);
        daemons.form().await;
        let bytes = content(3, 1 << 20);
        let session = daemons.client(0).await.open_session("test").await.unwrap();
        put(&session, "before", &bytes).await;
        drop(session);
        // With all three replicas written, any two may be lost.
        let client = daemons.client(0).await;
        let is_replicated = || async {
            let status = client.status().await.map_err(|error| error.to_string())?;
            let stored: u64 = status.nodes.iter().map(|node| node.block_bytes).sum();
            if stored >= 3 * bytes.len() as u64 { Ok(status) } else { Err(format!("{stored} bytes are stored")) }
        };
        let status = daemons.until("all three replicas are written", is_replicated).await;
        assert_eq!((status.nodes.len(), status.pools[0].replicas), (5, 3), "{status:?}");

        let leader = daemons.leader().await;
        let another = (leader + 1) % 5;
        daemons.kill(leader).await;
        daemons.kill(another).await;

        for survivor in (0..5).filter(|number| *number != leader && *number != another) {
            let client = daemons.client(survivor).await;
            let read = daemons.until("the file is read", || get(&client, "before")).await;
            assert!(read == bytes, "through node {survivor}");
            let session = client.open_session("test").await.unwrap();
            let name = format!("after-{survivor}");
            put(&session, &name, &bytes).await;
            assert!(get(&client, &name).await.unwrap() == bytes, "{name}");
        }
    });
}
