//! End-to-end restores from a local repository.

#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "clippy allows these in test functions, but not in shared helpers"
)]
#![allow(clippy::disallowed_methods, reason = "tests prepare the target with std::fs, as a user would")]

mod fixture;
mod images;
mod overwrite;
mod restricted;
mod resume;
mod sparse;

use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;

use bytes::Bytes;
use fixture::{AFTER_HOLE, BLOCK, Fixture, Options, Tree, block_bytes, mode_of, mtime_of, read};
use restore::Existing;
use runtime::Files;
use types::{ErrorKind, FileKind, XATTR_NAME_LENGTH_MAX, XATTR_VALUE_LENGTH_MAX, XATTRS_MAX};

/// Asserts that `data` matches the default tree.
fn check(data: &Path) {
    let mut large = vec![0; usize::try_from(AFTER_HOLE).unwrap() + 2 * BLOCK + 1000];
    for number in 0..2_u8 {
        let at = usize::from(number) * BLOCK;
        large[at..at + BLOCK].copy_from_slice(&block_bytes(number));
        let at = usize::try_from(AFTER_HOLE).unwrap() + at;
        large[at..at + BLOCK].copy_from_slice(&block_bytes(number + 2));
    }
    let mut inline = b"inline content".to_vec();
    inline.resize(40, 0);
    for (path, content) in [("inline", &inline), ("d/large", &large), ("linked", &vec![7; 1000])] {
        assert!(read(&data.join(path)) == *content, "{path}");
    }
    assert_eq!(read(&data.join("d/deep/empty")), b"");
    (20..60_u8).for_each(|lin| assert_eq!(read(&data.join(format!("d/deep/small-{lin}"))), vec![lin; 5000]));

    let lins =
        [("", 1), ("d", 2), ("d/deep", 3), ("inline", 10), ("d/deep/empty", 11), ("d/large", 12), ("linked", 13)];
    for (path, lin) in lins.into_iter().chain([("d/link", 70)]) {
        let stat = data.join(path).symlink_metadata().unwrap();
        let (seconds, nanoseconds) = mtime_of(lin);
        assert_eq!((stat.mtime(), stat.mtime_nsec()), (seconds, i64::from(nanoseconds)), "{path}");
        if lin != 70 {
            assert_eq!(stat.mode() & 0o7777, mode_of(lin), "{path}");
        }
    }
    let large = data.join("d/large").metadata().unwrap();
    assert!(large.blocks() * 512 < AFTER_HOLE, "the hole takes no space");
    let inodes = ["linked", "d/again", "d/deep/and again"].map(|path| data.join(path).metadata().unwrap().ino());
    assert!(inodes.iter().all(|inode| *inode == inodes[0]));
    assert_eq!(data.join("d/link").read_link().unwrap().as_os_str().as_bytes(), b"../out");
}

#[tokio::test(flavor = "multi_thread")]
async fn restores_everything_under_original_paths() {
    let fixture = Fixture::new().await;
    let (summary, report) = fixture.restore(None, Existing::Reject, Options::Default).await;
    check(&fixture.out().join("srv/data"));
    assert_eq!((report.failed, report.warnings), (0, restore::Warnings::default()), "{:?}", report.failures);
    assert_eq!(
        (report.restored.directories, report.restored.files, report.restored.symlinks, report.restored.hard_links),
        (4, 44, 1, 2)
    );
    assert_eq!(
        (summary.restored.directories, summary.restored.files, summary.restored.symlinks, summary.link_groups),
        (4, 44, 1, 1)
    );
    assert_eq!((summary.requests, summary.bytes_fetched), (report.requests, report.bytes_fetched));
    assert_eq!(summary.restored.bytes, report.restored.bytes);
    assert_eq!(report.requests, 1, "all slots are adjacent in one object");
    assert_eq!(fixture.findings().await, [] as [String; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn restores_with_minimal_limits() {
    let fixture = Fixture::new().await;
    let (summary, report) = fixture.restore(None, Existing::Reject, Options::Tiny).await;
    check(&fixture.out().join("srv/data"));
    assert_eq!(report.failed, 0, "{:?}", report.failures);
    assert!(report.requests >= 44 - 1 - 1);
    assert_eq!(summary.requests, report.requests);
    assert!(!fixture.dir.path().join("spool").exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn restores_selected_directory_or_file() {
    let fixture = Fixture::new().await;
    let (_, report) = fixture.restore(Some("/srv/data"), Existing::Reject, Options::Default).await;
    check(&fixture.out());
    assert_eq!(report.restored.files, 44);

    Files::real().remove_dir_all(&fixture.out()).unwrap();
    let (_, report) = fixture.restore(Some("/srv/data/d/deep/"), Existing::Reject, Options::Default).await;
    assert_eq!((report.restored.directories, report.restored.files, report.failed), (1, 42, 0));
    assert_eq!(read(&fixture.out().join("and again")), vec![7; 1000]);

    Files::real().remove_dir_all(&fixture.out()).unwrap();
    let (_, report) = fixture.restore(Some("/srv/data/d/large"), Existing::Reject, Options::Default).await;
    assert_eq!((report.restored.directories, report.restored.files), (0, 1));
    assert_eq!(read(&fixture.out().join("large"))[..BLOCK], block_bytes(0));

    Files::real().remove_dir_all(&fixture.out()).unwrap();
    fixture.restore(Some("/srv"), Existing::Reject, Options::Default).await;
    check(&fixture.out().join("data"));
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_path_is_named_in_error() {
    let fixture = Fixture::new().await;
    for path in ["/srv/data/nothing", "/elsewhere", "/srv/data/inline/below"] {
        let error = fixture.plan(Some(path), Options::Default).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::NotFound);
        assert!(error.to_string().contains(path), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn overwrite_fetches_only_differences() {
    let fixture = Fixture::new().await;
    fixture.restore(None, Existing::Reject, Options::Default).await;
    let data = fixture.out().join("srv/data");
    let (_, again) = fixture.restore(None, Existing::Overwrite, Options::Default).await;
    check(&data);
    // One file uses part of a block, so its digest cannot verify it.
    assert_eq!((again.files_kept, again.restored.bytes), (43, 1000));

    let files = Files::real();
    let damaged = files.open_write(&data.join("d/large")).unwrap();
    damaged.write_all_at(10, b"damage").unwrap();
    damaged.write_all_at(AFTER_HOLE - 1000, b"not a hole").unwrap();
    files.remove(&data.join("d/deep/small-33")).unwrap();
    files.remove(&data.join("d/again")).unwrap();
    let (_, repaired) = fixture.restore(None, Existing::Overwrite, Options::Default).await;
    check(&data);
    assert_eq!(repaired.restored.bytes, BLOCK as u64 + 5000 + 1000);
}

#[tokio::test(flavor = "multi_thread")]
async fn damage_fails_only_affected_files() {
    let fixture = Fixture::new().await;
    let object = fixture.dir.path().join("site").join(&fixture.object);
    let file = Files::real().open_write(&object).unwrap();
    let byte = file.read_exact_at(5000, 1).unwrap();
    file.write_all_at(5000, &[byte[0] ^ 1]).unwrap();
    let plan = fixture.plan(None, Options::Default).await.unwrap();
    let target = restore::LocalTarget::open(&fixture.out(), Existing::Reject).unwrap();
    let report = restore::run(&plan, target, std::sync::Arc::default()).await.unwrap();

    assert!(!report.is_complete());
    assert!(report.failures.iter().all(|failure| failure.reason.contains("damaged")), "{:?}", report.failures);
    assert!(report.restored.files > 0, "unaffected files must be restored");
    let data = fixture.out().join("srv/data");
    for failure in &report.failures {
        assert!(!fixture.out().join(failure.path.trim_start_matches('/')).exists(), "{}", failure.path);
    }
    assert_eq!(read(&data.join("inline"))[..14], *b"inline content");
}

#[tokio::test(flavor = "multi_thread")]
async fn truncated_object_fails_only_lost_files() {
    let fill = |tree: &mut Tree| {
        tree.directory(1);
        for number in 0..3 {
            tree.file(10 + number, 1, &number.to_string(), 200_000);
            tree.block(10 + number, 0, &random(number), 200_000);
        }
    };
    let fixture = Fixture::of(b"/srv/data", fill).await;
    // The blocks are adjacent and fetched in one request. The last one is truncated.
    fixture.truncate_object(500_000);
    let plan = fixture.plan(None, Options::Default).await.unwrap();
    let target = restore::LocalTarget::open(&fixture.out(), Existing::Reject).unwrap();
    let report = restore::run(&plan, target, std::sync::Arc::default()).await.unwrap();
    let failed: Vec<_> = report.failures.iter().map(|failed| failed.path.clone()).collect();
    assert_eq!((failed, report.damaged), (vec!["/srv/data/2".to_owned()], 1), "{:?}", report.failures);
    for number in 0..2 {
        assert!(read(&fixture.out().join(format!("srv/data/{number}"))) == random(number), "{number}");
    }
}

/// Returns incompressible bytes.
fn random(number: u64) -> Vec<u8> {
    testkit::noise(number, 200_000)
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_object_is_named_for_each_file() {
    let fixture = Fixture::new().await;
    Files::real().remove(&fixture.dir.path().join("site").join(&fixture.object)).unwrap();
    let plan = fixture.plan(None, Options::Default).await.unwrap();
    let target = restore::LocalTarget::open(&fixture.out(), Existing::Reject).unwrap();
    let report = restore::run(&plan, target, std::sync::Arc::default()).await.unwrap();
    assert_eq!((report.restored.files, report.restored.symlinks), (1, 1), "only files without data are restored");
    assert!(report.failures.iter().all(|failure| failure.reason.contains(&fixture.object)), "{:?}", report.failures);
    assert_eq!(report.damaged, report.failed);
}

#[tokio::test(flavor = "multi_thread")]
async fn large_xattrs_limit_window_size() {
    let name = |number| Bytes::from(format!("user.{number:0width$}", width = XATTR_NAME_LENGTH_MAX - 5));
    let xattrs: Vec<_> =
        (0..XATTRS_MAX).map(|number| (name(number), Bytes::from(vec![7; XATTR_VALUE_LENGTH_MAX]))).collect();
    let fill = |tree: &mut Tree| {
        tree.directory(1);
        for lin in 10..12 {
            let content = [u8::try_from(lin).unwrap(); 5000];
            tree.inode_with(lin, FileKind::File, 5000, b"", xattrs.clone());
            tree.entry(1, &lin.to_string(), lin, FileKind::File);
            let location = tree.small(&content);
            tree.extent(lin, 0, 5000, &content, 0, location);
        }
    };
    let fixture = Fixture::of(b"/srv/data", fill).await;
    let (_, report) = fixture.restore(None, Existing::Reject, Options::Default).await;
    assert_eq!((report.failed, report.restored.files), (0, 2), "{:?}", report.failures);
    for lin in 10..12_u8 {
        assert_eq!(read(&fixture.out().join(format!("srv/data/{lin}"))), [lin; 5000]);
    }
    // Files in the same window would share one request for their bundle.
    assert_eq!(report.requests, 2, "each file should fill a window");
}

#[tokio::test(flavor = "multi_thread")]
async fn oversized_block_fails_file_without_allocating() {
    let length = u32::MAX;
    let fill = |tree: &mut Tree| {
        tree.directory(1);
        tree.file(10, 1, "bomb", u64::from(length));
        let location = repo::Location { plain_length: length, ..tree.small(b"bomb") };
        tree.extent(10, 0, usize::try_from(length).unwrap(), b"bomb", 0, location);
        tree.file(11, 1, "valid", 5);
        let location = tree.small(b"valid");
        tree.extent(11, 0, 5, b"valid", 0, location);
    };
    let fixture = Fixture::of(b"/srv/data", fill).await;
    let files = Files::real();
    files.create_dirs(&fixture.out().join("srv/data")).unwrap();
    files.create(&fixture.out().join("srv/data/bomb")).unwrap().set_len(u64::from(length)).unwrap();
    let (_, report) = fixture.restore(None, Existing::Overwrite, Options::Default).await;
    assert_eq!(read(&fixture.out().join("srv/data/valid")), b"valid");
    assert_eq!((report.failed, report.damaged), (1, 1));
    assert_eq!(report.failures[0].reason, "a block is larger than the format allows: the tables are damaged");
    let findings = fixture.findings().await;
    assert_eq!(
        findings[0],
        "backup 4, extents, /srv/data/bomb: extent at 0 references a block larger than the format allows"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_owner_drops_set_id_bits() {
    let fill = |tree: &mut Tree| {
        tree.directory(1);
        tree.owned(10, u32::MAX, 0, 0o6755);
        tree.entry(1, "user", 10, FileKind::File);
        tree.owned(11, 0, u32::MAX, 0o6755);
        tree.entry(1, "group", 11, FileKind::File);
    };
    let fixture = Fixture::of(b"/srv/data", fill).await;
    let (_, report) = fixture.restore(None, Existing::Reject, Options::Default).await;
    assert_eq!((report.failed, report.warnings.owners, report.warnings.set_id_bits), (0, 2, 2));
    for name in ["user", "group"] {
        assert_eq!(fixture.out().join("srv/data").join(name).metadata().unwrap().mode() & 0o7777, 0o755);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unreachable_directories_fail_only_their_contents() {
    let fill = |tree: &mut Tree| {
        tree.add();
        [80, 81, 90].into_iter().for_each(|lin| tree.directory(lin));
        tree.entry(81, "cycle-a", 80, FileKind::Directory);
        tree.entry(80, "cycle-b", 81, FileKind::Directory);
        tree.entry(91, "detached", 90, FileKind::Directory);
        for (parent, lin, name) in [(80, 82, "in cycle"), (90, 92, "in detached")] {
            tree.file(lin, parent, name, 10);
        }
    };
    let fixture = Fixture::of(b"/srv/data", fill).await;
    let (_, report) = fixture.restore(None, Existing::Reject, Options::Default).await;
    check(&fixture.out().join("srv/data"));
    let mut failed: Vec<_> =
        report.failures.iter().map(|failed| format!("{}: {}", failed.path, failed.reason)).collect();
    failed.sort();
    let cycle = "directory cycle";
    let detached = "parent directory is missing";
    let expected = [("cycle-b", cycle), ("detached", detached), ("in cycle", cycle), ("in detached", detached)];
    let mut expected: Vec<_> =
        expected.iter().map(|(name, reason)| format!("/{name}: {reason}: the tables are damaged")).collect();
    expected.insert(0, format!("/cycle-a: {cycle}: the tables are damaged"));
    assert_eq!(failed, expected);
    assert_eq!(report.damaged, 5);

    let findings = fixture.findings().await;
    let found = |reason: &str| findings.iter().filter(|finding| finding.contains(reason)).count();
    assert_eq!(found("directory cycle"), 2, "{findings:?}");
    assert_eq!(found("inode 91: directory inode is missing (entries: 1)"), 1, "{findings:?}");
    assert_eq!(findings.len(), 3, "the check must find the same damage: {findings:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn restores_special_files() {
    let fixture = Fixture::of(b"/srv", |tree| {
        tree.directory(1);
        tree.inode(5, FileKind::Pipe, 0, b"");
        tree.entry(1, "pipe", 5, FileKind::Pipe);
        tree.entry(1, "same pipe", 5, FileKind::Pipe);
        tree.inode(6, FileKind::Socket, 0, b"");
        tree.entry(1, "socket", 6, FileKind::Socket);
        tree.inode(7, FileKind::CharDevice, 0, b"no number");
        tree.entry(1, "damaged", 7, FileKind::CharDevice);
        tree.inode(8, FileKind::BlockDevice, 0, b"7:300");
        tree.entry(1, "disk", 8, FileKind::BlockDevice);
    });
    let fixture = fixture.await;
    let (summary, report) = fixture.restore(None, Existing::Reject, Options::Default).await;
    assert_eq!(
        (summary.restored.special_files, report.restored.hard_links, report.damaged),
        (3, 1, 1),
        "{:?}",
        report.failures
    );
    let stat = |name: &str| fixture.out().join("srv").join(name).symlink_metadata().ok();
    let pipe = stat("pipe").unwrap();
    assert!(pipe.file_type().is_fifo());
    assert_eq!((pipe.mode() & 0o7777, pipe.mtime(), pipe.nlink()), (mode_of(5), mtime_of(5).0, 2));
    assert_eq!(pipe.ino(), stat("same pipe").unwrap().ino());
    assert!(stat("socket").unwrap().file_type().is_socket());
    assert!(stat("damaged").is_none());
    let failed: Vec<_> = report.failures.iter().map(|failed| failed.path.clone()).collect();
    let damaged = "/srv/damaged".to_owned();
    match stat("disk") {
        Some(disk) => {
            assert!(disk.file_type().is_block_device() && disk.rdev() == rustix::fs::makedev(7, 300));
            assert_eq!((report.restored.special_files, failed), (3, vec![damaged]));
        }
        // Creating devices requires privileges.
        None => assert_eq!((report.restored.special_files, failed), (2, vec![damaged, "/srv/disk".to_owned()])),
    }
}
