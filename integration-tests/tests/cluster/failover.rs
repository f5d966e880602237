//! Client failover when the connected node dies.

use std::fs;
use std::io::{Read, Write};
use std::process::Stdio;

use testkit::cluster::{Cli, Cluster};

/// Returns a three-node cluster and a CLI whose context lists all nodes, node 1 first.
fn cluster() -> (Cluster, Cli) {
    let cluster = Cluster::formed(3).unwrap();
    let cli = cluster.cli_without_cluster().clone();
    cli.ok("cluster status");
    let context = cli.json("context list");
    assert_eq!(context["endpoints"].as_array().map(Vec::len), Some(3), "{context}");
    (cluster, cli)
}

/// Returns well over the three requests of 8 MiB that a client has in flight.
fn bytes() -> Vec<u8> {
    testkit::noise(0, 45_000_000)
}

#[test]
fn put_survives_loss_of_the_connected_node() {
    let (mut cluster, cli) = cluster();
    let bytes = bytes();
    let (first, second) = bytes.split_at(bytes.len() * 2 / 3);
    let mut put = cli.command("fs put - /file");
    let mut put = put.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    let mut input = put.stdin.take().unwrap();
    // The pipe and the CLI buffer only a few MiB, so some blocks are stored by the time this returns.
    input.write_all(first).unwrap();

    cluster.node(1).kill().unwrap();

    input.write_all(second).unwrap();
    drop(input);
    let output = put.wait_with_output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert!(cli.bytes("fs cat /file") == bytes);
}

#[test]
fn read_survives_loss_of_the_connected_node() {
    let (mut cluster, cli) = cluster();
    let bytes = bytes();
    fs::write(cluster.path("file"), &bytes).unwrap();
    cli.ok(&["fs", "put", &cluster.path("file").display().to_string(), "/file"]);
    let mut cat = cli.command("fs cat /file");
    let mut cat = cat.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut read = vec![0; 1_000_000];
    // The pipe is not drained, so only the read-ahead has left the cluster.
    cat.stdout.as_mut().unwrap().read_exact(&mut read).unwrap();

    cluster.node(1).kill().unwrap();

    let output = cat.wait_with_output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    read.extend(output.stdout);
    assert!(read == bytes);
}
