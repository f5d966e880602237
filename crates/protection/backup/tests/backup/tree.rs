//! Describes and compares trees in the cluster and in a restored directory.

use std::collections::BTreeMap;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use backup::Options;
use namespace::{StoredContent, View};
use restore::{Existing, LocalTarget, Plan, RestoreOptions, Selection, Source};
use runtime::Files;
use types::{FileKind, Job, Lin};

use crate::cluster::Cluster;

/// The attributes and content at a path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Inode {
    pub kind: FileKind,
    mode: u32,
    mtime: (i64, i64),
    pub content: Vec<u8>,
    /// All paths of the inode.
    pub names: Vec<Vec<u8>>,
}

/// A tree, by path.
pub type Tree = BTreeMap<Vec<u8>, Inode>;

/// Returns options that split a small tree into many units and objects.
pub fn small() -> Options {
    let mut options = Options::default();
    options.units.items_max = 5;
    options.units.bytes_target = 400_000;
    options.units.range_length = 1_000_000;
    options.objects.capacity = 1 << 20;
    options.poll = std::time::Duration::from_millis(20);
    options.restart_pause = std::time::Duration::from_millis(50);
    options.retry_first = std::time::Duration::from_millis(10);
    options.request_deadline = std::time::Duration::from_secs(2);
    options.check_deadline = std::time::Duration::from_secs(1);
    options.coordinator_grace = std::time::Duration::from_millis(200);
    options
}

/// Reads the tree below a directory in the cluster.
pub async fn of_cluster(cluster: &Cluster, view: &View, root: Lin) -> Tree {
    let mut tree = Tree::new();
    let mut names: BTreeMap<Lin, Vec<Vec<u8>>> = BTreeMap::new();
    let mut waiting = vec![(Vec::new(), root)];
    let mut files = Vec::new();
    while let Some((path, lin)) = waiting.pop() {
        let attributes = view.attributes(lin).unwrap();
        let content = match attributes.kind {
            FileKind::File => cluster.read(view, lin).await,
            FileKind::Symlink => match view.content(lin).unwrap() {
                StoredContent::Target(target) => target.to_vec(),
                other => panic!("a symbolic link holds {other:?}"),
            },
            FileKind::Pipe | FileKind::Socket => Vec::new(),
            // Only root could restore devices.
            kind @ (FileKind::CharDevice | FileKind::BlockDevice) => panic!("{kind:?} in the tree"),
            FileKind::Directory => {
                let below = |name: &[u8]| [&path[..], name].join(&b'/');
                let entries = view.read_directory(lin, None, usize::MAX).unwrap();
                waiting.extend(entries.into_iter().map(|entry| (below(entry.name.as_bytes()), entry.lin)));
                Vec::new()
            }
        };
        names.entry(lin).or_default().push(path.clone());
        let mtime = (attributes.mtime.seconds, i64::from(attributes.mtime.nanoseconds));
        let found = Inode { kind: attributes.kind, mode: attributes.mode, mtime, content, names: Vec::new() };
        files.push((path, lin, found));
    }
    for (path, lin, mut found) in files {
        found.names.clone_from(&names[&lin]);
        found.names.sort();
        tree.insert(path, found);
    }
    tree
}

/// Reads the tree below a local directory.
pub fn of_dir(root: &Path) -> Tree {
    let mut tree = Tree::new();
    let mut names: BTreeMap<u64, Vec<Vec<u8>>> = BTreeMap::new();
    let mut waiting = vec![(Vec::new(), root.to_owned())];
    let mut files = Vec::new();
    while let Some((path, local)) = waiting.pop() {
        let stat = local.symlink_metadata().unwrap();
        let (kind, content) = if stat.is_dir() {
            for entry in std::fs::read_dir(&local).unwrap() {
                let entry = entry.unwrap();
                waiting.push(([&path[..], entry.file_name().as_bytes()].join(&b'/'), entry.path()));
            }
            (FileKind::Directory, Vec::new())
        } else if stat.is_symlink() {
            (FileKind::Symlink, local.read_link().unwrap().as_os_str().as_bytes().to_vec())
        } else if stat.file_type().is_fifo() {
            (FileKind::Pipe, Vec::new())
        } else if stat.file_type().is_socket() {
            (FileKind::Socket, Vec::new())
        } else {
            (FileKind::File, Files::real().read(&local).unwrap())
        };
        names.entry(stat.ino()).or_default().push(path.clone());
        // Linux gives every symbolic link this mode.
        let mode = if stat.is_symlink() { 0o750 } else { stat.mode() & 0o7777 };
        let mtime = (stat.mtime(), stat.mtime_nsec());
        files.push((path, stat.ino(), Inode { kind, mode, mtime, content, names: Vec::new() }));
    }
    for (path, inode, mut found) in files {
        found.names.clone_from(&names[&inode]);
        found.names.sort();
        tree.insert(path, found);
    }
    tree
}

/// Restores a job's backup and returns the tree below a path.
pub async fn restored(cluster: &Cluster, job: &Job, below: &str) -> Tree {
    let (out, report) = restore_into(cluster, job).await;
    assert!(report.is_complete(), "{:?}", report.failures);
    of_dir(&out.join(below.trim_start_matches('/')))
}

/// Restores a job's backup into a new directory.
pub async fn restore_into(cluster: &Cluster, job: &Job) -> (PathBuf, restore::Report) {
    let source = Source { repository: cluster.repository().await, set: job.set, epoch: job.epoch };
    restore_source(cluster, &source, &format!("restored-{}", job.id)).await
}

/// Restores into the new directory `name`.
pub async fn restore_source(cluster: &Cluster, source: &Source, name: &str) -> (PathBuf, restore::Report) {
    let out = cluster.dir.path().join(name);
    let options = RestoreOptions::new(cluster.dir.path().join("names"));
    let plan = Plan::build(source, &Selection::Everything, &Files::real(), options).await.unwrap();
    let target = LocalTarget::open(&out, Existing::Reject).unwrap();
    let report = restore::run(&plan, target, std::sync::Arc::default()).await.unwrap();
    (out, report)
}

/// Counts the inodes in a tree.
pub fn lins(tree: &Tree) -> u64 {
    tree.iter().filter(|(path, found)| found.names.first() == Some(*path)).count() as u64
}

/// Asserts that two trees are equal, naming the first path that differs.
pub fn assert_same(expected: &Tree, found: &Tree) {
    for (path, wanted) in expected {
        let name = String::from_utf8_lossy(path);
        let actual = found.get(path).unwrap_or_else(|| panic!("{name:?} was not restored"));
        let summary = |found: &Inode| (found.kind, found.mode, found.mtime, found.content.len(), found.names.clone());
        assert_eq!(summary(wanted), summary(actual), "{name:?}");
        assert!(wanted.content == actual.content, "the content of {name:?}");
    }
    assert_eq!(expected.len(), found.len(), "unexpected paths were restored");
}
