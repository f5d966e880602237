//! Snapshot reads are served by any node.

use std::pin::pin;

use rollback::TreeCopy;
use types::{Change, Create, Name};

use crate::harness::{Daemons, content, find, get_at, new_file, put, remove, simulate, small};
use crate::lifecycle::shutdown::{large_batch, wait_for_request};
use crate::proxy::Proxy;

#[test]
fn snapshot_is_readable_without_quorum() {
    simulate(async || {
        let mut daemons = Daemons::start(3);
        daemons.form().await;
        let client = daemons.client(2).await;
        let session = client.open_session("test").await.unwrap();
        session.create_small_files(vec![small("small", b"a few bytes")]).await.unwrap();
        let lin = find(&client, "small").await;
        let snapshot = client.create_snapshot("before").await.unwrap().id;
        remove(&session, "small").await.unwrap();
        // This read waits until the node has applied the snapshot.
        assert_eq!(get_at(&client, lin, Some(snapshot)).await.unwrap(), b"a few bytes");
        daemons.kill(0).await;
        daemons.kill(1).await;
        assert_eq!(get_at(&client, lin, Some(snapshot)).await.unwrap(), b"a few bytes");
    });
}

#[test]
fn resumed_restore_accepts_only_its_own_files_and_removes_unfinished_ones() {
    simulate(async || {
        let daemons = Daemons::start(1);
        daemons.form().await;
        let client = daemons.client(0).await;
        let session = client.open_session("test").await.unwrap();
        for name in ["kept", "replaced"] {
            put(&session, name, &content(1, 100_000)).await;
        }
        let snapshot = client.create_snapshot("before").await.unwrap().id;
        let restore = async |resume| {
            let source = client::FilePath::new("/").unwrap();
            let destination = client::FilePath::new("/copy").unwrap();
            let mut restore = TreeCopy::start(&session, snapshot, &source, &destination, resume, None).await.unwrap();
            while restore.step().await.unwrap() {}
            restore.restored().clone()
        };
        assert_eq!(restore(false).await.counts.files, 2);
        let copy = find(&client, "copy").await;
        let (entries, _) = client.read_entries(copy, None, 10, None).await.unwrap();
        session.write_at(entries[1].lin, 0, b"other".as_slice().into(), None).await.unwrap();
        let unfinished = Create::new(copy, Name::new(".holdfast-put-1").unwrap(), new_file());
        session.execute_one("create", Change::Create(unfinished)).await.unwrap();

        let resumed = restore(true).await;
        assert_eq!((resumed.counts.files, resumed.failed), (1, 1), "{resumed:?}");
        assert!(resumed.failures[0].to_string().contains("replaced"), "{resumed:?}");
        assert_eq!(client.read_entries(copy, None, 10, None).await.unwrap().0.len(), entries.len());
    });
}

/// Starts a cluster whose nodes reach each other through proxies.
async fn start_with_proxies() -> (Daemons, Vec<Proxy>) {
    let mut daemons = Daemons::prepare(3, "");
    let mut proxies = Vec::new();
    for number in 0..3 {
        let port = daemons.node(number).port();
        let (proxy, front) = Proxy::to_port(port).await;
        let advertise = |port: u16| format!("advertise = \"127.0.0.1:{port}\"");
        daemons.reconfigure(number, &advertise(port), &advertise(front));
        daemons.spawn(number);
        proxies.push(proxy);
    }
    daemons.form().await;
    (daemons, proxies)
}

#[test]
fn lagging_node_serves_snapshot_after_catching_up() {
    simulate(async || {
        let (daemons, proxies) = start_with_proxies().await;
        let leader = daemons.leader().await;
        let behind = (leader + 1) % 3;
        let lagging = daemons.client(behind).await;
        let at_leader = daemons.client(leader).await;
        let session = at_leader.open_session("test").await.unwrap();

        proxies[behind].stall();
        // This entry stalls, and all later ones behind it.
        let made = session.execute(large_batch()).await.unwrap();
        assert!(made.iter().all(Result::is_ok), "{made:?}");
        session.create_small_files(vec![small("small", b"a few bytes")]).await.unwrap();
        let lin = find(&at_leader, "small").await;
        let snapshot = at_leader.create_snapshot("before").await.unwrap().id;
        let mut reading = pin!(get_at(&lagging, lin, Some(snapshot)));
        tokio::select! {
            answer = &mut reading => panic!("the node cannot have the snapshot: {answer:?}"),
            () = wait_for_request(&daemons, behind, "admin") => {}
        }
        proxies[behind].release();
        assert_eq!(reading.await.unwrap(), b"a few bytes");
    });
}
