//! Conformance of the local backends, and behaviour of the test decorators.

mod conformance;
mod faulty;

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::symlink;
use std::sync::Arc;

use bytes::Bytes;
use runtime::{Files, Seed};
use site::{Dir, Memory, Operation, Put, Recording, Site, SiteError};
use types::ErrorKind;

use crate::faulty::{FaultPlan, Faulty};

#[tokio::test]
async fn memory_conforms() {
    conformance::check(Arc::new(Memory::default())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn dir_conforms() {
    let dir = tempfile::tempdir().unwrap();
    conformance::check(Arc::new(Dir::open(dir.path()).unwrap())).await;
}

#[tokio::test]
async fn staging_files_are_not_listed() {
    let dir = tempfile::tempdir().unwrap();
    let site = Site::open(&format!("file://{}", dir.path().display())).unwrap();
    site.put_new("objects/a", Bytes::from_static(b"a")).await.unwrap();
    Files::real().write_atomic(&dir.path().join("objects/b#1"), b"cut", 0o600).unwrap();
    assert_eq!(site.list("", None, 10).await.unwrap().len(), 1);
    assert_eq!(site.put_new("objects/b", Bytes::from_static(b"b")).await.unwrap(), Put::Created);
    assert_eq!(site.get("objects/b").await.unwrap(), "b");
}

#[tokio::test]
async fn missing_directory_is_not_created() {
    let parent = tempfile::tempdir().unwrap();
    let url = format!("file://{}/a/b", parent.path().display());
    let error = Site::open(&url).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::NotFound);
    assert!(error.to_string().contains(&url), "{error}");
    assert!(!parent.path().join("a").exists());
    Files::real().create_dirs(&parent.path().join("a/b")).unwrap();
    assert_eq!(Site::open(&url).unwrap().url(), url);
}

#[tokio::test]
async fn replaced_directory_is_detected() {
    let files = Files::real();
    let parent = tempfile::tempdir().unwrap();
    let [path, elsewhere] = ["site", "elsewhere"].map(|name| parent.path().join(name));
    files.create_dirs(&path).unwrap();
    let site = Site::open(&format!("file://{}", path.display())).unwrap();
    site.put_new("objects/a", Bytes::from_static(b"a")).await.unwrap();
    // Simulate an unmount, which leaves an empty directory.
    files.rename(&path, &elsewhere).unwrap();
    files.create_dirs(&path).unwrap();

    let errors = [
        site.put_new("objects/b", Bytes::from_static(b"b")).await.unwrap_err(),
        site.get("objects/a").await.unwrap_err(),
        site.get_range("objects/a", 0..1).await.unwrap_err(),
        site.size("objects/a").await.unwrap_err(),
        site.list("", None, 10).await.unwrap_err(),
    ];
    for error in errors {
        assert!(matches!(error, SiteError::Replaced { .. }), "{error}");
        assert!(error.to_string().contains(site.url()), "{error}");
    }
    assert!(files.list(&path).unwrap().is_empty());

    files.remove_dir_all(&path).unwrap();
    files.rename(&elsewhere, &path).unwrap();
    assert_eq!(site.get("objects/a").await.unwrap(), "a");
}

#[tokio::test]
async fn rejects_ambiguous_names() {
    let dir = tempfile::tempdir().unwrap();
    let site = Site::open(&format!("file://{}", dir.path().display())).unwrap();
    for name in ["", "a#1", "a/../b", "/a", "a//b", "a/"] {
        let error = site.put_new(name, Bytes::new()).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidRequest, "{name:?}: {error}");
    }
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
}

#[tokio::test]
async fn probe_accepts_directory_and_cleans_up() {
    let dir = tempfile::tempdir().unwrap();
    let site = Site::open(&format!("file://{}", dir.path().display())).unwrap();
    let report = site.probe("0001").await.unwrap();
    assert!(report.conditional_create && report.can_overwrite && report.can_delete, "{report:?}");
    assert!(site.list("", None, 10).await.unwrap().is_empty());
}

#[tokio::test]
async fn foreign_files_do_not_break_listing() {
    let directory = tempfile::tempdir().unwrap();
    let site = Site::open(&format!("file://{}", directory.path().display())).unwrap();
    site.put_new("keys/a", Bytes::new()).await.unwrap();
    let keys = directory.path().join("keys");
    for name in [&b"Icon\r"[..], b"\xff"] {
        Files::real().create(&keys.join(OsStr::from_bytes(name))).unwrap();
    }
    for (name, target) in [("dangling", "absent"), ("loop", "loop"), ("here", "."), ("device", "/dev/null")] {
        symlink(target, keys.join(name)).unwrap();
    }
    let names: Vec<_> = site.list("keys/", None, 10).await.unwrap().into_iter().map(|listed| listed.name).collect();
    assert_eq!(names, ["keys/Icon\r", "keys/a", "keys/\u{fffd}"]);
    for error in [site.get("keys/loop").await.unwrap_err(), site.put_new("keys/a/b", Bytes::new()).await.unwrap_err()] {
        assert_eq!(error.kind(), ErrorKind::Conflict, "{error} is permanent");
    }
}

#[tokio::test]
async fn recording_counts_requests_and_bytes() {
    let recording = Recording::default();
    let site = Site::over("recorded", Arc::new(Memory::default())).recorded(&recording);
    site.put_new("a", Bytes::from(vec![1; 100])).await.unwrap();
    site.get("a").await.unwrap();
    site.get_range("a", 10..20).await.unwrap();
    let requests = recording.take();
    assert_eq!((requests.of(Operation::Put), requests.of(Operation::Get), requests.of(Operation::GetRange)), (1, 1, 1));
    assert_eq!((requests.bytes_up, requests.bytes_down, requests.total()), (100, 110, 3));
    assert_eq!(recording.take().total(), 0);
}

#[tokio::test]
async fn put_same_recognizes_own_object_after_lost_response() {
    let plan = FaultPlan { rejected_per_mille: 300, reply_lost_per_mille: 300 };
    let mut failures = 0;
    let mut repeated = 0;
    for number in 0..100_u64 {
        let faulty = Faulty::new(Arc::new(Memory::default()), Seed::fixed(number), plan);
        let site = Site::over("faulty", Arc::new(faulty));
        let bytes = Bytes::from(number.to_string());
        let put = loop {
            match site.put_same("a", bytes.clone()).await {
                Ok(put) => break put,
                Err(error) => assert_eq!(error.kind(), ErrorKind::Unavailable),
            }
            failures += 1;
        };
        repeated += u32::from(put == Put::AlreadyExists);
    }
    assert!(failures > 20 && repeated > 5, "too few faults were injected: {failures} {repeated}");
}

#[tokio::test]
async fn oversized_object_is_not_read() {
    let dir = tempfile::tempdir().unwrap();
    let site = Site::open(&format!("file://{}", dir.path().display())).unwrap();
    site.put_new("commits/a", Bytes::from_static(b"a")).await.unwrap();
    let file = Files::real().open_write(&dir.path().join("commits/a")).unwrap();
    file.set_len(site::READ_LENGTH_MAX + 1).unwrap();
    for read in [site.get("commits/a").await, site.get_range("commits/a", 0..site::READ_LENGTH_MAX + 1).await] {
        let error = read.unwrap_err();
        assert!(matches!(&error, SiteError::TooLong { name, .. } if name == "commits/a"), "{error}");
        assert_eq!(error.kind(), ErrorKind::Corrupt);
    }
    assert_eq!(site.get_range("commits/a", 0..1).await.unwrap(), "a");
}
