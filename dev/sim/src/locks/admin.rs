//! What an admin does before and after the outages.

use std::collections::BTreeSet;
use std::rc::Rc;

use anyhow::{Result, ensure};
use client::Client;
use types::{FileKind, Lin};
use vfs::{FrontEnd, Node};

use super::EXPORT;
use super::file_system::{FileSystem as _, Inode, Mounted};
use super::pair::Pair;
use super::programs::{DATA, LOCK_FILE, LOCK_NAME, Program, REFERENCES};
use super::turn::optional;
use crate::World;
use crate::checkers::updates::{self, State};
use crate::workloads::files::tree;

async fn open_export(client: Client) -> Result<(Mounted, Inode)> {
    let mut fs = Mounted::new(tree::attach(client).await?, FrontEnd::NfsServer);
    let root = fs.root().await?;
    let export = fs.lookup(&root, EXPORT).await?;
    Ok((fs, export))
}

/// Creates the directory of each job, with an empty state.
pub(super) async fn create_jobs(client: Client, pairs: Vec<Rc<Pair>>) -> Result<()> {
    let (mut fs, export) = open_export(client).await?;
    for job in pairs.iter().flat_map(|pair| &pair.jobs) {
        fs.make_directory(&export, &job.directory).await?;
        let directory = fs.lookup(&export, &job.directory).await?;
        let data = fs.create(&directory, DATA).await?;
        fs.write(data, 0, &updates::encode(&State::new(), job.page_bytes)).await?;
        fs.flush(data).await?;
        match job.program {
            Program::FlockCounter | Program::FcntlCounter => fs.create(&directory, LOCK_FILE).await.map(drop)?,
            Program::GitPackRefs => fs.make_directory(&directory, REFERENCES).await?,
            _ => {}
        }
    }
    fs.unmount().await;
    Ok(())
}

/// Moves aside the lock files and directories that interrupted programs have left. No program may be running.
pub(super) async fn break_stale_locks(client: Client, pairs: Vec<Rc<Pair>>) -> Result<()> {
    let (mut fs, export) = open_export(client).await?;
    for pair in &pairs {
        for job in &pair.jobs {
            let directory = fs.lookup(&export, &job.directory).await?;
            if optional(fs.rename(&directory, LOCK_NAME, "stale").await)?.is_some() {
                pair.tally("stale lock".to_owned());
            }
        }
    }
    fs.unmount().await;
    Ok(())
}

/// Returns the mounts that have an alert.
pub(super) async fn reported_mounts(client: Client) -> Result<BTreeSet<String>> {
    let alerts = client.alerts().await?.into_iter();
    Ok(alerts.filter(|alert| alert.code == "changes_lost").map(|alert| alert.subject).collect())
}

/// Runs `fsck`, and returns the updates that occur in any file of the cluster.
pub(super) async fn inspect(client: Client, world: World) -> Result<State> {
    let report = client.fsck().await?;
    ensure!(report.complete && report.total == 0, "fsck has found {:?}", report.inconsistencies);
    let vfs = tree::attach(client).await?;
    let mut kept = State::new();
    let mut directories = vec![(String::new(), Node::head(Lin::ROOT))];
    while let Some((parent, directory)) = directories.pop() {
        for entry in tree::list(&vfs, directory).await? {
            let path = format!("{parent}/{}", entry.name);
            if entry.name.to_string().contains(".conflict-") {
                world.count("conflict-copy");
            }
            if entry.attributes.kind == FileKind::Directory {
                directories.push((path, entry.node));
            } else {
                let found = updates::salvage(&tree::read(&vfs, entry.node).await?);
                world.record(format_args!("{path} has {found:?}"));
                kept.extend(found);
            }
        }
    }
    Ok(kept)
}
