//! Floods of connections, sessions and requests. Attackers and victims share one address.

use std::io::{Read as _, Write as _};
use std::net::SocketAddr;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use sim::cluster::{Cli, Cluster, Runtime, TcpStream, eventually, free_ports, simulate, world};
use tokio::io::AsyncWriteExt as _;
use tokio::task::JoinSet;
use tower::ServiceExt as _;
use wire::data::{Body, Frame, Method as _};
use wire::{Connection, ErrorCode, Failure, v1};

use crate::support::{Certificate, write_random};

const MIB: u64 = 1 << 20;

fn metric(cluster: &Cluster, name: &str, limit: &str) -> u64 {
    cluster.nodes()[0].metric(&format!("holdfast_limit_{name}{{limit=\"{limit}\"}}")).unwrap()
}

/// Returns a CLI on the machine of the node, where the attackers run too.
fn local_cli(cluster: &Cluster) -> Cli {
    Cli::without_socket(&world(), cluster.nodes()[0].machine())
}

/// Asserts that an admin and the client `laptop` can connect and write.
fn others_can_write(cluster: &Cluster, name: &str) {
    write_random(&cluster.path(name), 1 << 20);
    let cli = local_cli(cluster);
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
    simulate(|| {
        let [nfs, share, console] = free_ports(3).unwrap()[..] else { panic!("expected three ports") };
        let tables = [("nfs", nfs), ("share", share), ("console", console)];
        let tables: String = tables.map(|(name, port)| format!("[{name}]\nlisten = \"127.0.0.1:{port}\"\n")).concat();
        let (cluster, _) = cluster_with_attacker(&tables);
        let victim = Certificate::create(&cluster, "ada", "--role admin");
        let loopback = |port| SocketAddr::from(([127, 0, 0, 1], port));
        let flood = |address: SocketAddr, limit| {
            let silent: Vec<_> = (0..600).map(|_| TcpStream::connect(address).unwrap()).collect();
            eventually("the node to close some", || metric(&cluster, "exceeded_total", limit) > 0);
            silent
        };

        let silent = flood(cluster.nodes()[0].address(), "handshakes");
        assert!(metric(&cluster, "used", "handshakes") <= 512);
        // The CLI would retry until the handshakes time out.
        Runtime::new().unwrap().block_on(async {
            victim.endpoint(0).connect().await.unwrap().cluster().status(v1::ClusterStatusRequest {}).await.unwrap();
        });
        drop(silent);

        let metrics = cluster.nodes()[0].metrics_port();
        for (port, limit) in
            [(share, "share_connections"), (console, "console_connections"), (metrics, "metrics_connections")]
        {
            let _silent = flood(loopback(port), limit);
            let mut victim = TcpStream::connect(("127.0.0.1", port)).unwrap();
            victim.write_all(b"GET / HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").unwrap();
            assert!(std::io::read_to_string(victim).unwrap().starts_with("HTTP/1.1 40"), "{limit}");
        }

        let mut silent = flood(loopback(nfs), "nfs_connections");
        assert_eq!(crate::nfs::client::Client::connect(nfs, 0).mount("/").unwrap_err(), "MNT3ERR_ACCES");
        assert!(metric(&cluster, "used", "nfs_connections") <= 256);
        silent[0].set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        assert_eq!(silent[0].read(&mut [0]).unwrap(), 0, "the oldest was closed");
    });
}

async fn open_session(connection: &Connection) -> Result<u64, Failure> {
    Ok(connection.namespace().open_session(v1::OpenSessionRequest::default()).await?.into_inner().session)
}

#[test]
fn user_gets_only_its_share_of_sessions_and_connections() {
    simulate(|| {
        let (cluster, attacker) = cluster_with_attacker(
            "[limits]\nsessions = { per_user = 20, per_address = 30, total = 100 }\n\
         connections = { per_user = 8, per_address = 50, total = 100 }\n",
        );
        let runtime = Runtime::new().unwrap();
        let connection = runtime.block_on(attacker.endpoint(0).connect()).unwrap();
        let opened = runtime.block_on(futures::future::join_all((0..100).map(|_| open_session(&connection))));
        let sessions: Vec<_> = opened.iter().flatten().collect();
        assert_eq!(sessions.len(), 20);
        assert_eq!(runtime.block_on(open_session(&connection)).unwrap_err().code.as_str(), "too_many_sessions");
        runtime
            .block_on(connection.namespace().close_session(v1::CloseSessionRequest { session: *sessions[0] }))
            .unwrap();
        runtime.block_on(open_session(&connection)).unwrap();

        let mut connections = Vec::new();
        for _ in 0..20 {
            connections.push(runtime.block_on(attacker.data_connection()));
        }
        eventually("13 connections to be closed", || metric(&cluster, "exceeded_total", "user_connections") == 13);
        others_can_write(&cluster, "file");

        let accomplice = Certificate::create(&cluster, "eve", "--role client --export readable");
        let connection = runtime.block_on(accomplice.endpoint(0).connect()).unwrap();
        let opened = runtime.block_on(futures::future::join_all((0..20).map(|_| open_session(&connection))));
        assert_eq!(opened.iter().flatten().count(), 10, "the address has 30");
        local_cli(&cluster).ok("fs put DIR/file /by-the-admin");
    });
}

/// Sends a short request with a list of 7 MB over gRPC and over a data connection, while its user has 4 MB left.
fn decoded_request_is_charged(runtime: &Runtime, cluster: &Cluster, attacker: &Certificate) {
    let used = || metric(cluster, "used", "user_request_bytes");
    let block = v1::StoredBlock { stored: vec![0; 8_000_000].into(), ..Default::default() };
    let body = Body::encode(v1::ReplicateRequest { blocks: vec![block], ..Default::default() });
    let mut frame = Vec::new();
    runtime
        .block_on(Frame { path: v1::ReplicateRequest::PATH.to_owned(), body, ..Frame::default() }.write(&mut frame))
        .unwrap();
    let mut stalled = runtime.block_on(attacker.data_connection());
    runtime.block_on(stalled.write_all(&frame[..1000])).unwrap();
    runtime.block_on(stalled.flush()).unwrap();
    eventually("the stalled request to be charged", || used() >= 264_000_000);

    let used_by = Some(v1::BlockUse { offsets: vec![0; 900_000], ..Default::default() });
    let request = v1::FetchRequest { used_by, ..Default::default() };
    let channel = runtime.block_on(attacker.endpoint(0).connect()).unwrap();
    let over_grpc = runtime.block_on(channel.blocks().fetch(request.clone())).unwrap_err();
    let mut connection = runtime.block_on(attacker.data_connection());
    let frame = Frame { path: v1::FetchRequest::PATH.to_owned(), body: Body::encode(request), ..Frame::default() };
    runtime.block_on(frame.write(&mut connection)).unwrap();
    let response = runtime.block_on(Frame::read(&mut connection, 1000)).unwrap();
    for refusal in [over_grpc, tonic::Status::from_header_map(&response.metadata).unwrap()] {
        assert_eq!(Failure::from(refusal).code, ErrorCode::OverLimit);
    }
}

/// Sends a request of empty changes over gRPC and over a data connection.
fn request_that_would_expand_is_refused(runtime: &Runtime, attacker: &Certificate) {
    let request = v1::ExecuteRequest { changes: vec![v1::NumberedChange::default(); 100_000], ..Default::default() };
    let channel = runtime.block_on(attacker.endpoint(0).connect()).unwrap();
    let over_grpc = runtime.block_on(channel.namespace().execute(request.clone())).unwrap_err();
    let mut connection = runtime.block_on(attacker.data_connection());
    let frame = Frame { path: v1::ExecuteRequest::PATH.to_owned(), body: Body::encode(request), ..Frame::default() };
    runtime.block_on(frame.write(&mut connection)).unwrap();
    let response = runtime.block_on(Frame::read(&mut connection, 1000)).unwrap();
    for refusal in [over_grpc, tonic::Status::from_header_map(&response.metadata).unwrap()] {
        assert!(refusal.message().contains("when decoded"), "{refusal:?}");
    }
}

#[test]
fn unfinished_requests_hold_only_their_users_memory() {
    simulate(|| {
        let (cluster, attacker) = cluster_with_attacker("");
        let runtime = Runtime::new().unwrap();
        request_that_would_expand_is_refused(&runtime, &attacker);
        let used = || metric(&cluster, "used", "user_request_bytes");
        let refused = || metric(&cluster, "exceeded_total", "user_request_bytes");
        let length = 16_000_000_u32;

        let channel = runtime.block_on(attacker.channel());
        let mut calls = Vec::new();
        for _ in 0..40 {
            let start = [&[0][..], &length.to_be_bytes(), &[0; 1000]].concat();
            let frames = stream::iter([Ok::<_, tonic::Status>(http_body::Frame::data(start.into()))]);
            let body = tonic::body::Body::new(http_body_util::StreamBody::new(frames.chain(stream::pending())));
            let request = http::Request::post(v1::ReplicateRequest::PATH).header("content-type", "application/grpc");
            calls.push(channel.clone().oneshot(request.body(body).unwrap()));
        }
        let mut calls = runtime.block_on(async { JoinSet::from_iter(calls) });
        // 16 fit into 256 MiB.
        for _ in 0..24 {
            let response = runtime.block_on(calls.join_next()).unwrap().unwrap().unwrap();
            let failure = Failure::from(tonic::Status::from_header_map(response.headers()).unwrap());
            assert!(failure.code == ErrorCode::OverLimit && failure.is_transient(), "{failure:?}");
        }
        assert!((240 * MIB..=256 * MIB).contains(&used()), "{}", used());
        others_can_write(&cluster, "first");
        assert_eq!(refused(), 24);
        drop(calls);
        eventually("the memory to be released", || used() == 0);

        // These blocks count with their buffers of 14 MiB and 1.25 MiB, which is about as much as before.
        let block = |length: usize| v1::StoredBlock { stored: vec![0; length].into(), ..Default::default() };
        let blocks = vec![block(13_000_000), block(1_100_000)];
        let body = Body::encode(v1::ReplicateRequest { blocks, ..Default::default() });
        let mut frame = Vec::new();
        runtime
            .block_on(Frame { path: v1::ReplicateRequest::PATH.to_owned(), body, ..Frame::default() }.write(&mut frame))
            .unwrap();
        let mut connections = Vec::new();
        for _ in 0..40 {
            let mut connection = runtime.block_on(attacker.data_connection());
            runtime.block_on(connection.write_all(&frame[..1000])).unwrap();
            runtime.block_on(connection.flush()).unwrap();
            connections.push(connection);
        }
        eventually("24 more to be refused", || refused() == 48);
        assert!((240 * MIB..=256 * MIB).contains(&used()), "{}", used());
        others_can_write(&cluster, "second");
        let mut connection = runtime.block_on(attacker.data_connection());
        runtime.block_on(connection.write_all(&frame)).unwrap();
        runtime.block_on(connection.flush()).unwrap();
        let response = runtime.block_on(Frame::read(&mut connection, 1000)).unwrap();
        assert_eq!(
            Failure::from(tonic::Status::from_header_map(&response.metadata).unwrap()).code,
            ErrorCode::OverLimit
        );
        decoded_request_is_charged(&runtime, &cluster, &attacker);
    });
}

#[test]
fn unread_responses_hold_only_their_users_memory() {
    simulate(|| {
        let (cluster, attacker) =
            cluster_with_attacker("[limits]\nrequest_mib = { per_user = 64, per_address = 512, total = 1024 }\n");
        write_random(&cluster.path("large"), 32 << 20);
        cluster.cli_without_cluster().ok("fs put DIR/large /readable/large");
        let runtime = Runtime::new().unwrap();
        let mut files = v1::files_client::FilesClient::new(runtime.block_on(attacker.channel()));
        let mut unread = Vec::new();
        for _ in 0..40 {
            let request = v1::ReadFileRequest { path: "/large".into(), ..Default::default() };
            unread.push(runtime.block_on(files.read(request)).map_err(|status| Failure::from(status).code));
        }
        assert!(unread.iter().any(Result::is_ok), "{unread:?}");
        assert!(unread.iter().any(|result| result.as_ref().is_err_and(|code| *code == ErrorCode::OverLimit)));
        assert!(metric(&cluster, "used", "user_request_bytes") <= 64 * MIB);
        others_can_write(&cluster, "file");
    });
}
