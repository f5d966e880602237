//! Full disks: errors are reported, acknowledged data survives, and deletion still works.

use std::convert::Infallible;

use client::{Client, ClientError, Session};
use testkit::SmallDisk;
use types::{Change, Create, ErrorKind, Lin, Name, Removal};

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
    // The refused file has several puts, of which one may have fit.
    let is_cleared = || async {
        let stored = client.status().await.unwrap().nodes[0].block_bytes;
        let of_files = files * (FILE_LENGTH as u64 + (16 << 10));
        if stored <= of_files { Ok(()) } else { Err(format!("{stored} bytes are stored for {files} files")) }
    };
    daemons.until("the blocks of the refused file are deleted", is_cleared).await;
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
    assert!(message.contains("free some space on that disk"), "{message}");
    session.pin_snapshot(snapshot, "restore").await.expect("snapshots can be read");
    assert!(get_at(&client, find(&client, "0").await, Some(snapshot)).await.unwrap() == content(0, FILE_LENGTH));
    session.unpin_snapshot(snapshot).await.unwrap();
    client.delete_snapshot(snapshot).await.expect("snapshots can be deleted");
    remove(&session, 0).await.expect("files can be removed");
    assert_readable(&client, 1..files).await;

    // Once Raft cannot write either, the process exits. Its log has up to 256 KiB allocated, which large entries use up soon.
    let name = Name::new("x".repeat(250)).expect("a name");
    let absent = Change::Remove { parent: Lin::ROOT, name, expect: Removal::NotDirectory };
    let removing = async {
        loop {
            // Take the space that deleted blocks have freed.
            disk.fill_until_free(0);
            let _not_found = session.execute(vec![absent.clone(); 32]).await;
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
    // The refused changes have grown the metadata, and its copy has taken as much again.
    remove(&session, 1).await.unwrap();
    let again = || async { try_put(&session, 0).await.map_err(|error| error.to_string()) };
    daemons.until("writes succeed again", again).await;
}
