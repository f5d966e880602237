//! Floods of connections, sessions and requests. Attackers and victims share one address.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use testkit::cluster::{Cluster, eventually, free_ports};
use tokio::io::AsyncWriteExt as _;
use tokio::task::block_in_place;
use tower::ServiceExt as _;
use wire::data::{Body, Frame, Method as _};
use wire::{Connection, ErrorCode, Failure, v1};

use crate::access::Certificate;
use crate::support::write_random;

const MIB: u64 = 1 << 20;

fn metric(cluster: &Cluster, name: &str, limit: &str) -> u64 {
    cluster.nodes()[0].metric(&format!("holdfast_limit_{name}{{limit=\"{limit}\"}}")).unwrap()
}

/// Asserts that an admin and the client `laptop` can connect and write.
fn others_can_write(cluster: &Cluster, name: &str) {
    write_random(&cluster.path(name), 1 << 20);
    let cli = cluster.cli_without_cluster();
    cli.ok(&format!("fs put DIR/{name} /{name}"));
    cli.ok(&format!("--context laptop fs put DIR/{name} /{name}-2"));
}

/// Returns a cluster with the client `laptop`, and the certificate of a read-only client.
fn cluster_with_attacker(tables: &str) -> (Cluster, Certificate) {
    let cluster = Cluster::formed_with(1, tables).unwrap();
    cluster.cli_without_cluster().all_ok(&[
        "export create all / --no-root-squash",
        "fs mkdir /readable",
        "export create readable /readable --read-only",
        "user create laptop --role client --export all --run-as 0:0",
    ]);
    let attacker = Certificate::create(&cluster, "mallory", "--role client --export readable");
    (cluster, attacker)
}

#[test]
fn silent_connections_lock_nobody_out() {
    runtime::raise_open_files_limit();
    let [nfs, share, console] = free_ports(3).unwrap()[..] else { panic!("expected three ports") };
    let tables = [("nfs", nfs), ("share", share), ("console", console)];
    let tables: String = tables.map(|(name, port)| format!("[{name}]\nlisten = \"127.0.0.1:{port}\"\n")).concat();
    let (cluster, _) = cluster_with_attacker(&tables);
    let victim = Certificate::create(&cluster, "ada", "--role admin");
    let flood = |port, limit| {
        let silent: Vec<_> = (0..600).map(|_| TcpStream::connect(("127.0.0.1", port)).unwrap()).collect();
        eventually("the node to close some", || metric(&cluster, "exceeded_total", limit) > 0);
        silent
    };

    let silent = flood(cluster.nodes()[0].port(), "handshakes");
    assert!(metric(&cluster, "used", "handshakes") <= 512);
    // The CLI would retry until the handshakes time out.
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        victim.endpoint(0).connect().await.unwrap().cluster().status(v1::ClusterStatusRequest {}).await.unwrap();
    });
    drop(silent);

    let metrics = cluster.nodes()[0].metrics_port();
    for (port, limit) in
        [(share, "share_connections"), (console, "console_connections"), (metrics, "metrics_connections")]
    {
        let _silent = flood(port, limit);
        let mut victim = TcpStream::connect(("127.0.0.1", port)).unwrap();
        victim.write_all(b"GET / HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").unwrap();
        assert!(std::io::read_to_string(victim).unwrap().starts_with("HTTP/1.1 40"), "{limit}");
    }

    let mut silent = flood(nfs, "nfs_connections");
    assert_eq!(crate::nfs::client::Client::connect(nfs, 0).mount("/").unwrap_err(), "MNT3ERR_ACCES");
    assert!(metric(&cluster, "used", "nfs_connections") <= 256);
    silent[0].set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    assert_eq!(silent[0].read(&mut [0]).unwrap(), 0, "the oldest was closed");
}

async fn open_session(connection: &Connection) -> Result<u64, Failure> {
    Ok(connection.namespace().open_session(v1::OpenSessionRequest::default()).await?.into_inner().session)
}

#[tokio::test(flavor = "multi_thread")]
async fn user_gets_only_its_share_of_sessions_and_connections() {
    let (cluster, attacker) = cluster_with_attacker(
        "[limits]\nsessions = { per_user = 20, per_address = 30, total = 100 }\n\
         connections = { per_user = 8, per_address = 50, total = 100 }\n",
    );
    let connection = attacker.endpoint(0).connect().await.unwrap();
    let opened = futures::future::join_all((0..100).map(|_| open_session(&connection))).await;
    let sessions: Vec<_> = opened.iter().flatten().collect();
    assert_eq!(sessions.len(), 20);
    assert_eq!(open_session(&connection).await.unwrap_err().code.as_str(), "too_many_sessions");
    connection.namespace().close_session(v1::CloseSessionRequest { session: *sessions[0] }).await.unwrap();
    open_session(&connection).await.unwrap();

    let mut connections = Vec::new();
    for _ in 0..20 {
        connections.push(attacker.data_connection().await);
    }
    block_in_place(|| {
        eventually("13 connections to be closed", || metric(&cluster, "exceeded_total", "user_connections") == 13);
        others_can_write(&cluster, "file");
    });

    let accomplice = Certificate::create(&cluster, "eve", "--role client --export readable");
    let connection = accomplice.endpoint(0).connect().await.unwrap();
    let opened = futures::future::join_all((0..20).map(|_| open_session(&connection))).await;
    assert_eq!(opened.iter().flatten().count(), 10, "the address has 30");
    cluster.cli_without_cluster().ok("fs put DIR/file /by-the-admin");
}

/// Sends a short request with a list of 7 MB over gRPC and over a data connection, while its user has 4 MB left.
async fn decoded_request_is_charged(cluster: &Cluster, attacker: &Certificate) {
    let used = || metric(cluster, "used", "user_request_bytes");
    let block = v1::StoredBlock { stored: vec![0; 8_000_000].into(), ..Default::default() };
    let body = Body::encode(v1::ReplicateRequest { blocks: vec![block], ..Default::default() });
    let mut frame = Vec::new();
    Frame { path: v1::ReplicateRequest::PATH.to_owned(), body, ..Frame::default() }.write(&mut frame).await.unwrap();
    let mut stalled = attacker.data_connection().await;
    stalled.write_all(&frame[..1000]).await.unwrap();
    stalled.flush().await.unwrap();
    block_in_place(|| eventually("the stalled request to be charged", || used() >= 264_000_000));

    let used_by = Some(v1::BlockUse { offsets: vec![0; 900_000], ..Default::default() });
    let request = v1::FetchRequest { used_by, ..Default::default() };
    let channel = attacker.endpoint(0).connect().await.unwrap();
    let over_grpc = channel.blocks().fetch(request.clone()).await.unwrap_err();
    let mut connection = attacker.data_connection().await;
    let frame = Frame { path: v1::FetchRequest::PATH.to_owned(), body: Body::encode(request), ..Frame::default() };
    frame.write(&mut connection).await.unwrap();
    let response = Frame::read(&mut connection, 1000).await.unwrap();
    for refusal in [over_grpc, tonic::Status::from_header_map(&response.metadata).unwrap()] {
        assert_eq!(Failure::from(refusal).code, ErrorCode::OverLimit);
    }
}

/// Sends a request of empty changes over gRPC and over a data connection.
async fn request_that_would_expand_is_refused(attacker: &Certificate) {
    let request = v1::ExecuteRequest { changes: vec![v1::NumberedChange::default(); 100_000], ..Default::default() };
    let channel = attacker.endpoint(0).connect().await.unwrap();
    let over_grpc = channel.namespace().execute(request.clone()).await.unwrap_err();
    let mut connection = attacker.data_connection().await;
    let frame = Frame { path: v1::ExecuteRequest::PATH.to_owned(), body: Body::encode(request), ..Frame::default() };
    frame.write(&mut connection).await.unwrap();
    let response = Frame::read(&mut connection, 1000).await.unwrap();
    for refusal in [over_grpc, tonic::Status::from_header_map(&response.metadata).unwrap()] {
        assert!(refusal.message().contains("when decoded"), "{refusal:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unfinished_requests_hold_only_their_users_memory() {
    let (cluster, attacker) = cluster_with_attacker("");
    Box::pin(request_that_would_expand_is_refused(&attacker)).await;
    let used = || metric(&cluster, "used", "user_request_bytes");
    let refused = || metric(&cluster, "exceeded_total", "user_request_bytes");
    let length = 16_000_000_u32;

    let channel = attacker.channel().await;
    let mut calls = tokio::task::JoinSet::new();
    for _ in 0..40 {
        let start = [&[0][..], &length.to_be_bytes(), &[0; 1000]].concat();
        let frames = stream::iter([Ok::<_, tonic::Status>(http_body::Frame::data(start.into()))]);
        let body = tonic::body::Body::new(http_body_util::StreamBody::new(frames.chain(stream::pending())));
        let request = http::Request::post(v1::ReplicateRequest::PATH).header("content-type", "application/grpc");
        calls.spawn(channel.clone().oneshot(request.body(body).unwrap()));
    }
    // 16 fit into 256 MiB.
    for _ in 0..24 {
        let response = calls.join_next().await.unwrap().unwrap().unwrap();
        let failure = Failure::from(tonic::Status::from_header_map(response.headers()).unwrap());
        assert!(failure.code == ErrorCode::OverLimit && failure.is_transient(), "{failure:?}");
    }
    block_in_place(|| {
        assert!((240 * MIB..=256 * MIB).contains(&used()), "{}", used());
        others_can_write(&cluster, "first");
        assert_eq!(refused(), 24);
        drop(calls);
        eventually("the memory to be released", || used() == 0);
    });

    let block = v1::StoredBlock { stored: vec![0; length as usize].into(), ..Default::default() };
    let body = Body::encode(v1::ReplicateRequest { blocks: vec![block], ..Default::default() });
    let mut frame = Vec::new();
    Frame { path: v1::ReplicateRequest::PATH.to_owned(), body, ..Frame::default() }.write(&mut frame).await.unwrap();
    let mut connections = Vec::new();
    for _ in 0..40 {
        let mut connection = attacker.data_connection().await;
        connection.write_all(&frame[..1000]).await.unwrap();
        connection.flush().await.unwrap();
        connections.push(connection);
    }
    block_in_place(|| {
        eventually("24 more to be refused", || refused() == 48);
        assert!((240 * MIB..=256 * MIB).contains(&used()), "{}", used());
        others_can_write(&cluster, "second");
    });
    let mut connection = attacker.data_connection().await;
    connection.write_all(&frame).await.unwrap();
    connection.flush().await.unwrap();
    let response = Frame::read(&mut connection, 1000).await.unwrap();
    assert_eq!(Failure::from(tonic::Status::from_header_map(&response.metadata).unwrap()).code, ErrorCode::OverLimit);
    Box::pin(decoded_request_is_charged(&cluster, &attacker)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unread_responses_hold_only_their_users_memory() {
    let (cluster, attacker) =
        cluster_with_attacker("[limits]\nrequest_mib = { per_user = 64, per_address = 512, total = 1024 }\n");
    write_random(&cluster.path("large"), 32 << 20);
    cluster.cli_without_cluster().ok("fs put DIR/large /readable/large");
    let mut files = v1::files_client::FilesClient::new(attacker.channel().await);
    let mut unread = Vec::new();
    for _ in 0..40 {
        let request = v1::ReadFileRequest { path: "/large".into(), ..Default::default() };
        unread.push(files.read(request).await.map_err(|status| Failure::from(status).code));
    }
    assert!(unread.iter().any(Result::is_ok), "{unread:?}");
    assert!(unread.iter().any(|result| result.as_ref().is_err_and(|code| *code == ErrorCode::OverLimit)));
    assert!(metric(&cluster, "used", "user_request_bytes") <= 64 * MIB);
    block_in_place(|| others_can_write(&cluster, "file"));
}
