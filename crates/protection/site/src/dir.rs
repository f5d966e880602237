//! The `file://` backend, built on `object_store`'s local file system with syncing enabled.
//!
//! A put writes and syncs a staging file, hard-links it to the final name, syncs the directory and removes the staging
//! file. The link fails if the name exists, so exactly one of several writers wins. A crash before the link leaves a
//! staging file, which listings skip. A put that finds the name taken also syncs the directory, since the earlier
//! writer may have crashed between link and sync.
//!
//! A large object takes the same steps here instead of in the library, so that it can bypass the page cache. Filling that would
//! take a third of a backup's CPU time, and displace what users read.
//!
//! A lost mount exposes an empty, writable mount point. To detect that, the directory is held open and compared with
//! its path before and after each put, and before reporting an object as missing. The open descriptor also blocks a
//! normal unmount. A put that races with a forced unmount may leave its object in the wrong directory, but fails.
//!
//! Deletes are not synced. An object that reappears after a power loss can be deleted again.

use std::collections::BinaryHeap;
use std::error::Error;
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use object_store::local::LocalFileSystem;
use object_store::path::Path as ObjectPath;
use object_store::{Error as StoreError, ObjectStore, ObjectStoreExt, PutMode, PutPayload};
use runtime::{DirHandle, Files, blocking, error_chain};
use types::ErrorKind;
use walkdir::WalkDir;

use crate::error::{is_symlink_loop, kind_of_cause};
use crate::{Backend, Listed, Operation, Put, READ_LENGTH_MAX, Reply, Result, SiteError};

/// Objects of at least this many bytes are written with direct I/O, if they are aligned in memory as a `Buffer` is.
const DIRECT_LENGTH_MIN: usize = 2 << 20;

/// Stores objects as files in a directory. Slashes in names create subdirectories.
#[derive(Debug)]
pub struct Dir {
    site: String,
    path: PathBuf,
    handle: Arc<DirHandle>,
    store: LocalFileSystem,
    files: Files,
}

impl Dir {
    /// Opens an existing directory.
    ///
    /// # Errors
    /// [`SiteError::Dir`] if it does not exist or cannot be read.
    pub fn open(path: &Path) -> Result<Self> {
        let site = format!("file://{}", path.display());
        let files = Files::real();
        let handle = files.open_dir(path).map_err(|cause| dir_error(&site, cause))?;
        let store = LocalFileSystem::new_with_prefix(path).map_err(|cause| dir_error(&site, cause))?;
        Ok(Self { site, path: path.to_owned(), handle: Arc::new(handle), store: store.with_fsync(true), files })
    }

    /// Checks that the path still refers to the directory that was opened.
    async fn check_mount(&self) -> Result<()> {
        let handle = Arc::clone(&self.handle);
        match blocking(move || handle.is_at_path()).await {
            Ok(true) => Ok(()),
            Ok(false) => Err(SiteError::Replaced { site: self.site.clone() }),
            Err(cause) => Err(dir_error(&self.site, cause)),
        }
    }

    fn object_path(&self, name: &str) -> Result<ObjectPath> {
        // `#` is reserved for staging files. Names that parsing would normalize are rejected, so that objects have no
        // aliases.
        let path = ObjectPath::parse(name).ok().filter(|path| path.as_ref() == name && !name.contains('#'));
        let bad = || SiteError::BadName { site: self.site.clone(), name: name.to_owned() };
        path.filter(|_| !name.is_empty()).ok_or_else(bad)
    }

    /// Converts the error of a request, if it has failed.
    async fn checked<T>(&self, operation: Operation, name: &str, result: Result<T, StoreError>) -> Result<T> {
        match result {
            Ok(value) => Ok(value),
            Err(cause) => Err(self.map_error(operation, name, cause).await),
        }
    }

    async fn map_error(&self, operation: Operation, name: &str, cause: StoreError) -> SiteError {
        let site = self.site.clone();
        let name = name.to_owned();
        match cause {
            StoreError::NotFound { .. } => self.check_mount().await.err().unwrap_or(SiteError::NotFound { site, name }),
            cause if operation == Operation::Put && kind_of_cause(&cause) == ErrorKind::NoSpace => {
                SiteError::Full { site, name, reason: error_chain(&cause) }
            }
            cause => SiteError::Store { site, name, operation, cause: Box::new(cause) },
        }
    }

    /// Tries to give a large object its name with [`link_direct`], and returns whether it did. If not, the library repeats the
    /// put: it creates missing directories, avoids abandoned staging files, and reports any lasting error.
    async fn try_link_direct(&self, path: &ObjectPath, bytes: &Bytes) -> bool {
        if bytes.len() < DIRECT_LENGTH_MIN {
            return false;
        }
        let Ok(path) = self.store.path_to_filesystem(path) else { return false };
        let (files, bytes) = (self.files.clone(), bytes.clone());
        let linked = blocking(move || link_direct(&files, &path, &bytes)).await;
        linked.inspect_err(|error| tracing::debug!(site = self.site, %error, "cannot put with direct I/O")).is_ok()
    }

    /// Syncs the directory entry of an object.
    async fn sync_parent(&self, name: &str) -> Result<()> {
        let directory = self.path.join(name).parent().map_or_else(|| self.path.clone(), Path::to_owned);
        let files = self.files.clone();
        let synced = blocking(move || files.sync_dir(&directory)).await;
        synced.map_err(|cause| SiteError::store(&self.site, name, Operation::Put, cause))
    }
}

/// Writes and syncs a staging file, links it to `path` unless that exists, and removes it. The caller must sync the directory.
/// Blocks the calling thread.
fn link_direct(files: &Files, path: &Path, bytes: &[u8]) -> io::Result<()> {
    // The library numbers its staging files from 1.
    let mut staging = path.as_os_str().to_owned();
    staging.push("#0");
    let staging = PathBuf::from(staging);
    // The umask decides the mode, as for all other objects. `Files::create` would hide the object from the site's other users.
    let created = std::fs::OpenOptions::new().write(true).create_new(true).open(&staging)?;
    // One of those users could have replaced the name with a symbolic link by now.
    let descriptor = PathBuf::from(format!("/proc/self/fd/{}", created.as_raw_fd()));
    let written = files.open_update(&descriptor).and_then(|file| {
        file.write_direct_at(0, bytes)?;
        file.sync_data()
    });
    // A network file system would keep a removed file that is still open under another name.
    drop(created);
    let linked = written.map_err(io::Error::other).and_then(|()| std::fs::hard_link(&staging, path));
    let _listings_skip_it = files.remove(&staging);
    linked
}

/// Returns the `limit` smallest wanted names under `start`, relative to `root`. Invalid UTF-8 is replaced.
fn first_files(root: &Path, start: &Path, wanted: impl Fn(&str) -> bool, limit: usize) -> walkdir::Result<Vec<Listed>> {
    let mut smallest = BinaryHeap::new();
    for entry in WalkDir::new(start).follow_links(true) {
        let (path, size, modified) = match entry.and_then(|entry| Ok((entry.metadata()?, entry))) {
            Ok((metadata, entry)) if metadata.is_file() => (entry.into_path(), metadata.len(), Some(metadata.mtime())),
            Ok(_) => continue,
            Err(error) => match (error.io_error().map(io::Error::kind), error.path()) {
                // Deleted meanwhile, or a symlink that dangles or loops.
                (None | Some(io::ErrorKind::NotFound | io::ErrorKind::NotADirectory), _) => continue,
                _ if error.io_error().is_some_and(is_symlink_loop) => continue,
                // Such as `lost+found`. It is listed as an object, so that it does not go unnoticed.
                (Some(io::ErrorKind::PermissionDenied), Some(path)) if path != start => (path.to_owned(), 0, None),
                (Some(io::ErrorKind::PermissionDenied), None) => continue,
                _ => return Err(error),
            },
        };
        let name = path.strip_prefix(root).unwrap_or(&path).to_string_lossy();
        let is_staging = name.rsplit_once('#').is_some_and(|(_, suffix)| suffix.parse::<u64>().is_ok());
        if wanted(&name) && !is_staging {
            smallest.push((name.into_owned(), size, modified));
        }
        if smallest.len() > limit {
            smallest.pop();
        }
    }
    let listed = |(name, size, modified)| Listed { name, size, modified, archived: false };
    Ok(smallest.into_sorted_vec().into_iter().map(listed).collect())
}

impl Backend for Dir {
    /// Directories are unsorted, so every page costs a walk of the whole prefix.
    fn page_max(&self) -> usize {
        250_000
    }

    fn put_new<'a>(&'a self, name: &'a str, bytes: Bytes) -> Reply<'a, Put> {
        Box::pin(async move {
            let path = self.object_path(name)?;
            self.check_mount().await?;
            if self.try_link_direct(&path, &bytes).await {
                self.sync_parent(name).await?;
                return self.check_mount().await.map(|()| Put::Created);
            }
            let put = match self.store.put_opts(&path, PutPayload::from(bytes), PutMode::Create.into()).await {
                Ok(_) => Put::Created,
                Err(StoreError::AlreadyExists { .. }) => {
                    self.sync_parent(name).await?;
                    Put::AlreadyExists
                }
                Err(cause) => return Err(self.map_error(Operation::Put, name, cause).await),
            };
            self.check_mount().await.map(|()| put)
        })
    }

    fn overwrite<'a>(&'a self, name: &'a str, bytes: &'static [u8]) -> Reply<'a, ()> {
        Box::pin(async move {
            let put = self.store.put(&self.object_path(name)?, bytes.into()).await;
            self.checked(Operation::Put, name, put).await.map(drop)
        })
    }

    fn get<'a>(&'a self, name: &'a str) -> Reply<'a, Bytes> {
        Box::pin(async move {
            let found = self.checked(Operation::Get, name, self.store.get(&self.object_path(name)?).await).await?;
            let length = found.meta.size;
            if length > READ_LENGTH_MAX {
                return Err(SiteError::TooLong { site: self.site.clone(), name: name.to_owned(), length });
            }
            self.checked(Operation::Get, name, found.bytes().await).await
        })
    }

    fn get_range<'a>(&'a self, name: &'a str, range: Range<u64>) -> Reply<'a, Bytes> {
        Box::pin(async move {
            let path = self.object_path(name)?;
            let out_of_range = |range| SiteError::OutOfRange { site: self.site.clone(), name: name.to_owned(), range };
            if range.start >= range.end {
                return Err(out_of_range(range));
            }
            let wanted = range.end - range.start;
            match self.store.get_range(&path, range.clone()).await {
                Ok(bytes) if bytes.len() as u64 == wanted => Ok(bytes),
                Ok(_) => Err(out_of_range(range)),
                Err(cause) => match self.size(name).await {
                    Ok(size) if size < range.end => Err(out_of_range(range)),
                    _ => Err(self.map_error(Operation::GetRange, name, cause).await),
                },
            }
        })
    }

    fn size<'a>(&'a self, name: &'a str) -> Reply<'a, u64> {
        Box::pin(async move {
            let meta = self.store.head(&self.object_path(name)?).await;
            Ok(self.checked(Operation::Size, name, meta).await?.size)
        })
    }

    fn list<'a>(&'a self, prefix: &'a str, after: Option<&'a str>, limit: usize) -> Reply<'a, Vec<Listed>> {
        Box::pin(async move {
            let directory = prefix.rsplit_once('/').map(|(directory, _)| self.object_path(directory)).transpose()?;
            let root = self.path.clone();
            let start = self.path.join(directory.unwrap_or_default().as_ref());
            let name = prefix.to_owned();
            let after = after.map(str::to_owned);
            let wanted = move |found: &str| found.starts_with(&name) && Some(found) > after.as_deref();
            let entries = blocking(move || first_files(&root, &start, wanted, limit)).await;
            self.check_mount().await?;
            entries.map_err(|cause| SiteError::store(&self.site, prefix, Operation::List, cause))
        })
    }

    fn delete<'a>(&'a self, name: &'a str) -> Reply<'a, ()> {
        Box::pin(async move {
            match self.store.delete(&self.object_path(name)?).await {
                Err(StoreError::NotFound { .. }) => Ok(()),
                result => self.checked(Operation::Delete, name, result).await,
            }
        })
    }
}

fn dir_error(site: &str, cause: impl Error + Send + Sync + 'static) -> SiteError {
    SiteError::Dir { site: site.to_owned(), cause: Box::new(cause) }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;
    use runtime::buffers::Buffer;
    use runtime::{FileHook, FileOperation};

    use super::*;

    /// Records the syncs that do not go through the library, and fails those of files if `fails`.
    #[derive(Debug, Default)]
    struct Syncs {
        seen: Mutex<Vec<FileOperation>>,
        fails: bool,
    }

    impl FileHook for Syncs {
        fn before(&self, operation: FileOperation, _: &Path) -> io::Result<()> {
            if matches!(operation, FileOperation::Sync | FileOperation::SyncDir) {
                self.seen.lock().push(operation);
            }
            if self.fails && operation == FileOperation::Sync { Err(io::Error::other("injected")) } else { Ok(()) }
        }
    }

    fn open(path: &Path, syncs: &Arc<Syncs>) -> Dir {
        Dir { files: Files::with_hook(Arc::<Syncs>::clone(syncs)), ..Dir::open(path).unwrap() }
    }

    fn large(byte: u8) -> Bytes {
        Buffer::copy_from_slice(&vec![byte; DIRECT_LENGTH_MIN + 100]).freeze()
    }

    #[tokio::test]
    async fn large_object_is_synced_and_never_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let syncs = Arc::new(Syncs::default());
        let dir = open(directory.path(), &syncs);
        // The first object needs a new directory, which the library creates.
        assert_eq!(dir.put_new("objects/a", large(1)).await.unwrap(), Put::Created);
        assert_eq!(dir.put_new("objects/b", large(2)).await.unwrap(), Put::Created);
        assert_eq!(*syncs.seen.lock(), [FileOperation::Sync, FileOperation::SyncDir]);
        assert_eq!(dir.put_new("objects/b", large(3)).await.unwrap(), Put::AlreadyExists);
        assert!(dir.get("objects/b").await.unwrap() == large(2));

        let (files, objects) = (Files::real(), directory.path().join("objects"));
        assert_eq!(files.list(&objects).unwrap().len(), 2);
        assert_eq!(files.mode(&objects.join("a")).unwrap(), files.mode(&objects.join("b")).unwrap());
    }

    #[tokio::test]
    async fn failed_direct_write_is_not_linked_but_repeated() {
        let directory = tempfile::tempdir().unwrap();
        let dir = open(directory.path(), &Arc::new(Syncs { fails: true, ..Syncs::default() }));
        assert!(!dir.try_link_direct(&dir.object_path("a").unwrap(), &large(1)).await);
        assert!(Files::real().list(directory.path()).unwrap().is_empty());
        assert_eq!(dir.put_new("a", large(1)).await.unwrap(), Put::Created);
        assert!(dir.get("a").await.unwrap() == large(1));
    }
}
