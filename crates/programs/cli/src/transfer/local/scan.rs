//! Scans local directories on a blocking thread, ahead of the upload.

use std::collections::HashSet;
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use runtime::{OnError, Tasks, producer_channel, send_blocking};
use tokio::sync::mpsc;
use types::{Name, NewInode};

use super::source::{self, FileId, LocalInode, with_short_path};
use crate::{CliError, Result};

/// Batches that wait for the upload. Each may hold up to 2 MiB of file data.
const QUEUE_CAPACITY: usize = 32;
/// Entries are sent in batches, because waking another thread costs more than reading a small file.
const BATCH_ENTRIES: usize = 64;
/// The total file size at which a batch is sent.
const BATCH_BYTES: u64 = 1 << 20;

/// A scan in progress. Dropping it stops the scan.
pub struct Scan {
    batches: mpsc::Receiver<Vec<Scanned>>,
    batch: std::vec::IntoIter<Scanned>,
}

impl Scan {
    /// Returns the next item, or `None` at the end.
    pub async fn recv(&mut self) -> Option<Scanned> {
        while self.batch.as_slice().is_empty() {
            self.batch = self.batches.recv().await?.into_iter();
        }
        self.batch.next()
    }
}

/// What a scan yields.
pub enum Scanned {
    Entry(Box<ScannedEntry>),
    /// All entries of the directory with this index in the window have been yielded.
    Complete(usize),
    /// A directory could not be listed.
    Unlisted(CliError),
}

/// A scanned directory entry.
pub struct ScannedEntry {
    /// Index of the parent directory in the window.
    pub directory: usize,
    pub name: Name,
    pub path: PathBuf,
    pub result: Result<LocalInode>,
}

/// Hard-linked files seen so far, so that their contents are read only once.
pub type SeenFiles = Arc<Mutex<HashSet<FileId>>>;

/// Scans a window of directories. Reads the small files for which `is_needed` holds, given their directory's index.
pub fn scan(
    tasks: &Tasks,
    window: Vec<PathBuf>,
    seen_files: SeenFiles,
    is_needed: impl Fn(usize, &Name, &NewInode) -> bool + Send + 'static,
) -> Scan {
    let (sender, receiver) = producer_channel(QUEUE_CAPACITY);
    tasks.spawn_blocking("read directories", OnError::Log, move || {
        for (directory, path) in window.iter().enumerate() {
            if scan_one(directory, path, &seen_files, &is_needed, &sender).is_err() {
                // The receiver was dropped.
                return;
            }
        }
    });
    Scan { batches: receiver, batch: Vec::new().into_iter() }
}

struct ReceiverClosed;

fn scan_one(
    directory: usize,
    path: &Path,
    seen_files: &SeenFiles,
    is_needed: &impl Fn(usize, &Name, &NewInode) -> bool,
    sender: &mpsc::Sender<Vec<Scanned>>,
) -> Result<(), ReceiverClosed> {
    let send = |found| send_blocking(sender, found).map_err(|_| ReceiverClosed);
    let names = match names(path) {
        Ok(names) => names,
        Err(error) => return send(vec![Scanned::Unlisted(error)]),
    };
    let mut batch = Vec::new();
    let mut bytes = 0;
    for name in names {
        let path = path.join(&name);
        let Ok(name) = Name::new(Bytes::copy_from_slice(name.as_bytes())) else { continue };
        let result = load(&path, seen_files, |inode| is_needed(directory, &name, inode));
        bytes += result.as_ref().map_or(0, |found| found.inode.size);
        batch.push(Scanned::Entry(Box::new(ScannedEntry { directory, name, path, result })));
        if batch.len() >= BATCH_ENTRIES || bytes >= BATCH_BYTES {
            send(std::mem::take(&mut batch))?;
            bytes = 0;
        }
    }
    batch.push(Scanned::Complete(directory));
    send(batch)
}

/// Returns the entry names sorted, so that uploads are deterministic.
fn names(path: &Path) -> Result<Vec<OsString>> {
    let failed = |error| CliError::local("list", path, error);
    let entries = with_short_path(path, Path::read_dir).map_err(failed)?;
    let mut names = entries.map(|entry| Ok(entry?.file_name())).collect::<Result<Vec<_>, _>>().map_err(failed)?;
    names.sort_unstable();
    Ok(names)
}

fn load(path: &Path, seen_files: &SeenFiles, is_needed: impl Fn(&NewInode) -> bool) -> Result<LocalInode> {
    let mut inode = source::inspect(path)?;
    if inode.link_id.is_none_or(|id| seen_files.lock().insert(id)) && is_needed(&inode.inode) {
        source::read(path, &mut inode)?;
    }
    Ok(inode)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn batches_end_at_a_number_of_entries_or_bytes() {
        let dir = tempfile::tempdir().unwrap();
        for number in 100..200 {
            let file = runtime::Files::real().create(&dir.path().join(number.to_string())).unwrap();
            file.write_all_at(if number == 109 { BATCH_BYTES } else { 0 }, b"content").unwrap();
        }
        let tasks = Tasks::new("test");
        let mut found = scan(&tasks, vec![dir.path().to_owned()], SeenFiles::default(), |_, _, _| true);
        for length in [10, 64, 27] {
            assert_eq!(found.batches.recv().await.unwrap().len(), length);
        }
    }

    #[tokio::test]
    async fn scan_is_ordered_and_reads_hard_linked_files_once() {
        let dir = tempfile::tempdir().unwrap();
        let files = runtime::Files::real();
        files.write_atomic(&dir.path().join("a"), b"content", 0o600).unwrap();
        std::fs::hard_link(dir.path().join("a"), dir.path().join("b")).unwrap();
        std::os::unix::net::UnixListener::bind(dir.path().join("c")).unwrap();
        let tasks = Tasks::new("test");
        let mut found =
            scan(&tasks, vec![dir.path().to_owned(), "/nowhere".into()], SeenFiles::default(), |_, _, _| true);
        let mut seen = Vec::new();
        while let Some(found) = found.recv().await {
            seen.push(match found {
                Scanned::Unlisted(_) => "unlisted".to_owned(),
                Scanned::Complete(directory) => format!("{directory} complete"),
                Scanned::Entry(entry) => match entry.result {
                    Err(_) => format!("{} unreadable", entry.name),
                    Ok(LocalInode { body: source::Body::Buffered(_), .. }) => format!("{} buffered", entry.name),
                    Ok(_) => format!("{} none", entry.name),
                },
            });
        }
        assert_eq!(seen, ["a buffered", "b none", "c none", "0 complete", "unlisted"]);
    }
}
