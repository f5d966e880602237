//! Cluster bootstrap and tolerance of node failures.

use crate::harness::{Daemons, content, get, put, small};

#[tokio::test(flavor = "multi_thread")]
async fn three_nodes_survive_restarts_and_leader_loss() {
    let mut daemons = Daemons::start(3);
    daemons.form().await;
    let status = daemons.ready(0).await;
    assert_eq!((status.nodes.len(), status.pools[0].replicas), (3, 3), "{status:?}");
    assert!(status.nodes.iter().all(|node| node.reachable), "{status:?}");
    assert!(
        status.alerts.iter().all(|alert| alert.code.ends_with("nearly_full")),
        "only the host's disk may raise one: {:?}",
        status.alerts
    );

    // A client writes and reads at most 8 MiB in one request.
    let large = content(1, 9 << 20);
    let session = daemons.client(1).await.open_session("test").await.unwrap();
    put(&session, "large", &large).await;
    session.create_small_files(vec![small("small", b"a few bytes")]).await.unwrap();
    for number in 0..3 {
        let client = daemons.client(number).await;
        assert!(get(&client, "large").await.unwrap() == large, "through node {number}");
        assert_eq!(get(&client, "small").await.unwrap(), b"a few bytes");
    }
    drop(session);

    let ended = daemons.terminate(2);
    assert!(ended.success(), "{ended:?}");
    let session = daemons.client(0).await.open_session("test").await.unwrap();
    put(&session, "while one is away", &large).await;
    drop(session);
    daemons.spawn(2);
    daemons.ready(2).await;

    let leader = daemons.leader().await;
    daemons.kill(leader);
    let survivor = (leader + 1) % 3;
    let client = daemons.client(survivor).await;
    let session = client.open_session("test").await.unwrap();
    put(&session, "after the leader", &large).await;
    for name in ["large", "while one is away", "after the leader"] {
        let read = daemons.until("the file is read", || get(&client, name)).await;
        assert!(read == large, "{name}");
    }
    daemons.spawn(leader);
    let client = daemons.client(leader).await;
    let read = daemons.until("the file is read", || get(&client, "after the leader")).await;
    assert!(read == large);
}
