//! Invalid repositories: forks, broken chains, unsupported versions and dangling references.

use bytes::Bytes;
use repo::{BackupInfo, Commit, CommitKind, ExtentRecord, ExtentRow, NewCommit, ObjectNumber, RepoError, Repository};
use types::{Epoch, ErrorKind, Lin, NodeId, SetId, Timestamp};

use crate::fixture::{Fixture, REPOSITORY, SET, check, read};

#[tokio::test]
async fn fork_error_names_both_commits() {
    let (fixture, _) = Fixture::with_two_backups(50).await;
    let head = fixture.open().await.list().await.unwrap().head().unwrap().clone();
    let mut rival = head.clone();
    rival.writer.node = NodeId(99);
    put(&fixture, &rival).await;
    let error = fixture.open().await.list().await.unwrap_err();
    assert!(matches!(error, RepoError::Fork { .. }) && error.kind() == ErrorKind::Conflict);
    for name in [head.name(), rival.name()] {
        assert!(error.to_string().contains(&name.to_string()), "{error}");
    }
}

#[tokio::test]
async fn ignores_commit_of_fenced_generation() {
    let (fixture, _) = Fixture::with_two_backups(51).await;
    let listed = fixture.open().await.list().await.unwrap();
    let writer = repo::Writer { generation: types::Generation(2), ..fixture.writer(3, 0) };
    let mut adopted =
        NewCommit::after(listed.head_state(), REPOSITORY, writer, CommitKind::Adopt, Timestamp::default());
    adopted.manifest.voids = vec![Epoch(2)];
    fixture.publish(adopted).await;
    let mut zombie = listed.head().unwrap().clone();
    zombie.writer.epoch = Epoch(7);
    zombie.number = 3;
    put(&fixture, &zombie).await;
    let listed = fixture.open().await.list().await.unwrap();
    let epochs: Vec<u64> = listed.backups().iter().map(|backup| backup.epoch.0).collect();
    assert_eq!(epochs, [1], "voided and zombie backups must not be listed");
}

#[tokio::test]
async fn detects_replaced_parent_commit() {
    let (fixture, _) = Fixture::with_two_backups(52).await;
    let listed = fixture.open().await.list().await.unwrap();
    let parent = listed.backups()[1].commit.clone();
    let mut commit = Commit::open(&parent, REPOSITORY, listed.keys(), &fixture.memory.contents()[&parent]).unwrap();
    commit.time.seconds += 1;
    let forged = commit.seal(listed.keys(), &fixture.seed).unwrap();
    fixture.replace_both(&parent, Some(forged));
    let listed = fixture.open().await.list().await.unwrap();
    let report = check(&listed, repo::CheckDepth::Structure).await.unwrap();
    assert_eq!(report.findings.iter().map(repo::Finding::name).collect::<Vec<_>>(), [parent]);
}

#[tokio::test]
async fn commit_without_parent_cannot_hide_history() {
    let (fixture, [_, second]) = Fixture::with_two_backups_of(63, 6, &[100]).await;
    let listed = fixture.open().await.list().await.unwrap();
    let mut empty = NewCommit::after(
        listed.head_state(),
        REPOSITORY,
        fixture.writer(3, 0),
        CommitKind::Catalog,
        Timestamp::default(),
    );
    empty.manifest = repo::Manifest::default();
    let ticket = empty.prepare(&fixture.site, listed.keys(), &fixture.seed).await.unwrap();
    let orphan =
        Commit { parent: None, ..Commit::open(&ticket.commit.name, REPOSITORY, listed.keys(), &ticket.bytes).unwrap() };
    put(&fixture, &orphan).await;
    let report = check(&fixture.open().await.list().await.unwrap(), repo::CheckDepth::Structure).await.unwrap();
    assert!(report.findings.iter().any(|finding| finding.reason().contains("--at-commit")), "{:?}", report.findings);
    assert_eq!(read(&fixture.open().await.list_at(2).await.unwrap(), 2).await.unwrap(), second);
}

#[tokio::test]
async fn only_loss_of_the_head_loses_a_backup() {
    let (fixture, backups) = Fixture::with_three_backups(57).await;
    let listed = fixture.open().await.list().await.unwrap();
    let older = listed.backups()[1].commit.clone();
    let head = listed.head().unwrap();
    for (name, remaining) in [(older, 3), (head.name().to_string(), 2), (head.manifest.name().to_string(), 2)] {
        let intact = fixture.memory.contents()[&name].clone();
        fixture.replace_both(&name, Some(intact.iter().map(|byte| byte ^ 1).collect()));
        let listed = fixture.open().await.list().await.unwrap();
        assert_eq!(listed.backups().len(), remaining, "without {name}");
        for (epoch, tree) in (1..).zip(&backups[..remaining]) {
            assert_eq!(&read(&listed, epoch).await.unwrap(), tree, "backup {epoch} without {name}");
        }
        if let Err(error) = listed.at(SET, Epoch(3)) {
            assert!(matches!(&error, RepoError::LostBackup { .. }) && error.to_string().contains(&name), "{error}");
        }
        let report = check(&listed, repo::CheckDepth::Structure).await.unwrap();
        assert!(report.findings.iter().any(|finding| finding.name() == name), "{:?}", report.findings);
        fixture.replace_both(&name, Some(intact));
    }
}

#[tokio::test]
async fn stray_commit_files_do_not_block_readers() {
    let (fixture, [_, second]) = Fixture::with_two_backups(58).await;
    let mut rival = fixture.open().await.list().await.unwrap().head().unwrap().clone();
    rival.writer.node = NodeId(99);
    let strays = [rival.name().to_string(), "commits/.DS_Store".to_owned()];
    for stray in &strays {
        fixture.site.put_new(stray, Bytes::from_static(b"junk")).await.unwrap();
    }
    let listed = fixture.open().await.list().await.unwrap();
    assert_eq!(listed.backups().len(), 2);
    assert_eq!(read(&listed, 2).await.unwrap(), second);
    let report = check(&listed, repo::CheckDepth::Structure).await.unwrap();
    assert_eq!(report.findings.iter().map(repo::Finding::name).collect::<Vec<_>>(), strays[..1]);
    assert_eq!(report.foreign, strays[1..]);
}

#[tokio::test]
async fn finds_newest_commit_after_many_strays() {
    let (fixture, _) = Fixture::with_two_backups(61).await;
    let keys = &fixture.keys.keys.writer;
    let head = fixture.open().await.list().await.unwrap().head().unwrap().clone();
    let newest = async || repo::newest_commit(&fixture.site, REPOSITORY, keys).await;
    for node in 100..140 {
        let mut rival = head.clone();
        (rival.writer.node, rival.writer.generation, rival.number) = (NodeId(node), types::Generation(2), node % 4);
        fixture.site.put_new(&rival.name().to_string(), Bytes::from_static(b"junk")).await.unwrap();
    }
    assert_eq!(newest().await.unwrap(), Some(head.name().to_string()));
    let recent = Repository::open_head(&fixture.site, Fixture::passphrase()).await.unwrap();
    assert_eq!((recent.head(), recent.suspects().len(), recent.lost().len()), (Some(&head), 40, 0));
}

#[tokio::test]
async fn newest_commit_skips_damage_and_detects_fork() {
    let (fixture, _) = Fixture::with_two_backups(62).await;
    let keys = &fixture.keys.keys.writer;
    let mut rival = fixture.open().await.list().await.unwrap().head().unwrap().clone();
    let name = rival.name().to_string();
    let intact = fixture.memory.contents()[&name].clone();
    fixture.replace_both(&name, Some(Bytes::from_static(b"junk")));
    let newest = repo::newest_commit(&fixture.site, REPOSITORY, keys).await.unwrap();
    assert_eq!(newest, rival.parent.as_ref().map(|parent| parent.name().to_string()));

    fixture.replace_both(&name, Some(intact));
    rival.writer.node = NodeId(99);
    put(&fixture, &rival).await;
    let error = repo::newest_commit(&fixture.site, REPOSITORY, keys).await.unwrap_err();
    assert!(matches!(error, RepoError::Fork { .. }), "{error}");
}

#[tokio::test]
async fn damaged_run_affects_only_dependent_backups() {
    for table in ["inodes", "entries", "extents", "blocks", "objects"] {
        let (fixture, backups) = Fixture::with_three_backups(59).await;
        let prefix = format!("tables/{table}/");
        let of_third = |name: &&String| name.starts_with(&prefix) && name.contains("-0000000000000003-");
        let contents = fixture.memory.contents();
        for name in contents.keys().filter(of_third) {
            fixture.replace_both(name, Some(Bytes::from_static(b"junk")));
        }
        let listed = fixture.open().await.list().await.unwrap();
        for epoch in [1, 2] {
            assert_eq!(read(&listed, epoch).await.unwrap(), backups[usize::try_from(epoch).unwrap() - 1], "{table}");
        }
        // Restores use the locations in the extents, not the `blocks` table.
        assert_eq!(read(&listed, 3).await.is_ok(), table == "blocks", "{table}");
    }
}

#[tokio::test]
async fn lost_run_does_not_affect_other_sets() {
    let (fixture, [first, second]) = Fixture::with_two_backups(60).await;
    let mut other = fixture.open().await.list().await.unwrap();
    let mut commit = NewCommit::after(
        other.head_state(),
        REPOSITORY,
        fixture.writer(3, 0),
        CommitKind::Backup,
        Timestamp::default(),
    );
    commit.add_backup(BackupInfo { set: SetId(9), ..BackupInfo::default() });
    let keys = ([9, 0, 0], [9, 9, 0]);
    commit.manifest.runs.push(repo::RunReference { writer: fixture.writer(3, 0), keys, ..other.manifest().runs[0] });
    fixture.publish(commit).await;

    fixture.back_up(4, Some(2), &second, &first).await;
    other = fixture.open().await.list().await.unwrap();
    assert_eq!(read(&other, 4).await.unwrap(), first);
    let backup = other.at(SetId(9), Epoch(3)).unwrap();
    assert!(matches!(backup.inodes().await.map(drop).unwrap_err(), RepoError::Missing { .. }));
}

#[tokio::test]
async fn reports_newer_format_version() {
    let (fixture, _) = Fixture::with_two_backups(53).await;
    let objects = fixture.memory.contents();
    let [commit, key] =
        ["commits/", "keys/"].map(|prefix| objects.keys().find(|name| name.starts_with(prefix)).unwrap());
    fixture.replace_both(commit, Some([&[99], &objects[commit][1..]].concat().into()));
    let listed = fixture.open().await.list().await.unwrap();
    assert!(listed.backups().len() == 1 && listed.lost()[0].reason.contains("version 99"), "{:?}", listed.lost());

    fixture.replace_both(key, Some(r#"{"format_version": 99}"#.into()));
    let error = Repository::open(&fixture.site, Fixture::passphrase()).await.unwrap_err();
    assert!(matches!(&error, RepoError::Version { name, .. } if name == key), "{error}");
}

#[tokio::test]
async fn merge_rejects_reference_outside_epoch() {
    let fixture = Fixture::new(54).await;
    let mut object = fixture.object(1, 0);
    let (digest, location) = object.add_inline(b"content").unwrap();
    let unlisted = fixture.writer(1, 77);
    let location = repo::Location { object: object.reference(unlisted), ..location };
    let extent = ExtentRecord { length: 7, digest, block_offset: 0, location };
    let from = Epoch(1);
    let seq = ObjectNumber::OWN;
    object.add_extent(ExtentRow { set: SET, lin: Lin(9), offset: 0, from, seq, extent: Some(extent) });
    let reports = [fixture.put(&object.finish().unwrap()).await];
    let error = fixture.merge(&fixture.site, fixture.writer(1, 100), &reports).await.unwrap_err();
    let unlisted = repo::names::Name::Object(unlisted).to_string();
    assert!(
        matches!(&error, RepoError::Missing { name, needed_by } if *name == unlisted && *needed_by == reports[0].name)
    );
}

#[tokio::test]
async fn rejects_duplicate_keys_in_object() {
    let fixture = Fixture::new(55).await;
    let mut object = fixture.object(1, 0);
    let row = repo::InodeRow { set: SET, lin: Lin(9), from: Epoch(1), seq: ObjectNumber::OWN, inode: None };
    object.add_inode(row.clone());
    object.add_inode(row);
    assert!(matches!(object.finish().unwrap_err(), RepoError::Limit { .. }));
}

#[tokio::test]
async fn moved_slot_fails_authentication() {
    let fixture = Fixture::new(56).await;
    let mut object = fixture.object(1, 0);
    let plain = [vec![1; 200_000], vec![2; 200_000]];
    let mut locations = vec![];
    for plain in &plain {
        let stored = block::encode(plain).unwrap().stored;
        locations
            .push(object.add_block(&repo::StoredBlock::new(block::digest(plain), 200_000, &stored), false).unwrap());
    }
    let object = object.finish().unwrap();
    let row = object.row(ObjectNumber::new(Epoch(1), 0).unwrap());
    let key = repo::ObjectKey::unwrap(&row, REPOSITORY, &fixture.keys.keys.private).unwrap();
    let [first, second] = [0, 1].map(|index| object.locate(locations[index], row.number));
    let range = |location: &repo::Location| {
        let start = usize::try_from(location.slot_offset).unwrap();
        &object.bytes[start..start + location.slot_length as usize]
    };
    assert!(key.open(0, range(&first)).is_ok() && key.open(1, range(&second)).is_ok());
    assert!(key.open(1, range(&first)).is_err() && key.open(0, range(&second)).is_err());
    let elsewhere = repo::ObjectRow { salt: [0; 16], ..row.clone() };
    assert!(repo::ObjectKey::unwrap(&elsewhere, REPOSITORY, &fixture.keys.keys.private).is_err());
    let renamed = repo::ObjectRow { writer: fixture.writer(1, 5), ..row };
    assert!(repo::ObjectKey::unwrap(&renamed, REPOSITORY, &fixture.keys.keys.private).is_err());
}

async fn put(fixture: &Fixture, commit: &Commit) {
    let bytes = commit.seal(&fixture.keys.keys.writer, &fixture.seed).unwrap();
    fixture.site.put_new(&commit.name().to_string(), bytes).await.unwrap();
}
