//! Garbage collection of blocks that a client never published.

use std::time::Duration;

use client::{Client, FileUpdate, Piece};
use runtime::Clock;
use types::{Change, Create, FileKind, Lin, Name, Timestamp};

use crate::harness::{Daemons, content, find, get, new_file, put, simulate};

/// The writer puts at least 9 MiB of these, in two requests. It holds back a last chunk of up to 4 MiB.
const UNPUBLISHED: usize = 13 << 20;
const PUBLISHED: usize = 300_000;

/// Returns the stored block bytes of each node.
async fn stored(client: &Client) -> Result<Vec<u64>, String> {
    let status = client.status().await.map_err(|error| error.to_string())?;
    Ok(status.nodes.iter().map(|node| node.block_bytes).collect())
}

#[test]
fn unpublished_blocks_are_collected_on_all_replicas() {
    simulate(async || {
        let daemons = Daemons::start_with(3, "[sessions]\nlease_seconds = 6\n");
        daemons.form().await;
        let client = daemons.client(0).await;
        let living = client.open_session("lives").await.unwrap();
        put(&living, "published", &content(1, PUBLISHED)).await;
        let settled = || async {
            let stored = stored(&client).await?;
            let is_replicated = stored.iter().all(|bytes| *bytes == stored[0]) && stored[0] >= PUBLISHED as u64;
            if is_replicated { Ok(stored[0]) } else { Err(format!("{stored:?}")) }
        };
        let published = daemons.until("all replicas have the published file", settled).await;

        let dead = client.open_session("dies").await.unwrap();
        let name = Name::new("never").unwrap();
        let mut writer = dead.write_file(Create::new(Lin::ROOT, name, new_file()));
        writer.write(0, &content(2, UNPUBLISHED)).await.unwrap();
        let arrived = || async {
            let stored = stored(&client).await?;
            if stored.iter().all(|bytes| *bytes > published + (8 << 20)) { Ok(()) } else { Err(format!("{stored:?}")) }
        };
        daemons.until("blocks are put", arrived).await;
        // A dead client does not close its session.
        drop((writer, dead));

        let gone = || async {
            let stored = stored(&client).await?;
            if stored.iter().all(|bytes| *bytes == published) {
                Ok(())
            } else {
                Err(format!("{stored:?}, not {published}"))
            }
        };
        daemons.until("the orphans are deleted", gone).await;
        let is_reported = || async {
            let tasks = client.status().await.map_err(|error| error.to_string())?.nodes.remove(0).tasks;
            let has_passed =
                |name: &str| tasks.iter().any(|task| task.name == name && task.last_success_time.is_some());
            if has_passed("gc orphan scan") && has_passed("gc deletions") { Ok(()) } else { Err(format!("{tasks:?}")) }
        };
        daemons.until("the passes have their own report", is_reported).await;

        // The blocks are still publishable when they are first checked, and their session does not end.
        let mut writer = living.write_file(Create::new(Lin::ROOT, Name::new("abandoned").unwrap(), new_file()));
        writer.write(0, &content(3, UNPUBLISHED)).await.unwrap();
        daemons.until("blocks are put", arrived).await;
        drop(writer);
        daemons.until("the abandoned blocks are deleted", gone).await;
        assert!(get(&client, "published").await.unwrap() == content(1, PUBLISHED));

        // The idle session must have been kept alive.
        let change = |name: &str| {
            let name = Name::new(name.to_owned()).unwrap();
            let inode = types::NewInode::new(FileKind::Directory, 0o755);
            Change::Create(Create::new(Lin::ROOT, name, inode))
        };
        living.execute_one("make a directory", change("later")).await.unwrap();
    });
}

/// A retired volume stays open while it has such blocks, so `disk replace` would not end.
#[test]
fn busy_session_reports_the_blocks_that_it_has_abandoned() {
    simulate(async || {
        let daemons = Daemons::start_with(1, "[sessions]\nlease_seconds = 60\n");
        daemons.form().await;
        let client = daemons.client(0).await;
        let session = client.open_session("busy").await.unwrap();
        put(&session, "file", b"").await;
        let ranges = vec![Piece { offset: 0, bytes: content(1, PUBLISHED).into() }];
        let lin = find(&client, "file").await;
        let update = FileUpdate { lin, created_in: None, ranges, mtime: Timestamp::default(), attributes: None };
        drop(session.stage(vec![update]).await.unwrap());

        // Each change renews the lease, so no keepalive is due.
        for second in 0..15 {
            let create = Create::new(Lin::ROOT, Name::new(second.to_string()).unwrap(), new_file());
            session.execute_one("create a file", Change::Create(create)).await.unwrap();
            Clock::real().sleep(Duration::from_secs(1)).await;
        }
        assert_eq!(stored(&client).await.unwrap(), [0]);
    });
}
