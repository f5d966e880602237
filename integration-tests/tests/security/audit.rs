//! What the audit log records, what a flood does to it, and its copy to syslog.

use std::io::{BufRead, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use serde_json::Value;
use testkit::cluster::{Cluster, eventually, free_ports};
use wire::{Endpoint, ErrorCode, Failure, v1};

use crate::access::Certificate;

const TIMEOUT: Option<Duration> = Some(Duration::from_secs(60));

fn records(cluster: &Cluster) -> Vec<Value> {
    cluster.cli(1).rows("audit --limit 1024")
}

/// Returns the number of events with an action, a resource and a kind of principal.
fn count(records: &[Value], action: &str, resource: &str, role: &str) -> u64 {
    let is_match = |record: &&Value| {
        record["action"] == action && record["resource"] == resource && !record["principal"][role].is_null()
    };
    records.iter().filter(is_match).map(|record| record["count"].as_u64().unwrap()).sum()
}

fn get(port: u16, path: &str) -> String {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
    write!(stream, "GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").unwrap();
    std::io::read_to_string(stream).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn denials_and_logins_are_recorded() {
    let [nfs, console] = free_ports(2).unwrap()[..] else { panic!("expected two ports") };
    let tables = format!("[nfs]\nlisten = \"127.0.0.1:{nfs}\"\n[console]\nlisten = \"127.0.0.1:{console}\"\n");
    let cluster = Cluster::formed_with(1, &tables).unwrap();
    let cli = cluster.cli_without_cluster();
    cli.all_ok(&[
        "fs mkdir /home",
        "export create home /home --read-only",
        "user create laptop --role client --export home",
        "user create vera --role viewer",
        "fsck",
    ]);
    for denied in
        ["--context vera user list", "--context laptop fs mkdir /new", "--context laptop fs --export other ls /"]
    {
        cli.exits(5, denied);
    }
    let link = cli.ok("--context vera console");
    let path = &link.trim()[link.find("/login").unwrap()..];
    assert!(get(console, path).starts_with("HTTP/1.1 303"));
    assert!(get(console, path).starts_with("HTTP/1.1 401"));
    crate::nfs::client::Client::connect(nfs, 0).mount("/home").unwrap_err();

    let certificate = Certificate::create(&cluster, "mallory", "--role client --export home");
    let mallory = certificate.endpoint(0).connect().await.unwrap();
    let root = v1::ReadDirectoryRequest { lin: types::Lin::ROOT.0, ..Default::default() };
    assert_eq!(Failure::from(mallory.namespace().read_directory(root).await.unwrap_err()).code.as_str(), "no_inode");
    cli.ok("user revoke mallory");
    mallory.namespace().stat_fs(v1::StatFsRequest::default()).await.unwrap_err();

    let Endpoint::Tcp { address, mut tls } = certificate.endpoint(0) else { panic!("not a network endpoint") };
    tls.identity = None;
    let anonymous = Endpoint::Tcp { address: address.clone(), tls: tls.clone() }.connect().await.unwrap();
    anonymous.enrolment().join(wire::peer::JoinRequest::default()).await.unwrap_err();
    let forged = rcgen::generate_simple_self_signed(["ada".to_owned()]).unwrap();
    tls.identity = Some(wire::Identity::new(forged.cert.pem(), forged.signing_key.serialize_pem().into()));
    if let Ok(forger) = (Endpoint::Tcp { address, tls }).connect().await {
        forger.cluster().status(v1::ClusterStatusRequest {}).await.unwrap_err();
    }

    // A viewer's listing does not hasten the commits.
    let list = || cli.rows("--context vera audit --limit 1024");
    eventually("the handshake to be recorded", || count(&list(), "access.deny", "TLS handshake", "anonymous") > 0);
    let log = records(&cluster);
    for (action, resource, role) in [
        ("cluster.fsck", "Cluster/Fsck", "admin"),
        ("access.deny", "Users/List", "viewer"),
        ("access.deny", "Namespace/Execute", "client"),
        ("access.deny", "Exports/Attach", "client"),
        ("console.link", "Console/CreateLink", "viewer"),
        ("console.login", "console", "viewer"),
        ("console.login", "console", "anonymous"),
        ("access.deny", "NFS export home", "anonymous"),
        ("access.deny", "Namespace/ReadDirectory", "client"),
        ("access.deny", "Namespace/StatFs", "client"),
        ("access.deny", "Enrolment/Join", "anonymous"),
    ] {
        assert_eq!(count(&log, action, resource, role), 1, "{action} {resource} {role}: {}", cli.ok("audit"));
    }
    let denial = log.iter().find(|record| record["resource"] == "Users/List").unwrap();
    assert_eq!(denial["address"], "127.0.0.1");
    assert!(denial["error"]["message"].as_str().unwrap().contains("may not call"), "{denial}");
}

#[tokio::test(flavor = "multi_thread")]
async fn flood_is_counted_and_displaces_nothing() {
    const CALLS: u64 = 2000;
    let cluster = Cluster::formed_with(1, "[limits]\nactions_per_hour = 20\n").unwrap();
    cluster.cli(1).ok("export create all / --read-only");
    let certificate = Certificate::create(&cluster, "mallory", "--role client --export all");
    let mallory = certificate.endpoint(0).connect().await.unwrap();
    let before = records(&cluster);

    let key = rcgen::KeyPair::generate().unwrap();
    let certificate_request_pem = rcgen::CertificateParams::default().serialize_request(&key).unwrap().pem().unwrap();
    let renewal = v1::RenewUserRequest { certificate_request_pem, ..Default::default() };
    let mut renewed = 0;
    for _ in 0..200 {
        match mallory.users().renew(renewal.clone()).await {
            Ok(_) => renewed += 1,
            Err(status) => assert_eq!(Failure::from(status).code, ErrorCode::OverLimit),
        }
    }
    assert!((5..=7).contains(&renewed), "{renewed}");
    let denied = async |_| drop(mallory.users().list(v1::ListUsersRequest::default()).await.unwrap_err());
    stream::iter(0..CALLS).for_each_concurrent(32, denied).await;

    let log = records(&cluster);
    assert_eq!(count(&log, "access.deny", "Users/List", "client"), CALLS);
    assert_eq!(count(&log, "access.deny", "Users/Renew", "client"), 200 - renewed);
    assert!(log.ends_with(&before) && log.len() < before.len() + 30, "{} records", log.len());
    let revisions = log[0]["revision"].as_u64().unwrap() - before[0]["revision"].as_u64().unwrap();
    assert!(revisions < CALLS / 4, "the flood took {revisions} operations");
}

/// Returns the messages up to the creation of a snapshot.
fn until_snapshot(name: &str, mut receive: impl FnMut() -> String) -> Vec<String> {
    let wanted = format!("action=snapshot.create resource=\"{name}\" count=1 result=ok");
    let mut messages = vec![receive()];
    while !messages.last().unwrap().ends_with(&wanted) {
        messages.push(receive());
    }
    messages
}

fn receive_datagram(receive: impl FnOnce(&mut [u8]) -> std::io::Result<usize>) -> String {
    let mut buffer = [0; 8192];
    let length = receive(&mut buffer).unwrap();
    String::from_utf8(buffer[..length].to_vec()).unwrap()
}

fn receive_counted(stream: &mut impl BufRead) -> String {
    let mut length = Vec::new();
    stream.read_until(b' ', &mut length).unwrap();
    std::io::read_to_string(stream.take(String::from_utf8(length).unwrap().trim().parse().unwrap())).unwrap()
}

#[test]
fn syslog_gets_every_record_over_each_transport() {
    let dir = tempfile::tempdir().unwrap();
    let unix = UnixDatagram::bind(dir.path().join("log")).unwrap();
    unix.set_read_timeout(TIMEOUT).unwrap();
    let udp = UdpSocket::bind("127.0.0.1:0").unwrap();
    udp.set_read_timeout(TIMEOUT).unwrap();
    let tcp_port = free_ports(1).unwrap()[0];
    let targets = [
        format!("unix://{}/log", dir.path().display()),
        format!("udp://{}", udp.local_addr().unwrap()),
        format!("tcp://127.0.0.1:{tcp_port}"),
    ];
    let configure = |node: &mut testkit::cluster::Daemon| {
        node.configure(&format!("[audit]\nsyslog = \"{}\"\n", targets[node.number() - 1])).unwrap();
    };
    let mut cluster = Cluster::start_prepared(3, configure).unwrap();
    cluster.form().unwrap();
    let cli = cluster.cli(1);
    cli.ok("user create vera --role viewer");
    cluster.cli_without_cluster().exits(5, "--context vera user list");
    eventually("the denial to be recorded", || count(&records(&cluster), "access.deny", "Users/List", "viewer") == 1);
    cli.ok("snapshot create monday");

    // This receiver has been down so far.
    eventually("the failure to show", || cluster.nodes()[2].metric("holdfast_audit_syslog_failing") == Some(1));
    let tcp = TcpListener::bind(("127.0.0.1", tcp_port)).unwrap();
    let accept = || {
        let (stream, _) = tcp.accept().unwrap();
        stream.set_read_timeout(TIMEOUT).unwrap();
        BufReader::new(stream)
    };
    let mut stream = accept();
    let log = records(&cluster);
    let expected: Vec<_> = log.iter().rev().map(|record| format!("revision={} ", record["revision"])).collect();
    for messages in [
        until_snapshot("monday", || receive_datagram(|buffer| unix.recv(buffer))),
        until_snapshot("monday", || receive_datagram(|buffer| udp.recv(buffer))),
        until_snapshot("monday", || receive_counted(&mut stream)),
    ] {
        assert!(messages.iter().zip(&expected).all(|(message, revision)| message.contains(revision)), "{messages:#?}");
        let denial =
            messages.iter().find(|message| message.contains("principal=\"viewer vera from 127.0.0.1\"")).unwrap();
        let header: Vec<_> = denial.splitn(8, ' ').collect();
        assert_eq!([header[0], header[3], header[5]], ["<108>1", "holdfast", "access.deny"]);
        header[1].parse::<jiff::Timestamp>().unwrap();
    }

    eventually("the position to be stored", || cluster.nodes()[2].metric("holdfast_audit_syslog_failing") == Some(0));
    cluster.node(3).kill().unwrap();
    cli.ok("snapshot create tuesday");
    cluster.node(3).start().unwrap();
    let mut stream = accept();
    let messages = until_snapshot("tuesday", || receive_counted(&mut stream));
    assert!(!messages.iter().any(|message| message.contains("monday")), "{messages:#?}");
}
