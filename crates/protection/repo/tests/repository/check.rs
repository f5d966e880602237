//! Repository checks at each depth.

use repo::{CheckDepth, RepoError, Repository, Unlock};

use crate::fixture::{Fixture, check};

#[tokio::test]
async fn intact_repository_has_no_findings() {
    let (fixture, _) = Fixture::with_two_backups(20).await;
    let repository = fixture.open().await.list().await.unwrap();
    for depth in [CheckDepth::Structure, CheckDepth::Bytes, CheckDepth::Blocks] {
        let report = check(&repository, depth).await.unwrap();
        assert!(report.is_clean(), "{report:?}");
        assert_eq!((report.backups, report.runs), (2, repository.manifest().runs.len() as u64));
        assert!(report.objects >= 4 && report.rows > 100, "{report:?}");
        assert_eq!(report.bytes > 0, depth >= CheckDepth::Bytes);
        assert_eq!(report.blocks > 50, depth == CheckDepth::Blocks);
    }
}

/// Deleting the newest commit leaves no trace except that backup's objects.
#[tokio::test]
async fn reports_uncommitted_objects() {
    let (fixture, _) = Fixture::with_two_backups(23).await;
    let repository = fixture.open().await.list().await.unwrap();
    assert_eq!(check(&repository, CheckDepth::Structure).await.unwrap().uncommitted, []);
    let epochs: Vec<_> = repository.backups().iter().map(|backup| backup.epoch).collect();
    for deleted in 1..=2 {
        // Commit names sort newest first.
        let names = fixture.memory.contents().into_keys().filter(|name| name.starts_with("commits/"));
        names.take(1).for_each(|name| fixture.replace_both(&name, None));
        let repository = fixture.open().await.list().await.unwrap();
        let report = check(&repository, CheckDepth::Structure).await.unwrap();
        assert!(report.is_clean(), "{report:?}");
        let mut reported: Vec<_> = report.uncommitted.iter().map(|backup| backup.epoch).collect();
        reported.reverse();
        assert_eq!(reported, epochs[..deleted]);
        assert!(report.uncommitted.iter().all(|backup| backup.objects > 0));
    }
}

#[tokio::test]
async fn only_block_check_needs_private_key() {
    let (fixture, _) = Fixture::with_two_backups(21).await;
    let unlock = Unlock::Writer(fixture.keys.keys.writer.clone());
    let repository = Repository::open(&fixture.site, unlock).await.unwrap().list().await.unwrap();
    assert!(check(&repository, CheckDepth::Bytes).await.unwrap().is_clean());
    let error = check(&repository, CheckDepth::Blocks).await.unwrap_err();
    assert!(matches!(error, RepoError::NeedsPrivateKey { .. }), "{error}");
}

#[tokio::test]
async fn keyless_check_detects_bit_flips() {
    let (fixture, _) = Fixture::with_two_backups(22).await;
    let report = repo::check_without_key(&fixture.site).await.unwrap();
    assert!(report.is_clean() && report.objects >= 4, "{report:?}");
    let objects: Vec<_> =
        fixture.memory.contents().into_iter().filter(|(name, _)| name.starts_with("objects/")).collect();
    for (name, bytes) in objects {
        for offset in [0, 9, bytes.len() / 2, bytes.len() - 300, bytes.len() - 50, bytes.len() - 1] {
            let mut changed = bytes.to_vec();
            changed[offset] ^= 1;
            fixture.memory.replace(&name, Some(changed.into()));
            let report = repo::check_without_key(&fixture.site).await.unwrap();
            assert_eq!((report.findings_total, report.findings[0].name()), (1, name.as_str()), "{offset}");
        }
        fixture.memory.replace(&name, Some(bytes));
    }
}
