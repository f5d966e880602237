//! The audit log's copy to syslog.

use std::io::{BufRead, BufReader, Read as _};
use std::net::{TcpListener, UdpSocket};
use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use serde_json::Value;
use testkit::cluster::{Cluster, eventually, free_ports};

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
