//! Request counts of reading and coalescing.

use bytes::Bytes;
use repo::{EntryRecord, EntryRow, InodeRow, RecoveryKit, Repository, Unlock};
use site::Operation;
use types::{Epoch, FileKind, Lin, Name};

use crate::fixture::{Fixture, REPOSITORY, SET, check, read};

#[tokio::test]
async fn cost_of_reading_a_file_does_not_grow_with_history() {
    let (mut fixture, [_, mut tree]) = Fixture::with_two_backups_of(70, 40, &[100]).await;
    fixture.options = repo::CoalesceOptions::default();
    let files = tree.files.keys().copied().collect::<Vec<_>>();
    let mut trees = Vec::new();
    let private = fixture.keys.keys.private.clone();
    let kit = RecoveryKit { repository: REPOSITORY, private, url: fixture.site.url().to_owned() };
    // Enough for a second page of commits and a second checkpoint.
    for (epoch, lin) in (3..=140).zip(files.iter().cycle()) {
        let before = tree.clone();
        tree.files.insert(*lin, fixture.seed.bytes::<100>().to_vec());
        fixture.back_up(epoch, Some(epoch - 1), &before, &tree).await;
        trees.push((epoch, tree.clone()));

        let _ = fixture.recording.take();
        let repository = Repository::open_head(&fixture.site, Unlock::Kit(kit.clone())).await.unwrap();
        let backup = repository.at(SET, Epoch(epoch)).unwrap();
        backup.prefetch().await.unwrap();
        let extent = backup.extents_of(*lin).await.unwrap().next().await.unwrap().unwrap().extent.unwrap();
        assert_eq!(backup.block(&extent.location, &extent.digest).await.unwrap(), tree.files[lin]);
        let requests = fixture.recording.take();
        // 4 listings, bootstrap and key twice, 4 commits, 2 manifests, 6 runs of 4 tables, and the block.
        assert!(requests.total() <= 39 && requests.of(Operation::Size) == 0, "backup {epoch}: {requests:?}");
    }
    let repository = fixture.open().await.list().await.unwrap();
    assert_eq!(repository.backups().len(), 140);
    for (epoch, tree) in trees.iter().step_by(17) {
        assert_eq!(&read(&repository, *epoch).await.unwrap(), tree, "backup {epoch}");
    }
    let report = check(&repository, repo::CheckDepth::Blocks).await.unwrap();
    assert!(report.is_clean() && report.backups == 140, "{report:?}");
}

#[tokio::test]
async fn coalesce_reads_small_footer_in_one_request() {
    let mut fixture = Fixture::new(71).await;
    fixture.options = repo::CoalesceOptions::default();
    let mut reports = Vec::new();
    for sequence in 0..10 {
        let mut object = fixture.object(1, sequence);
        object.add_inline(&sequence.to_be_bytes()).unwrap();
        reports.push(fixture.put(&object.finish().unwrap()).await);
    }
    let _ = fixture.recording.take();
    fixture.merge(&fixture.site, fixture.writer(1, 100), &reports).await.unwrap();
    assert_eq!(fixture.recording.take().requests, [(Operation::GetRange, 10), (Operation::Put, 4)].into());
}

#[tokio::test]
async fn large_run_falls_back_to_mirror_per_row_group() {
    let (mut fixture, _) = Fixture::with_two_backups_of(72, 6, &[100]).await;
    fixture.options.runs.length = 64 << 20;
    let first = fixture.open().await.list().await.unwrap().at(SET, Epoch(1)).unwrap();
    let mut row = first.inode(Lin(1)).await.unwrap().unwrap();
    let mut object = fixture.object(3, 0);
    for lin in 1000..1050 {
        row.inode.as_mut().unwrap().xattrs = vec![("user.a".into(), fixture.seed.bytes::<60_000>().to_vec().into())];
        object.add_inode(InodeRow { lin: Lin(lin), from: Epoch(3), seq: repo::ObjectNumber::OWN, ..row.clone() });
    }
    let commit = fixture.commit(3, Some(2), &[fixture.put(&object.finish().unwrap()).await]).await;
    let run = commit.runs.iter().max_by_key(|run| run.size).unwrap().name().to_string();
    let expected = read(&fixture.open().await.list().await.unwrap(), 3).await.unwrap();
    for (copy, offset) in repo::mirror::names(&run).iter().zip([100_000, 2_500_000]) {
        let mut bytes = fixture.memory.contents()[copy].to_vec();
        bytes[offset] ^= 1;
        fixture.memory.replace(copy, Some(Bytes::from(bytes)));
    }
    let repository = fixture.open().await.list().await.unwrap();
    assert_eq!(read(&repository, 3).await.unwrap(), expected);
    assert_eq!(repository.take_damage()[0].name, run);
}

#[tokio::test]
async fn listing_from_a_name_skips_the_earlier_row_groups() {
    let mut fixture = Fixture::new(73).await;
    fixture.options = repo::CoalesceOptions::default();
    fixture.options.runs.rows_per_group = 500;
    // Incompressible, after a prefix that is longer than Parquet's default statistics.
    let name = |number: usize| {
        let noise = fixture.seed.bytes::<180>().map(|byte| byte | 0x80);
        Name::new([format!("{number:075}").as_bytes(), &noise[..]].concat()).unwrap()
    };
    let names: Vec<_> = (0..16_000).map(name).collect();
    let mut object = fixture.object(1, 0);
    let entry = Some(EntryRecord { lin: Lin(9), kind: FileKind::File });
    for name in names.iter().cloned() {
        let from = Epoch(1);
        let seq = repo::ObjectNumber::OWN;
        object.add_entry(EntryRow { set: SET, parent: Lin(1), name, from, seq, entry });
    }
    let commit = fixture.commit(1, None, &[fixture.put(&object.finish().unwrap()).await]).await;
    assert!(commit.runs.iter().any(|run| run.size > 2 << 20));

    let backup = fixture.open().await.list().await.unwrap().at(SET, Epoch(1)).unwrap();
    let _ = fixture.recording.take();
    let mut page = backup.directory_from(Lin(1), format!("{:075}", 15_450).as_bytes()).await.unwrap();
    for name in &names[15_450..15_550] {
        assert_eq!(&page.next().await.unwrap().unwrap().name, name);
    }
    let requests = fixture.recording.take();
    assert!(requests.total() <= 3 && requests.bytes_down < 400_000, "{requests:?}");
    for index in [0, 499, 500, 15_999] {
        assert!(backup.entry(Lin(1), &names[index]).await.unwrap().is_some(), "{index}");
    }
    assert_eq!(backup.entry(Lin(1), &Name::new("z").unwrap()).await.unwrap(), None);
}

#[tokio::test]
async fn finding_a_block_reads_one_row_group_of_a_large_table() {
    let mut fixture = Fixture::new(73).await;
    fixture.options = repo::CoalesceOptions::default();
    let mut object = fixture.object(1, 0);
    let mut digests = Vec::new();
    for number in 0..100_000_u32 {
        digests.push(object.add_inline(&number.to_be_bytes()).unwrap().0);
    }
    let report = fixture.put(&object.finish().unwrap()).await;
    fixture.commit(1, None, &[report]).await;
    let inventory = repo::Inventory::of(&fixture.open().await.list().await.unwrap());
    let size = inventory.runs().iter().find(|run| run.table == repo::Table::Blocks).unwrap().size;
    let last = *digests.iter().max().unwrap();
    let _ = fixture.recording.take();
    let wanted = [digests[0], last].into();
    assert_eq!(inventory.find_blocks(&wanted).await.unwrap().into_keys().collect::<Vec<_>>(), Vec::from_iter(wanted));
    let read = fixture.recording.take().bytes_down;
    assert!(read < size / 4, "{read} of {size} bytes");
    assert_eq!(inventory.find_blocks(&digests.into_iter().collect()).await.unwrap().len(), 100_000);
}

#[tokio::test]
async fn preflight_finds_the_loss_of_an_object_beyond_the_first_page() {
    let mut fixture = Fixture::new(74).await;
    fixture.options = repo::CoalesceOptions::default();
    let mut reports = Vec::new();
    for sequence in 0..1002 {
        let mut object = fixture.object(1, sequence);
        object.add_inline(&sequence.to_be_bytes()).unwrap();
        reports.push(fixture.put(&object.finish().unwrap()).await);
    }
    fixture.commit(1, None, &reports).await;
    let head = fixture.open().await.list().await.unwrap().head_state().cloned();
    fixture.memory.replace(&reports[1001].name, None);

    let _ = fixture.recording.take();
    let repository = Repository::with_keys(&fixture.site, REPOSITORY, &fixture.keys.keys.writer);
    let found = repo::Preflight::run(repository, head, SET).await.unwrap();
    assert_eq!(found.lost_objects.len(), 1);
    let requests = fixture.recording.take();
    assert!(requests.total() < 50, "{requests:?}");
}
