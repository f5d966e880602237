//! How many requests reading and coalescing take.

use bytes::Bytes;
use repo::{InodeRow, RecoveryKit, Repository, Unlock};
use site::Operation;
use types::{Epoch, Lin};

use crate::world::{REPOSITORY, SET, World, read};

#[tokio::test]
async fn opening_a_backup_reads_few_commits_and_each_run_once() {
    let (world, trees) = World::with_two_backups_of(70, 6, &[100]).await;
    for epoch in 3..=20 {
        let (before, after) = if epoch % 2 == 1 { (1, 0) } else { (0, 1) };
        world.back_up(epoch, Some(epoch - 1), &trees[before], &trees[after]).await;
    }
    let private = world.keys.keys.private.clone();
    let kit = RecoveryKit { repository: REPOSITORY, private, ..RecoveryKit::example(&world.seed) };
    let _ = world.recording.take();
    let mut repository = Repository::open_head(&world.site, Unlock::Kit(kit)).await.unwrap();
    assert_eq!(world.recording.take().total(), 12, "4 listings, bootstrap and key twice, 4 commits");

    let catalog = repository.head().unwrap().catalog();
    let backup = repository.load(&catalog[19]).await.unwrap();
    backup.prefetch().await.unwrap();
    futures::try_join!(backup.inodes(), backup.entries(), backup.extents()).unwrap();
    assert_eq!(world.recording.take().total(), 4 * 20, "one request per run");

    repository.load(&catalog[0]).await.unwrap();
    assert_eq!(world.recording.take().total(), 1, "an old backup costs its own commit");
    assert_eq!(read(&repository, 1).await.unwrap(), trees[0]);
    assert_eq!(world.recording.take().of(Operation::Size), 0);
}

#[tokio::test]
async fn coalescing_reads_each_small_footer_with_one_request() {
    let mut world = World::new(71).await;
    world.options = repo::CoalesceOptions::default();
    let mut reports = Vec::new();
    for sequence in 0..10 {
        let mut object = world.object(1, sequence);
        object.add_inline(&sequence.to_be_bytes()).unwrap();
        reports.push(world.put(&object.finish().unwrap()).await);
    }
    let _ = world.recording.take();
    world.merge(&world.site, world.writer(1, 100), &reports).await.unwrap();
    assert_eq!(world.recording.take().requests, [(Operation::GetRange, 10), (Operation::Put, 4)].into());
}

#[tokio::test]
async fn a_large_run_falls_back_to_its_mirror_row_group_by_row_group() {
    let (mut world, _) = World::with_two_backups_of(72, 6, &[100]).await;
    world.options.runs.length = 64 << 20;
    let first = world.open().await.list().await.unwrap().at(SET, Epoch(1)).unwrap();
    let mut row = first.inode(Lin(1)).await.unwrap().unwrap();
    let mut object = world.object(3, 0);
    for lin in 1000..1050 {
        row.inode.as_mut().unwrap().xattrs = vec![("user.a".into(), world.seed.bytes::<60_000>().to_vec().into())];
        object.add_inode(InodeRow { lin: Lin(lin), from: Epoch(3), seq: repo::ObjectNumber::OWN, ..row.clone() });
    }
    let commit = world.commit(3, Some(2), &[world.put(&object.finish().unwrap()).await]).await;
    let run = commit.runs.iter().max_by_key(|run| run.size).unwrap().name().to_string();
    let expected = read(&world.open().await.list().await.unwrap(), 3).await.unwrap();
    for (copy, offset) in repo::mirror::names(&run).iter().zip([100_000, 2_500_000]) {
        let mut bytes = world.memory.contents()[copy].to_vec();
        bytes[offset] ^= 1;
        world.memory.replace(copy, Some(Bytes::from(bytes)));
    }
    let repository = world.open().await.list().await.unwrap();
    assert_eq!(read(&repository, 3).await.unwrap(), expected);
    assert_eq!(repository.take_damage()[0].name, run);
}
