//! Rebuilding damaged runs from object footers.

use bytes::Bytes;
use repo::{CheckDepth, RebuildOptions, Rebuilt, Repository};
use runtime::{Files, Seed};

use crate::fixture::{Fixture, Tree, check, read};

async fn list(fixture: &Fixture) -> Repository {
    fixture.open().await.list().await.unwrap()
}

/// Creates three small backups; the third has the same files as the first.
async fn three_backups(seed: u64) -> (Fixture, [Tree; 3]) {
    let (fixture, [first, second]) =
        Fixture::with_two_backups_of(seed, 18, &[0, 1, 4000, 5000, 140_000, 160_000]).await;
    fixture.back_up(3, Some(2), &second, &first).await;
    (fixture, [first.clone(), second, first])
}

/// Rebuilds runs. The returned directory must outlive the repository.
async fn rebuild(fixture: &Fixture) -> (tempfile::TempDir, Repository, Vec<Rebuilt>) {
    let dir = tempfile::tempdir().unwrap();
    let files = Files::real();
    let seed = Seed::fixed(3);
    let options = RebuildOptions { files, seed, dir: dir.path().join("tables") };
    let (repository, results) = list(fixture).await.rebuild(&options).await.unwrap();
    (dir, repository, results)
}

/// Returns the second backup's object names under a prefix.
fn of_second(fixture: &Fixture, prefix: &str) -> Vec<String> {
    let is_wanted = |name: &String| name.starts_with(prefix) && name.contains("/0000000000000001-0000000000000002-");
    fixture.memory.contents().into_keys().filter(is_wanted).collect()
}

#[tokio::test]
async fn rebuilds_damaged_and_missing_runs() {
    // The second backup deletes files, so this covers tombstones too.
    for prefix in
        ["tables/inodes/", "tables/entries/", "tables/extents/", "tables/blocks/", "tables/objects/", "tables/"]
    {
        for contents in [None, Some(Bytes::from_static(b"junk"))] {
            let (fixture, trees) = three_backups(90).await;
            let runs = of_second(&fixture, prefix);
            runs.iter().for_each(|name| fixture.replace_both(name, contents.clone()));
            let report = check(&list(&fixture).await, CheckDepth::Structure).await.unwrap();
            let is_certain = !runs.iter().any(|name| name.starts_with("tables/objects/"));
            assert_eq!(report.rebuildable, if is_certain { vec![types::Epoch(2)] } else { vec![] }, "{prefix}");

            let is_read = read(&list(&fixture).await, 2).await.is_ok();
            assert_eq!(is_read, prefix == "tables/blocks/", "{prefix}");
            let before = fixture.memory.contents();
            let (_dir, repository, results) = rebuild(&fixture).await;
            assert_eq!(fixture.memory.contents(), before, "the repository must not be modified");
            let [Rebuilt { epoch, runs: named, failure: None }] = &results[..] else { panic!("{results:?}") };
            assert_eq!((epoch.0, named.len()), (2, runs.len()), "{prefix}");
            for (epoch, tree) in (1..).zip(&trees) {
                assert!(read(&repository, epoch).await.unwrap() == *tree, "{prefix} {epoch}");
            }
        }
    }
}

#[tokio::test]
async fn intact_repository_needs_no_rebuild() {
    let (fixture, [first, _]) = Fixture::with_two_backups_of(91, 6, &[100]).await;
    let (dir, repository, results) = rebuild(&fixture).await;
    assert!(results.is_empty() && !dir.path().join("tables").exists());
    assert!(read(&repository, 1).await.unwrap() == first);
}

#[tokio::test]
async fn ignores_unreferenced_objects() {
    for damaged in ["tables/entries/", "tables/objects/"] {
        let (fixture, trees) = three_backups(92).await;
        // An unreferenced object, as left by a coordinator failover.
        fixture.put(&fixture.object(2, 7777).finish().unwrap()).await;
        of_second(&fixture, damaged).iter().for_each(|name| fixture.replace_both(name, None));
        let (_dir, repository, results) = rebuild(&fixture).await;
        let outcome = read(&repository, 2).await;
        if damaged == "tables/entries/" {
            assert!(results[0].failure.is_none() && outcome.unwrap() == trees[1], "{results:?}");
        } else {
            let failure = results[0].failure.as_ref().unwrap().to_string();
            assert!(failure.contains("do not match the recorded count and size") && outcome.is_err(), "{failure}");
            assert!(read(&repository, 1).await.unwrap() == trees[0]);
        }
    }
}

#[tokio::test]
async fn damaged_footer_fails_rebuild_and_is_named() {
    let (fixture, trees) = three_backups(93).await;
    of_second(&fixture, "tables/inodes/").iter().for_each(|name| fixture.replace_both(name, None));
    let object = of_second(&fixture, "objects/").remove(0);
    let mut bytes = fixture.memory.contents()[&object].to_vec();
    let footer = bytes.len() - 400;
    bytes[footer] ^= 1;
    fixture.memory.replace(&object, Some(bytes.into()));
    let (_dir, repository, results) = rebuild(&fixture).await;
    let failure = results[0].failure.as_ref().unwrap().to_string();
    assert!(failure.contains(&object), "{failure}");
    assert!(read(&repository, 2).await.is_err());
    assert!(read(&repository, 1).await.unwrap() == trees[0], "the earlier backup is unaffected");
}
