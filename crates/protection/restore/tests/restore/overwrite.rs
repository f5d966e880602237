//! Restores over existing files.

use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::Path;

use restore::{Existing, Report};
use runtime::Files;

use crate::fixture::{Fixture, Options, read};
use crate::{BLOCK, block_bytes, check};

/// Lists a directory recursively, with the digest of each regular file.
fn listing(dir: &Path) -> Vec<(std::path::PathBuf, Option<types::Digest>)> {
    let mut found = vec![];
    let mut queue = vec![dir.to_owned()];
    while let Some(dir) = queue.pop() {
        for entry in std::fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            let kind = path.symlink_metadata().unwrap().file_type();
            if kind.is_dir() {
                queue.push(path.clone());
            }
            found.push((path.clone(), kind.is_file().then(|| block::digest(&read(&path)))));
        }
    }
    found.sort();
    found
}

async fn restore_over(fixture: &Fixture) -> Report {
    fixture.restore(None, Existing::Overwrite, Options::Default).await.1
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_file_leaves_existing_links_unchanged() {
    let fixture = Fixture::new().await;
    fixture.restore(None, Existing::Reject, Options::Default).await;
    let data = fixture.out().join("srv/data");
    let files = Files::real();
    for (path, at) in [("d/large", 10), ("d/deep/small-20", 0), ("linked", 3)] {
        files.open_write(&data.join(path)).unwrap().write_all_at(at, b"of the user").unwrap();
    }
    std::fs::hard_link(data.join("linked"), data.join("d/mine")).unwrap();
    let before = listing(&data);
    fixture.damage_all_slots();

    let report = restore_over(&fixture).await;
    assert_eq!(report.failed, 1 + 1 + 3, "{:?}", report.failures);
    assert_eq!(listing(&data), before);
    let inodes = ["linked", "d/again", "d/mine"].map(|path| data.join(path).metadata().unwrap().ino());
    assert!(inodes.iter().all(|inode| *inode == inodes[0]), "the hard links must still share an inode");
}

#[tokio::test(flavor = "multi_thread")]
async fn external_hard_link_keeps_old_content() {
    let fixture = Fixture::new().await;
    fixture.restore(None, Existing::Reject, Options::Default).await;
    let data = fixture.out().join("srv/data");
    std::fs::hard_link(data.join("linked"), data.join("d/mine")).unwrap();
    std::fs::hard_link(data.join("d/large"), data.join("d/larger")).unwrap();
    Files::real().open_write(&data.join("d/larger")).unwrap().write_all_at(10, b"of the user").unwrap();
    let mine = [data.join("d/mine"), data.join("d/larger")].map(|path| (read(&path), path));
    let modes = mine.clone().map(|(_, path)| path.metadata().unwrap().permissions());

    let report = restore_over(&fixture).await;
    assert_eq!(report.failed, 0, "{:?}", report.failures);
    check(&data);
    for ((content, path), mode) in mine.iter().zip(modes) {
        assert!(read(path) == *content, "{}", path.display());
        assert_eq!((path.metadata().unwrap().nlink(), path.metadata().unwrap().permissions()), (1, mode));
    }
    assert_eq!(&read(&mine[1].1)[..BLOCK][10..21], b"of the user");
    assert_ne!(block_bytes(0)[10..21], *b"of the user");
}

#[tokio::test(flavor = "multi_thread")]
async fn replaces_other_file_types_except_non_empty_directories() {
    let fixture = Fixture::new().await;
    fixture.restore(None, Existing::Reject, Options::Default).await;
    let data = fixture.out().join("srv/data");
    let outside = fixture.dir.path().join("outside");
    std::fs::write(&outside, "outside").unwrap();
    let replace = |path: &str| {
        std::fs::remove_file(data.join(path)).unwrap();
        data.join(path)
    };
    symlink(&outside, replace("inline")).unwrap();
    symlink(&outside, replace("d/again")).unwrap();
    std::fs::write(replace("d/link"), "a file").unwrap();
    std::fs::create_dir(replace("d/deep/small-20")).unwrap();
    std::fs::write(data.join("d/deep/small-20/mine"), "mine").unwrap();

    let report = restore_over(&fixture).await;
    let failed: Vec<_> = report.failures.iter().map(|failed| failed.path.clone()).collect();
    assert_eq!(failed, ["/srv/data/d/deep/small-20"], "{:?}", report.failures);
    assert_eq!(report.failures[0].reason, "a directory is in the way");
    assert_eq!(report.damaged, 0);
    assert_eq!(read(&data.join("d/deep/small-20/mine")), b"mine");
    assert_eq!(read(&outside), b"outside");

    std::fs::remove_dir_all(data.join("d/deep/small-20")).unwrap();
    std::fs::remove_dir_all(data.join("d/deep")).unwrap();
    std::fs::write(data.join("d/deep"), "a file where a directory was").unwrap();
    assert_eq!(restore_over(&fixture).await.failed, 0);
    check(&data);
}

#[tokio::test(flavor = "multi_thread")]
async fn overwrites_read_only_directories() {
    let fixture = Fixture::new().await;
    fixture.restore(Some("/srv/data"), Existing::Reject, Options::Default).await;
    let out = fixture.out();
    for path in ["d/deep", "d", ""] {
        std::fs::remove_file(out.join(path).join("again")).ok();
        std::fs::set_permissions(out.join(path), std::fs::Permissions::from_mode(0o500)).unwrap();
    }
    let (_, report) = fixture.restore(Some("/srv/data"), Existing::Overwrite, Options::Default).await;
    assert_eq!(report.failed, 0, "{:?}", report.failures);
    check(&out);
}

#[tokio::test(flavor = "multi_thread")]
async fn target_may_be_symlink_to_directory() {
    let fixture = Fixture::new().await;
    let dir = fixture.dir.path().join("elsewhere");
    std::fs::create_dir(&dir).unwrap();
    symlink(&dir, fixture.out()).unwrap();
    let (_, report) = fixture.restore(None, Existing::Reject, Options::Default).await;
    assert_eq!(report.failed, 0, "{:?}", report.failures);
    check(&dir.join("srv/data"));
    assert!(fixture.out().symlink_metadata().unwrap().is_symlink());
}

#[tokio::test(flavor = "multi_thread")]
async fn restores_resized_files_and_filled_holes() {
    let fixture = Fixture::new().await;
    fixture.restore(None, Existing::Reject, Options::Default).await;
    let data = fixture.out().join("srv/data");
    let files = Files::real();
    files.open_write(&data.join("d/large")).unwrap().write_all_at(2_000_000, b"in the hole").unwrap();
    files.open_write(&data.join("inline")).unwrap().write_all_at(1000, b"beyond the end").unwrap();
    files.open_write(&data.join("d/deep/empty")).unwrap().write_all_at(0, b"not empty").unwrap();
    files.open_write(&data.join("d/deep/small-20")).unwrap().set_len(10).unwrap();
    let report = restore_over(&fixture).await;
    assert_eq!(report.failed, 0, "{:?}", report.failures);
    check(&data);
    let names = listing(&data);
    assert!(names.iter().all(|(path, _)| !path.to_string_lossy().contains(".holdfast")), "temporary files remain");
}
