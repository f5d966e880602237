//! Full volumes and data directories: errors are reported, acknowledged data survives, and deletion still works.

use client::{Client, ClientError, Session};
use types::{Create, ErrorKind, Lin, Name};

use crate::harness::{self, Daemons, content, get, new_file, simulate, small};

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

#[test]
fn full_volumes_reject_only_block_writes() {
    simulate(async || {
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
    });
}

/// The session stays open, as that of a mount does, and its lease is too long for a keepalive or a quarantine to help.
#[test]
fn failed_write_returns_its_space_while_its_session_lives() {
    simulate(async || {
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
    });
}

#[test]
fn full_data_directory_rejects_changes_only_without_a_majority_with_space() {
    simulate(async || {
        const ENOUGH: &str = "[metadata]\nreserve_mib = 1\n";
        const TOO_LITTLE: &str = "[metadata]\nreserve_mib = 1000000000\n";
        let mut daemons = Daemons::start_with(3, ENOUGH);
        daemons.form().await;
        for (number, expected) in [(0, None), (1, Some(ErrorKind::NoSpace))] {
            daemons.kill(number).await;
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
    });
}
