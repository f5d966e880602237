//! Interrupted restores of a large file.

use std::fs;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use restore::{Existing, LocalTarget};
use site::Veto;
use types::ErrorKind;

use crate::fixture::{BLOCK, Fixture, Options, block_bytes};

/// The image has ten extents, this many bytes apart. Every second one is only part of its block.
const STRIDE: usize = 2_000_000;
const SIZE: u64 = 10 * STRIDE as u64;
const IMAGE: Option<&str> = Some("/data/image");

fn extent_length(number: u8) -> usize {
    BLOCK - usize::from(number % 2)
}

fn entries(fixture: &Fixture) -> Vec<PathBuf> {
    fs::read_dir(fixture.out()).unwrap().map(|entry| entry.unwrap().path()).collect()
}

/// Loses the site after eight extents, and returns the partial file.
async fn interrupt() -> (Fixture, PathBuf) {
    let mut fixture = Fixture::of(b"/data", |tree| {
        tree.directory(1);
        tree.file(2, 1, "image", SIZE);
        for number in 0..10 {
            tree.block(2, u64::from(number) * STRIDE as u64, &block_bytes(number), extent_length(number));
        }
    })
    .await;
    let allowed = Arc::new(AtomicI64::new(i64::MAX));
    let left = Arc::clone(&allowed);
    let outage = || Veto { kind: ErrorKind::Unavailable, reason: "outage".into() };
    fixture.site = fixture.site.guarded(move |_| (left.fetch_sub(1, Ordering::Relaxed) <= 0).then(outage));
    let plan = fixture.plan(IMAGE, Options::Tiny).await.unwrap();
    plan.summary().await.unwrap();
    allowed.store(8, Ordering::Relaxed);
    let target = LocalTarget::open(&fixture.out(), Existing::Reject).unwrap();
    restore::run(&plan, target, Arc::default()).await.unwrap_err();
    allowed.store(i64::MAX, Ordering::Relaxed);
    let [partial]: [PathBuf; 1] = entries(&fixture).try_into().unwrap();
    assert!(!partial.ends_with("image"));
    assert_eq!(partial.metadata().unwrap().mode() & 0o777, 0o600);
    (fixture, partial)
}

/// Restores again, checks the result and the dry run, and returns the number of extents downloaded.
async fn finish(fixture: &Fixture) -> u64 {
    let target = LocalTarget::open(&fixture.out(), Existing::Reject).unwrap();
    let plan = fixture.plan(IMAGE, Options::Tiny).await.unwrap();
    let summary = plan.summary_over(Some(&target)).await.unwrap();
    let report = restore::run(&plan, target, Arc::default()).await.unwrap();
    assert_eq!((report.failed, report.requests), (0, summary.requests), "{report:?}");
    let mut expected = vec![0; 10 * STRIDE];
    for number in 0..10 {
        let length = extent_length(number);
        expected[usize::from(number) * STRIDE..][..length].copy_from_slice(&block_bytes(number)[..length]);
    }
    assert_eq!(entries(fixture), [fixture.out().join("image")]);
    assert!(fs::read(fixture.out().join("image")).unwrap() == expected);
    report.requests
}

#[tokio::test(flavor = "multi_thread")]
async fn large_file_continues_where_it_stopped() {
    let (fixture, _) = interrupt().await;
    assert_eq!(finish(&fixture).await, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn partial_file_of_another_version_supplies_only_verified_blocks() {
    let (fixture, partial) = interrupt().await;
    let file = fs::OpenOptions::new().write(true).open(partial).unwrap();
    // A block, a hole, a part of a block, the final hole, and the version.
    for offset in [0, BLOCK as u64, STRIDE as u64, SIZE - 1000, SIZE] {
        file.write_all_at(b"other", offset).unwrap();
    }
    assert_eq!(finish(&fixture).await, 7);
}

#[tokio::test(flavor = "multi_thread")]
async fn link_in_place_of_a_partial_file_is_not_written_through() {
    let links: [fn(&Path, &Path) -> std::io::Result<()>; 2] =
        [|to, at| symlink(to, at), |to, at| fs::hard_link(to, at)];
    for link in links {
        let (fixture, partial) = interrupt().await;
        let victim = fixture.dir.path().join("victim");
        fs::write(&victim, "untouched").unwrap();
        fs::remove_file(&partial).unwrap();
        link(&victim, &partial).unwrap();
        assert_eq!(finish(&fixture).await, 10);
        assert_eq!(fs::read_to_string(victim).unwrap(), "untouched");
    }
}
