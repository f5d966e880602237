//! Request counts of reading and coalescing.

use bytes::Bytes;
use repo::{InodeRow, RecoveryKit, Repository, Unlock};
use site::Operation;
use types::{Epoch, Lin};

use crate::fixture::{Fixture, REPOSITORY, SET, read};

#[tokio::test]
async fn open_reads_few_commits_and_each_run_once() {
    let (fixture, trees) = Fixture::with_two_backups_of(70, 6, &[100]).await;
    for epoch in 3..=20 {
        let (before, after) = if epoch % 2 == 1 { (1, 0) } else { (0, 1) };
        fixture.back_up(epoch, Some(epoch - 1), &trees[before], &trees[after]).await;
    }
    let private = fixture.keys.keys.private.clone();
    let kit = RecoveryKit { repository: REPOSITORY, private, ..RecoveryKit::example(&fixture.seed) };
    let _ = fixture.recording.take();
    let mut repository = Repository::open_head(&fixture.site, Unlock::Kit(kit)).await.unwrap();
    assert_eq!(fixture.recording.take().total(), 12, "4 listings, bootstrap and key twice, 4 commits");

    let catalog = repository.head().unwrap().catalog();
    let backup = repository.load(&catalog[19]).await.unwrap();
    backup.prefetch().await.unwrap();
    futures::try_join!(backup.inodes(), backup.entries(), backup.extents()).unwrap();
    assert_eq!(fixture.recording.take().total(), 4 * 20, "one request per run");

    repository.load(&catalog[0]).await.unwrap();
    assert_eq!(fixture.recording.take().total(), 1, "an old backup costs its own commit");
    assert_eq!(read(&repository, 1).await.unwrap(), trees[0]);
    assert_eq!(fixture.recording.take().of(Operation::Size), 0);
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
