//! Full disks: errors are reported, acknowledged data survives, and deletion still works.

use std::convert::Infallible;

use client::{Client, ClientError, Session};
use testkit::SmallDisk;
use types::{Create, ErrorKind, Lin, Name};

use crate::harness::{self, Daemons, content, find, get, get_at, new_file, small};

const FILE_LENGTH: usize = 4 << 20;

async fn try_put(session: &Session, number: u64) -> Result<(), ClientError> {
    let name = Name::new(number.to_string()).expect("a name");
    let mut writer = session.write_file(Create::new(Lin::ROOT, name, new_file()));
    writer.write(0, &content(number, FILE_LENGTH)).await?;
    writer.finish().await.map(drop)
}

/// Writes files until one fails, and returns their count and the error.
async fn fill(session: &Session, most: u64) -> (u64, ClientError) {
    for number in 0..most {
        if let Err(error) = try_put(session, number).await {
            return (number, error);
        }
    }
    panic!("all {most} files fit");
}

async fn remove(session: &Session, number: u64) -> Result<(), ClientError> {
    harness::remove(session, &number.to_string()).await
}

async fn assert_readable(client: &Client, numbers: std::ops::Range<u64>) {
    for number in numbers {
        assert!(get(client, &number.to_string()).await.unwrap() == content(number, FILE_LENGTH), "file {number}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn full_volumes_reject_only_block_writes() {
    let daemons = Daemons::start_with(3, "[blocks]\nreserve_mib = 1\ncapacity_mib = 32\n");
    daemons.form().await;
    let client = daemons.client(1).await;
    let session = client.open_session("test").await.unwrap();

    let (files, error) = fill(&session, 9).await;
    assert_eq!(error.kind(), ErrorKind::NoSpace, "{error}");
    assert_readable(&client, 0..files).await;
    session.create_small_files(vec![small("small", b"in the inode")]).await.unwrap();
    let status = client.status().await.unwrap();
    for node in &status.nodes {
        assert_eq!(node.capacity_bytes, 32 << 20);
        assert!(node.free_bytes < FILE_LENGTH as u64, "{node:?}");
        assert!(node.free_bytes + node.block_bytes <= node.capacity_bytes, "{node:?}");
    }

    remove(&session, 0).await.unwrap();
    let has_space = || async {
        let status = client.status().await.map_err(|error| error.to_string())?;
        let enough = status.nodes.iter().all(|node| node.free_bytes > FILE_LENGTH as u64 + (64 << 10));
        if enough { Ok(()) } else { Err(format!("{status:?}")) }
    };
    daemons.until("the removed file's space is freed", has_space).await;
    try_put(&session, 0).await.unwrap();
    assert_readable(&client, 0..files).await;
}

/// The session stays open, as that of a mount does, and its lease is too long for a keepalive or a quarantine to help.
#[tokio::test(flavor = "multi_thread")]
async fn failed_write_returns_its_space_while_its_session_lives() {
    let daemons = Daemons::start_with(1, "[blocks]\nreserve_mib = 1\ncapacity_mib = 24\n");
    daemons.form().await;
    let client = daemons.client(0).await;
    let session = client.open_session("test").await.unwrap();
    try_put(&session, 0).await.unwrap();
    let stored = || async { client.status().await.unwrap().nodes[0].block_bytes };
    let before = stored().await;

    let mut writer = session.write_file(Create::new(Lin::ROOT, Name::new("large").unwrap(), new_file()));
    let written = async move {
        writer.write(0, &content(9, 32 << 20)).await?;
        writer.finish().await.map(drop)
    };
    assert_eq!(Box::pin(written).await.unwrap_err().kind(), ErrorKind::NoSpace);
    let is_released = || async {
        let now = stored().await;
        if now == before { Ok(()) } else { Err(format!("{now} bytes, not {before}")) }
    };
    daemons.until("the failed write is released", is_released).await;
    try_put(&session, 1).await.unwrap();
    assert_readable(&client, 0..2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn full_data_directory_rejects_changes_only_without_a_majority_with_space() {
    const ENOUGH: &str = "[metadata]\nreserve_mib = 1\n";
    const TOO_LITTLE: &str = "[metadata]\nreserve_mib = 1000000000\n";
    let mut daemons = Daemons::start_with(3, ENOUGH);
    daemons.form().await;
    for (number, expected) in [(0, None), (1, Some(ErrorKind::NoSpace))] {
        daemons.kill(number);
        daemons.reconfigure(number, ENOUGH, TOO_LITTLE);
        daemons.spawn(number);
        daemons.line(number, "free space for metadata crossed the reserve").await;
        daemons.line(number, "postponed the scrub of the metadata").await;
        let session = daemons.client(0).await.open_session("test").await.unwrap();
        // Nodes learn of each other's space with the next heartbeat.
        let has_expected_result = || async {
            let file = client::SmallFile { replace: true, ..small("file", b"data") };
            let error = session.create_small_files(vec![file]).await.err();
            if error.as_ref().map(ClientError::kind) == expected { Ok(()) } else { Err(format!("{error:?}")) }
        };
        daemons.until("the full node accepts or rejects a change", has_expected_result).await;
    }
}

async fn never_ending(work: impl Future<Output = Infallible>) -> Infallible {
    work.await
}

#[tokio::test(flavor = "multi_thread")]
async fn node_recovers_from_full_disk_without_loss() {
    let limits = "[blocks]\nreserve_mib = 96\n[metadata]\nreserve_mib = 48\n";
    let mut daemons = Daemons::prepare(1, limits);
    let Some(disk) = SmallDisk::mount(&daemons.home(0).join("disk"), 192) else {
        return testkit::skip("cannot mount a small disk on this machine");
    };
    daemons.node_mut(0).run_through(&format!("nsenter --mount=/proc/{}/ns/mnt", disk.pid()));
    daemons.spawn(0);
    daemons.form().await;
    let client = daemons.client(0).await;
    let session = client.open_session("test").await.unwrap();

    let (files, error) = fill(&session, 48).await;
    assert_eq!(error.kind(), ErrorKind::NoSpace, "{error}");
    assert!(disk.free() >= 90 << 20, "the reserve is untouched: {} bytes are free", disk.free());
    session.create_small_files(vec![small("metadata", b"still fits")]).await.unwrap();

    let snapshot = client.create_snapshot("before").await.unwrap().id;
    // Another process fills the disk.
    disk.fill_until_free(24 << 20);
    let rejected = || async {
        match session.create_small_files(vec![small("too much", b"")]).await {
            Err(error) if error.kind() == ErrorKind::NoSpace => Ok(error.to_string()),
            other => Err(format!("{other:?}")),
        }
    };
    let message = daemons.until("metadata changes are rejected", rejected).await;
    assert!(message.contains("remove files"), "{message}");
    session.pin_snapshot(snapshot, "restore").await.expect("snapshots can be read");
    assert!(get_at(&client, find(&client, "0").await, Some(snapshot)).await.unwrap() == content(0, FILE_LENGTH));
    session.unpin_snapshot(snapshot).await.unwrap();
    client.delete_snapshot(snapshot).await.expect("snapshots can be deleted");
    remove(&session, 0).await.expect("files can be removed");
    assert_readable(&client, 1..files).await;

    // Once Raft cannot write either, the process exits.
    let removing = async {
        loop {
            // Take the space that deleted blocks have freed.
            disk.fill_until_free(0);
            let _not_found = remove(&session, files).await;
        }
    };
    let ended = tokio::select! {
        ended = daemons.wait_for_exit(0) => ended,
        never = never_ending(removing) => match never {},
    };
    assert!(!ended.success(), "{ended:?}");
    disk.remove_filler();
    daemons.spawn(0);
    daemons.ready(0).await;
    let client = daemons.client(0).await;
    assert_readable(&client, 1..files).await;
    assert_eq!(get(&client, "metadata").await.unwrap(), b"still fits");
    assert!(get(&client, "0").await.is_err(), "a removed file stays removed");
    let session = client.open_session("test").await.unwrap();
    let again = || async { try_put(&session, 0).await.map_err(|error| error.to_string()) };
    daemons.until("writes succeed again", again).await;
}
