//! `holdfast fs`: file operations in the cluster, modelled on the POSIX utilities. Paths are relative to the cluster's
//! root directory, or to that of the selected export.

pub mod acl;
mod damaged;
mod defragment;
mod destination;
mod download;
mod entries;
mod in_use;
mod list;
mod tier;
mod upload;
mod usage;

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;

use bytes::Bytes;
use clap::{Args, Subcommand};
use client::{Client, ClientError, FilePath, Inheritance, LastLink, Session};
use types::{FileKind, Lin, NewInode, SnapshotId, SnapshotState};

pub use self::defragment::print_defragmented;
pub use self::tier::print_moved;
use crate::commands::examples;
use crate::ui::{Format, notify_of};
use crate::{CliError, Invocation, Result};

/// File commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// List directory contents
    #[command(after_help = examples(&["holdfast fs ls -l /photos", "holdfast fs ls -R --at monday /photos"]))]
    Ls(list::ListArguments),
    /// Show the attributes of files
    #[command(after_help = examples(&["holdfast fs stat /photos/cat.jpg"]))]
    Stat(list::StatArguments),
    /// Show or change who may use a file or directory
    ///
    /// WHO is user:NAME, group:NAME, everyone, owner or owning-group. LEVEL is none, read, write, or letters such as r-x. A
    /// directory passes its entries on to new files. They apply to SMB, NFS and mounts alike.
    #[command(after_help = examples(&[
        "holdfast fs acl /finance/payroll",
        "holdfast fs acl /finance/payroll --only group:payroll=write --recursive",
"holdfast fs acl /finance --set group:auditors=read --recursive --dry-run",
    ]))]
    Acl(acl::Arguments),
    /// Show what a user may do with a file, and which entry decides
    #[command(after_help = examples(&["holdfast fs access /finance/payroll/june.xlsx --user carl"]))]
    Access(acl::AccessArguments),
    /// Create directories
    #[command(after_help = examples(&["holdfast fs mkdir -p /projects/2026"]))]
    Mkdir(entries::MkdirArguments),
    /// Copy local files into the cluster, replacing existing files
    #[command(after_help = examples(&["holdfast fs put -r photos /photos", "tar c src | holdfast fs put - /src.tar"]))]
    Put(upload::PutArguments),
    /// Make a directory in the cluster equal to a local one, copying only what changed
    ///
    /// A file with the same size and modification time is not copied. Owners, modes, times, extended attributes, ACLs, links,
    /// special files and holes are preserved. Nothing is deleted because the source could not be read.
    #[command(after_help = examples(&[
        "holdfast fs sync /srv/old /projects",
        "holdfast fs sync --delete --dry-run /srv/old /projects",
    ]))]
    Sync(upload::SyncArguments),
    /// Copy files from the cluster, replacing existing local files
    #[command(after_help = examples(&[
        "holdfast fs get /photos/cat.jpg .",
        "holdfast fs get -r --at monday /photos photos-monday",
    ]))]
    Get(download::GetArguments),
    /// Print file contents
    #[command(after_help = examples(&[
        "holdfast fs cat /notes.txt",
        "holdfast fs cat --offset 1MiB --length 4KiB /disk.img",
    ]))]
    Cat(download::CatArguments),
    /// Append standard input to a file
    ///
    /// Input is appended in atomic pieces of 1 MiB. Concurrent appends from other clients can land between pieces, but
    /// never inside one.
    #[command(after_help = examples(&["date | holdfast fs append /log"]))]
    Append(upload::AppendArguments),
    /// Remove files or directories
    #[command(after_help = examples(&["holdfast fs rm -r /photos/2019"]))]
    Rm(entries::RemoveArguments),
    /// Move or rename files
    #[command(after_help = examples(&[
        "holdfast fs mv /draft.txt /final.txt",
        "holdfast fs mv --exchange /current /next",
    ]))]
    Mv(entries::RenameArguments),
    /// Clone a file by sharing its blocks, without copying data
    #[command(after_help = examples(&[
        "holdfast fs clone /disk.img /disk-copy.img",
        "holdfast fs clone --at monday --replace /report /report-monday",
    ]))]
    Clone(entries::CloneArguments),
    /// Create a hard or symbolic link
    #[command(after_help = examples(&["holdfast fs ln /report /archive", "holdfast fs ln -s photos/2026 /latest"]))]
    Ln(entries::LinkArguments),
    /// Show file system capacity and usage
    ///
    /// USED is the size of the live files. SNAPSHOTS is the data that only snapshots hold, and BACKUP BASES the part of it
    /// that only the base snapshots of policies hold, which give way when space is low. FREEING returns by itself.
    #[command(after_help = examples(&["holdfast fs df", "holdfast fs df /photos"]))]
    Df(usage::DfArguments),
    /// Show the size of each entry of a directory, with everything below it
    ///
    /// The cluster does the counting. SIZE is the sum of the file lengths, as in quotas; ALLOCATED leaves out holes. A file
    /// with several hard links counts once.
    #[command(after_help = examples(&["holdfast fs du /projects", "holdfast fs du --at monday /projects"]))]
    Du(usage::DuArguments),
    /// List the files and snapshots that have lost blocks, and the backups that have those blocks
    ///
    /// It lists the losses that reads and scrubs have found; `holdfast pool scrub` finds all of them. `holdfast repo heal`
    /// brings blocks back from a backup. Exits with 10 while lost blocks remain that have not been given up.
    #[command(after_help = examples(&["holdfast fs damaged", "holdfast fs damaged --accept-loss"]))]
    Damaged(damaged::Arguments),
    /// Show who has files open or locked, over SMB, NFSv4 or a mount
    ///
    /// --close ends a whole session or SMB connection: all of its files are closed, and what its programs have not saved may
    /// be lost. The client can connect again; `holdfast user block` prevents that. NFSv3 does not open files.
    #[command(after_help = examples(&["holdfast fs open /finance", "holdfast fs open --close smb-4711@192.0.2.51"]))]
    Open(in_use::OpenArguments),
    /// Show the locks held on files
    #[command(after_help = examples(&["holdfast fs locks /db/data /db/log"]))]
    Locks(in_use::LocksArguments),
    /// Show which mounts hold leases on directories
    ///
    /// A shared lease lets a mount cache a directory; an exclusive one also lets it buffer changes. Another client's access
    /// recalls the lease. This command recalls nothing, and so does not follow symbolic links.
    #[command(after_help = examples(&["holdfast fs leases", "holdfast fs leases /projects"]))]
    Leases(in_use::LeasesArguments),
    /// Merge the extents of overwritten files, and free the dead parts of their blocks
    ///
    /// This is rarely needed: the nodes defragment in the background, within a budget for each file. This command exceeds that
    /// budget, and unshares clones where they are fragmented. It first says what snapshots and the next backup will pay.
    #[command(after_help = examples(&["holdfast fs defragment --dry-run /vms", "holdfast fs defragment /vms/web.qcow2"]))]
    Defragment(defragment::Arguments),
    /// Free the replicas of backed-up files; they are then read from the site
    ///
    /// Each block is verified at the site first. The nodes need the site's private key to read it, which this command
    /// gives them.
    #[command(after_help = examples(&["holdfast fs tier /archive/2019", "holdfast fs tier --kit cloud.kit /archive"]))]
    Tier(tier::MoveArguments),
    /// Bring tiered files back into the cluster; / includes all snapshots
    #[command(after_help = examples(&["holdfast fs recall /archive/2019"]))]
    Recall(tier::MoveArguments),
    /// Recall files and exempt them from tiering
    #[command(after_help = examples(&["holdfast fs pin /projects/current"]))]
    Pin(tier::PinArguments),
    /// Allow pinned files to be tiered again
    #[command(after_help = examples(&["holdfast fs unpin /projects/current"]))]
    Unpin(tier::PinArguments),
}

/// The `--at` option, which selects a snapshot to read from.
#[derive(Clone, Debug, Default, Args)]
pub struct At {
    /// Read from this snapshot
    #[arg(long = "at", value_name = "SNAPSHOT")]
    snapshot: Option<String>,
}

pub async fn run(command: Command, invocation: &mut Invocation) -> Result<()> {
    match command {
        Command::Ls(arguments) => list::list(arguments, invocation).await,
        Command::Stat(arguments) => list::stat(arguments, invocation).await,
        Command::Acl(arguments) => Box::pin(acl::run(arguments, invocation)).await,
        Command::Access(arguments) => Box::pin(acl::access(arguments, invocation)).await,
        Command::Mkdir(arguments) => entries::mkdir(arguments, invocation).await,
        Command::Put(arguments) => Box::pin(upload::put(arguments, invocation)).await,
        Command::Sync(arguments) => Box::pin(upload::sync(arguments, invocation)).await,
        Command::Get(arguments) => Box::pin(download::get(arguments, invocation)).await,
        Command::Cat(arguments) => download::cat(arguments, invocation).await,
        Command::Append(arguments) => upload::append(arguments, invocation).await,
        Command::Rm(arguments) => entries::remove(arguments, invocation).await,
        Command::Mv(arguments) => entries::rename(arguments, invocation).await,
        Command::Clone(arguments) => entries::clone(arguments, invocation).await,
        Command::Ln(arguments) => entries::link(arguments, invocation).await,
        Command::Df(arguments) => usage::df(arguments, invocation).await,
        Command::Du(arguments) => Box::pin(usage::du(arguments, invocation)).await,
        Command::Damaged(arguments) => Box::pin(damaged::run(arguments, invocation)).await,
        Command::Open(arguments) => Box::pin(in_use::open(arguments, invocation)).await,
        Command::Locks(arguments) => in_use::locks(arguments, invocation).await,
        Command::Leases(arguments) => in_use::leases(arguments, invocation).await,
        Command::Defragment(arguments) => Box::pin(defragment::run(arguments, invocation)).await,
        Command::Tier(arguments) => Box::pin(tier::tier(arguments, invocation)).await,
        Command::Recall(arguments) => Box::pin(tier::recall(arguments, invocation)).await,
        Command::Pin(arguments) => tier::set_pin(arguments, true, invocation).await,
        Command::Unpin(arguments) => tier::set_pin(arguments, false, invocation).await,
    }
}

/// A read-only view of the file system. If it is a snapshot, the snapshot is pinned until the view is finished.
struct ReadView {
    client: Client,
    snapshot: Option<SnapshotId>,
    /// The session that holds the pin.
    session: Option<Session>,
}

impl ReadView {
    /// Releases the pin. If the command fails instead, the invocation closes the session.
    async fn finish(self) -> Result<()> {
        let Some(session) = self.session else { return Ok(()) };
        Ok(session.close().await?)
    }
}

impl At {
    /// Connects and pins the selected snapshot, if any. `command` labels the pin.
    async fn open(&self, command: &str, invocation: &mut Invocation) -> Result<ReadView> {
        if self.snapshot.is_none() {
            return Ok(ReadView { client: invocation.connect().await?, snapshot: None, session: None });
        }
        let session = invocation.open_session().await?;
        let snapshot = self.pin(command, &session).await?;
        Ok(ReadView { client: session.client().clone(), snapshot, session: Some(session) })
    }

    /// Pins the selected snapshot, if any, so that it cannot be deleted until `session` closes.
    async fn pin(&self, command: &str, session: &Session) -> Result<Option<SnapshotId>> {
        let snapshot = self.find(session.client()).await?;
        // The clients of an export may not keep an admin from deleting a snapshot.
        if let (Some(snapshot), None) = (snapshot, session.client().attachment()) {
            session.pin_snapshot(snapshot, &format!("holdfast {command}, process {}", std::process::id())).await?;
        }
        Ok(snapshot)
    }

    async fn find(&self, client: &Client) -> Result<Option<SnapshotId>> {
        let Some(name) = &self.snapshot else { return Ok(None) };
        let snapshots = match client.attachment() {
            Some(_) => client.visible_snapshots().await?,
            None => client.snapshots().await?,
        };
        let found = snapshots.iter().find(|snapshot| snapshot.name == *name && snapshot.state == SnapshotState::Live);
        found.map(|found| Some(found.id)).ok_or_else(|| CliError::NotFound { what: "snapshot", name: name.clone() })
    }
}

/// Parses a cluster path from the command line.
fn path(text: &OsStr) -> Result<FilePath> {
    Ok(FilePath::new(Bytes::copy_from_slice(text.as_bytes()))?)
}

/// Parses a cluster path from the command line, and resolves it, following symbolic links.
pub async fn resolve(client: &Client, text: &OsStr, at: Option<SnapshotId>) -> Result<(FilePath, Lin)> {
    let path = path(text)?;
    let lin = client.resolve(&path, LastLink::Follow, at).await?.lin;
    Ok((path, lin))
}

/// Returns an empty inode owned by the effective user and group.
fn new_inode(kind: FileKind, mode: u32) -> NewInode {
    let uid = rustix::process::geteuid().as_raw();
    let gid = rustix::process::getegid().as_raw();
    NewInode { uid, gid, ..NewInode::new(kind, mode) }
}

/// Like [`new_inode`], with the group and the ACL that it inherits from `parent`.
async fn new_inode_in(client: &Client, parent: Lin, kind: FileKind, mode: u32) -> Result<NewInode, ClientError> {
    let mut inode = new_inode(kind, mode);
    Inheritance::read(client, parent).await?.apply(&mut inode);
    Ok(inode)
}

/// Runs `action` on each path. With several paths, per-file errors are printed and the rest continue. With a single
/// path, its error is returned so that the exit code reflects it.
async fn for_each_path(
    paths: &[OsString],
    format: Format,
    action: impl AsyncFnMut(&OsString) -> Result<()>,
) -> Result<()> {
    let failed = try_each_path(paths, action, |error| notify_of(format, error.explain())).await?;
    if failed == 0 { Ok(()) } else { Err(CliError::Partial { failed, what: "path" }) }
}

/// Like [`for_each_path`], but passes per-file errors to `on_error` and returns their count.
async fn try_each_path(
    paths: &[OsString],
    mut action: impl AsyncFnMut(&OsString) -> Result<()>,
    on_error: impl Fn(&CliError),
) -> Result<u64> {
    let mut failed = 0;
    for path in paths {
        match action(path).await {
            Err(error) if paths.len() > 1 && error.is_per_file() => {
                on_error(&error);
                failed += 1;
            }
            result => result?,
        }
    }
    Ok(failed)
}
