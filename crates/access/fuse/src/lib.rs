//! Mounts a [`Vfs`], or the backups of a repository, through FUSE.
//!
//! The kernel caches names, attributes and pages. It checks permissions (`default_permissions`, POSIX ACLs), unless the client is
//! pinned to an account. This crate translates its requests. One that has to wait runs as a task, so that it does not delay others.

mod convert;
mod filesystem;
mod inode_numbers;
mod repository;
mod watchdog;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use fuser::{Config, MountOption, SessionACL, SessionUnmounter};
use repo::{BackupInfo, Repository};
use runtime::{OnError, Tasks};
use rustix::fs::{AtFlags, CWD, StatxFlags};
use rustix::mount::UnmountFlags;
use thiserror::Error;
use tokio::sync::oneshot;
use types::{Attributes, Device, Export};
use vfs::{Relay, Vfs};

use crate::filesystem::Filesystem;
use crate::repository::Backups;
use crate::watchdog::Watchdog;

/// How to mount.
#[derive(Clone, Debug)]
pub struct MountOptions {
    /// The source shown in `/proc/mounts` and by `df`.
    pub source: String,
    /// Rejects all changes with `EROFS`.
    pub read_only: bool,
    /// Lets other users access the mount, subject to file permissions. Unless the caller is root, this requires
    /// `user_allow_other` in `/etc/fuse.conf`.
    pub allow_other: bool,
    /// Honours set-user-ID and set-group-ID bits.
    pub suid: bool,
    /// Lets device files be opened.
    pub dev: bool,
}

/// Tells for which client a thread of a file server works. It is called on the mount's only thread, so it must not access the mount.
pub trait ServerClients: Send + Sync {
    /// Returns the confined relay for a request by `uid`. Without one, it names the previous user if there can be no other.
    fn relay(&self, thread: u32, uid: Option<u32>) -> Relay;

    /// Returns the UID of the account that is logged in, if that is certain. The first call after a login may be slow.
    fn account(&self, thread: u32) -> Option<u32>;

    /// Announces that a client copies from a file without reading it through the server.
    fn note_copy(&self, client: Relay, source: types::Lin);

    /// Announces that a client has opened a file with several names for reading. The name that it has used may soon be another file's.
    fn note_linked_open(&self, client: Relay, file: types::Lin);

    /// Announces a read or a write of this many bytes.
    fn note_transfer(&self, bytes: usize);
}

/// The file system could not be mounted, or the connection to the kernel failed.
#[derive(Debug, Error)]
#[error("cannot mount {}: {source}{}", path.display(), hint(path, source))]
pub struct MountError {
    path: PathBuf,
    source: io::Error,
}

fn hint(path: &Path, error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::NotConnected => "; a previous mount has died: run `umount -l` on it first",
        io::ErrorKind::NotFound if !path.exists() => "; create the directory first",
        io::ErrorKind::NotFound | io::ErrorKind::PermissionDenied => {
            "; FUSE needs /dev/fuse and either root or fusermount3 (package fuse3)"
        }
        _ => "",
    }
}

/// Returns whether only root can write to a directory. Anyone else who can might rename or replace the homes in it.
pub const fn can_hold_homes(directory: &Attributes) -> bool {
    // With an ACL, the bits of the group are the limit of all named entries.
    directory.uid == 0 && directory.mode & 0o022 == 0
}

/// A mounted file system.
pub struct Mount {
    path: PathBuf,
    /// Tells this file system from a later one at the same path.
    device: Option<Device>,
    /// `None` for backups, which cannot be written.
    filesystem: Option<Filesystem>,
    unmounter: SessionUnmounter,
    ended: oneshot::Receiver<io::Result<()>>,
}

/// Sends no request to the file system, which may not be served yet, or may be waiting for the cluster.
fn device_of(path: &Path) -> Option<Device> {
    let status = rustix::fs::statx(CWD, path, AtFlags::STATX_DONT_SYNC, StatxFlags::empty()).ok()?;
    Some(Device { major: status.stx_dev_major, minor: status.stx_dev_minor })
}

impl Mount {
    /// Mounts `vfs` on the directory `path` and serves requests in `tasks`. Must be called within a Tokio runtime.
    ///
    /// # Errors
    /// The path is not a directory, or FUSE is unavailable to this user.
    pub fn new(vfs: Arc<Vfs>, path: &Path, options: &MountOptions, tasks: &Tasks) -> Result<Self, MountError> {
        Self::start(Filesystem::new(vfs, None, tasks.clone()), path, options, tasks)
    }

    /// Like [`Self::new`], for a file server that runs as root and takes on the IDs of each of its clients. The cluster checks their
    /// requests against `export`. `vfs` is attached to no export, so that the mounts of several can share it.
    pub fn for_server(
        vfs: Arc<Vfs>,
        export: &Export,
        clients: Box<dyn ServerClients>,
        path: &Path,
        options: &MountOptions,
        tasks: &Tasks,
    ) -> Result<Self, MountError> {
        Self::start(Filesystem::new(vfs, Some((export, clients)), tasks.clone()), path, options, tasks)
    }

    /// Makes the mount of a file server follow the settings `homes` and `recycle_bin` of its export.
    pub fn set_share(&self, export: &Export) {
        self.filesystem.iter().for_each(|filesystem| filesystem.set_share(export));
    }

    /// Mounts `backups` read-only. Unless other users are allowed, file permissions do not restrict the caller, who
    /// holds the key.
    ///
    /// # Errors
    /// Same as [`Self::new`].
    pub fn backups(
        repository: Repository,
        backups: Vec<BackupInfo>,
        path: &Path,
        allow_other: bool,
        tasks: &Tasks,
    ) -> Result<Self, MountError> {
        let source = "holdfast-repository".to_owned();
        let config =
            config(&MountOptions { source, read_only: true, allow_other, suid: false, dev: false }, allow_other);
        let filesystem = Backups::new(repository, backups, allow_other, tasks.clone());
        let serve = |path: PathBuf| {
            let session = fuser::Session::new(filesystem.clone(), &path, &config)?;
            filesystem.set_notifier(session.notifier());
            Self::serve(session, path, false, tasks)
        };
        let mounted = mount_point(path).and_then(serve);
        mounted.map_err(|source| MountError { path: path.to_owned(), source })
    }

    fn start(filesystem: Filesystem, path: &Path, options: &MountOptions, tasks: &Tasks) -> Result<Self, MountError> {
        let mounted = mount_point(path).and_then(move |path| {
            let config = config(options, !filesystem.is_pinned());
            let session = fuser::Session::new(filesystem.clone(), &path, &config)?;
            filesystem.set_notifier(session.notifier());
            raise_read_ahead(&path);
            // The supervisor of a file server aborts its mounts.
            let is_watched = !filesystem.is_for_server();
            Self::serve(session, path, is_watched, tasks).map(|mount| Self { filesystem: Some(filesystem), ..mount })
        });
        mounted.map_err(|source| MountError { path: path.to_owned(), source })
    }

    fn serve<F: fuser::Filesystem>(
        mut session: fuser::Session<F>,
        path: PathBuf,
        is_watched: bool,
        tasks: &Tasks,
    ) -> io::Result<Self> {
        let unmounter = session.unmount_callable();
        let device = device_of(&path);
        let (sender, ended) = oneshot::channel();
        tasks.spawn_thread("fuse", OnError::Log, move || {
            let watchdog = device.filter(|_| is_watched).map(Watchdog::start);
            if let Some(Err(error)) = &watchdog {
                tracing::info!(%error, "cannot start the watchdog; if this mount is killed, run `umount --force` on it");
            }
            let result = session.run();
            drop(watchdog);
            drop(sender.send(result));
        })?;
        Ok(Self { path, device, filesystem: None, unmounter, ended })
    }

    /// Waits until the file system has been unmounted and its last file closed. Cancel-safe.
    ///
    /// # Errors
    /// Reading a request from the kernel failed.
    pub async fn unmounted(&mut self) -> Result<(), MountError> {
        let result = (&mut self.ended).await.unwrap_or_else(|_| Err(io::Error::other("the FUSE thread panicked")));
        result.map_err(|source| MountError { path: self.path.clone(), source })
    }

    /// Detaches the file system, like `umount -l`, and takes over what programs have written to shared mappings. The kernel
    /// would drop that when this process exits. A long outage or `interruption` ends the wait for it. Not cancel-safe.
    pub async fn detach(&mut self, interruption: impl Future<Output = ()> + Send) {
        // After `umount -l`, the path may belong to the next mount.
        if device_of(&self.path) == self.device
            // Only root may call `umount2`; for other users the library runs `fusermount3 -u -z`.
            && rustix::mount::unmount(&self.path, UnmountFlags::DETACH).is_err()
            && let Err(error) = self.unmounter.unmount()
        {
            tracing::error!(path = %self.path.display(), %error, "cannot unmount");
        }
        if let Some(filesystem) = &self.filesystem {
            Box::pin(filesystem.write_back_mappings(interruption)).await;
        }
    }
}

/// Lets the kernel read ahead in requests of 1 MiB instead of 128 KiB. FUSE itself can only lower that limit, and only root may
/// raise it.
#[expect(clippy::disallowed_methods, reason = "this sets a kernel parameter, which no test simulates")]
fn raise_read_ahead(mount_point: &Path) {
    if let Some(Device { major, minor }) = device_of(mount_point) {
        let parameter = format!("/sys/class/bdi/{major}:{minor}/read_ahead_kb");
        let _ = std::fs::write(parameter, "1024");
    }
}

fn mount_point(path: &Path) -> io::Result<PathBuf> {
    let path = path.canonicalize()?;
    if path.metadata()?.is_dir() { Ok(path) } else { Err(io::ErrorKind::NotADirectory.into()) }
}

fn config(options: &MountOptions, checks_permissions: bool) -> Config {
    let mut config = Config::default();
    config.mount_options = vec![
        MountOption::FSName(options.source.clone()),
        MountOption::CUSTOM("subtype=holdfast".to_owned()),
        MountOption::NoAtime,
        if options.read_only { MountOption::RO } else { MountOption::RW },
        if options.suid { MountOption::Suid } else { MountOption::NoSuid },
        if options.dev { MountOption::Dev } else { MountOption::NoDev },
    ];
    config.mount_options.extend(checks_permissions.then_some(MountOption::DefaultPermissions));
    config.acl = if options.allow_other { SessionACL::All } else { SessionACL::Owner };
    config
}
