//! Graceful shutdown: requests in flight finish, new ones are rejected, and leadership is transferred.

use bytes::Bytes;
use client::{Client, Options, Session};
use types::{Change, Create, ErrorKind, FileKind, Lin, Name, NewInode};
use wire::{Endpoint, Failure, v1};

use crate::api::listeners::{admin, endpoint_at};
use crate::harness::{Daemons, simulate};
use crate::proxy::Proxy;

/// Returns a batch of changes too large to pass a stalled proxy.
pub fn large_batch() -> Vec<Change> {
    let link = |number: usize| {
        let target = Bytes::from(vec![b'x'; 1 << 10]);
        let inode = NewInode { target, size: 1 << 10, ..NewInode::new(FileKind::Symlink, 0o777) };
        let name = Name::new(format!("link-{number}")).expect("a name");
        Change::Create(Create::new(Lin::ROOT, name, inode))
    };
    (0..2 * Proxy::LONG_REQUEST / (1 << 10)).map(link).collect()
}

async fn session_at(endpoint: Endpoint) -> Session {
    let client = Client::connect(Options::new(vec![endpoint], runtime::Tasks::new("test"))).await.unwrap();
    client.open_session("test").await.unwrap()
}

/// Waits until a node has one request in flight on a listener.
pub async fn wait_for_request(daemons: &Daemons, number: usize, listener: &str) {
    let wanted = format!("holdfast_grpc_requests_in_flight{{listener=\"{listener}\"}} 1\n");
    let scrape = || async {
        let text = daemons.metrics(number).await?;
        if text.contains(&wanted) { Ok(()) } else { Err(text) }
    };
    daemons.until("a request is in flight", scrape).await;
}

/// Stalls a request, shuts the node down, and checks that the request still completes.
async fn shut_down_during_request(daemons: &mut Daemons, listener: &str, proxy: Proxy, session: Session) {
    proxy.stall();
    let call = tokio::spawn(async move { session.execute(large_batch()).await });
    wait_for_request(daemons, 0, listener).await;

    daemons.node(0).request_stop();
    daemons.line(0, "rejecting new requests").await;
    let other = Endpoint::Unix(daemons.node(0).socket()).connect().await.expect("the socket is still open");
    let asked = other.cluster().status(v1::ClusterStatusRequest {}).await;
    let rejected = Failure::from(asked.expect_err("new requests are rejected"));
    assert_eq!((rejected.kind, rejected.code.as_str()), (ErrorKind::Unavailable, "stopping"), "{rejected}");

    proxy.release();
    let results = call.await.unwrap().unwrap_or_else(|error| panic!("{error}"));
    assert_eq!(results.len(), large_batch().len());
    assert!(results.iter().all(Result::is_ok), "{results:?}");
    let status = daemons.wait_for_exit(0).await;
    assert!(status.success(), "{status:?}");
}

#[test]
fn shutdown_drains_admin_socket() {
    simulate(async || {
        let mut daemons = Daemons::start(1);
        daemons.form().await;
        let (proxy, socket) = Proxy::to_socket(daemons.node(0).socket());
        let session = session_at(Endpoint::Unix(socket)).await;

        shut_down_during_request(&mut daemons, "admin", proxy, session).await;

        daemons.spawn(0);
        daemons.ready(0).await;
        let found = daemons.client(0).await.lookup(Lin::ROOT, &[Name::new("link-7".to_owned()).unwrap()], None).await;
        assert!(found.is_ok(), "{found:?}");
    });
}

#[test]
fn shutdown_drains_network_port() {
    simulate(async || {
        let mut daemons = Daemons::start(1);
        let made = daemons.form().await;
        let (proxy, port) = Proxy::to_port(daemons.node(0).port()).await;
        let session = session_at(endpoint_at(port, &made, Some(admin(&made)))).await;

        shut_down_during_request(&mut daemons, "network", proxy, session).await;
    });
}

#[test]
fn leader_drains_then_transfers_leadership() {
    simulate(async || {
        let mut daemons = Daemons::start(3);
        daemons.form().await;
        let term_before = daemons.ready(0).await.term;
        let leader = daemons.leader().await;
        let (proxy, socket) = Proxy::to_socket(daemons.node(leader).socket());
        let session = session_at(Endpoint::Unix(socket)).await;
        proxy.stall();
        let call = tokio::spawn(async move { session.execute(large_batch()).await });
        wait_for_request(&daemons, leader, "admin").await;

        daemons.node(leader).request_stop();
        daemons.line(leader, "rejecting new requests").await;
        assert!(!daemons.log(leader).contains("transferred leadership"), "draining comes first");
        proxy.release();

        call.await.unwrap().unwrap_or_else(|error| panic!("{error}"));
        assert!(daemons.wait_for_exit(leader).await.success());
        let line = daemons.line(leader, "transferred leadership").await;
        let term =
            line.split("term=").nth(1).and_then(|term| term.trim().parse::<u64>().ok()).expect("the line has the term");
        let after = daemons.ready((leader + 1) % 3).await;
        // The departing node saw its successor, so no election timeout elapsed.
        assert!(term_before < term && term <= after.term, "{term_before}, {line}, {}", after.term);
    });
}
