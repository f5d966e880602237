//! Two volumes, one of which fails, hangs or does not open.

use std::path::Path;
use std::sync::Arc;

use runtime::{Clock, Files};
use types::ErrorKind;

use super::two_disks::{Mood, World, id};
use super::*;
use crate::BlocksConfig;

/// Longer than all deadlines of one call.
const PATIENCE: Duration = Duration::from_secs(40);

/// The volumes that an admin is told of.
async fn failed(volumes: &Volumes) -> Vec<VolumeId> {
    volumes.condition().await.failed.into_iter().map(|failed| failed.volume).collect()
}

#[tokio::test]
async fn a_volume_that_takes_no_writes_does_not_stop_the_removal_from_another() {
    let world = World::new().await;
    for (volume, sequence) in [(world.first, 1), (world.second, 2), (world.second, 3)] {
        world.put(volume, sequence).await.unwrap();
    }
    world.disks.set(Mood::Broken);
    world.put(world.first, 4).await.unwrap_err();

    let removal = world.volumes.remove([1, 2, 5].map(id).to_vec()).await;

    assert_eq!(removal.removed, [2, 5].map(id));
    assert!(removal.failure.is_some());
    assert_eq!(failed(&world.volumes).await, [world.first], "it is shown");
    assert!(world.stored(1).await.is_some() && world.stored(2).await.is_none() && world.stored(3).await.is_some());
    let nothing_of_the_broken_one = world.volumes.remove(vec![id(3)]).await;
    assert!(nothing_of_the_broken_one.failure.is_none());
    world.end().await;
}

#[tokio::test]
async fn a_removal_from_one_volume_leaves_another_alone_and_does_not_wait_for_it() {
    let world = World::new().await;
    for volume in [world.first, world.second] {
        world.put(volume, 1).await.unwrap();
    }
    world.disks.set(Mood::Hanging);
    let blocks = [id(1), id(2)];
    let removing = world.volumes.remove_from_one(world.second, &blocks);
    // One that waited for the other disk would fail once that is given up.
    Clock::real().timeout(PATIENCE, removing).await.expect("it does not wait").unwrap();
    world.disks.set(Mood::Good);
    assert!(world.volumes.get_from_one(world.first, id(1)).await.unwrap().is_some());
    assert!(world.volumes.get_from_one(world.second, id(1)).await.unwrap().is_none());
    world.end().await;
}

#[tokio::test]
async fn only_what_lies_on_a_full_volume_is_in_the_way() {
    let mut world = World::with(BlocksConfig { capacity_mib: Some(64), ..BlocksConfig::default() }).await;
    let blocks = [1, 2, 3].map(id);
    assert_eq!(world.volumes.in_the_way(&blocks).await, None);
    for (volume, sequence) in [(world.first, 1), (world.second, 2)] {
        world.put(volume, sequence).await.unwrap();
    }
    assert_eq!(world.volumes.in_the_way(&blocks).await, Some([1, 2].map(id).into()));

    world.volumes.close().await;
    world.volumes = Volumes::none(world.opening.clone());
    let first = world.opening.volumes(&world.dirs[..1], &[world.first]).await.unwrap();
    world.opening.blocks.capacity_mib = Some(256);
    let second = world.opening.volumes(&world.dirs[1..], &[world.second]).await.unwrap();
    first.volumes.into_values().chain(second.volumes.into_values()).for_each(|volume| world.volumes.add(volume));
    assert_eq!(world.volumes.in_the_way(&blocks).await, Some([id(1)].into()), "the second has room now");
    world.end().await;
}

#[tokio::test]
async fn a_volume_whose_disk_is_well_again_takes_writes_again() {
    let world = World::new().await;
    world.disks.set(Mood::Broken);
    world.put(world.first, 1).await.unwrap_err();
    assert!(!world.volumes.takes_writes(world.first) && world.volumes.takes_writes(world.second));
    world.disks.set(Mood::Good);
    world.put(world.first, 1).await.unwrap_err();

    world.volumes.reopen(world.first).await.unwrap();
    assert!(world.volumes.takes_writes(world.first) && failed(&world.volumes).await.is_empty());
    world.put(world.first, 1).await.unwrap();
    assert!(world.stored(1).await.is_some());
    world.end().await;
}

#[tokio::test]
async fn a_disk_that_hangs_is_given_up_in_time_and_hides_no_block_of_another() {
    let world = World::new().await;
    world.put(world.first, 1).await.unwrap();
    world.put(world.second, 2).await.unwrap();
    world.disks.set(Mood::Hanging);

    let read = Clock::real().timeout(READ_DEADLINE * 2, world.volumes.get(id(1))).await.expect("it is given up");
    assert!(matches!(read, Err(NodeError::SlowVolume { .. })), "{read:?}");
    assert!(world.stored(2).await.is_some());
    let condition =
        Clock::real().timeout(READ_DEADLINE / 2, world.volumes.condition()).await.expect("it does not wait");
    assert_eq!((condition.failed.len(), condition.failed[0].volume), (1, world.first));
    assert!(condition.failed[0].passing, "it may answer again");
    assert!(condition.room.capacity_bytes > 0, "the other one is told");

    world.disks.set(Mood::Good);
    world.volumes.probe(world.first).await;
    assert!(world.stored(1).await.is_some());
    assert!(failed(&world.volumes).await.is_empty());
    world.end().await;
}

#[tokio::test]
async fn nobody_waits_for_a_disk_that_hangs_once_that_is_known() {
    let world = World::new().await;
    world.put(world.first, 1).await.unwrap();
    world.put(world.second, 2).await.unwrap();
    world.disks.set(Mood::Hanging);
    // More than a volume reads at a time: from now on it cannot even say what it does not have.
    let reads = join_all((0..40).map(|_| world.volumes.get(id(1)))).await;
    assert!(reads.iter().all(Result::is_err));

    let at_once = async {
        let held = world.volumes.get(id(2)).await.unwrap();
        // All volumes have to be asked for this one, in whatever order.
        (held.is_some(), world.volumes.get(id(99)).await)
    };
    let (is_held, absent) = Clock::real().timeout(READ_DEADLINE / 2, at_once).await.expect("it does not wait");
    assert!(is_held && matches!(absent, Err(NodeError::SlowVolume { .. })), "{absent:?}");
    world.end().await;
}

#[tokio::test]
async fn a_removal_does_not_wait_for_a_disk_that_is_known_to_hang() {
    let world = World::new().await;
    world.put(world.first, 1).await.unwrap();
    world.put(world.second, 2).await.unwrap();
    world.disks.set(Mood::Hanging);
    // More than a volume reads at a time.
    let reads = join_all((0..40).map(|_| world.volumes.get(id(1)))).await;
    assert!(reads.iter().all(Result::is_err));

    let blocks = [1, 2].map(id);
    let removing = world.volumes.remove(blocks.to_vec());
    let removal = Clock::real().timeout(READ_DEADLINE / 2, removing).await.expect("it does not wait");
    assert_eq!(removal.removed, blocks, "what it has of them are orphans when it answers");
    assert!(removal.failure.is_none());
    world.end().await;
}

#[tokio::test]
async fn a_sector_that_the_disk_does_not_give_costs_no_other_block() {
    let world = World::with_a_bad_sector().await;
    let alone = world.volumes.get(id(1)).await;
    assert!(matches!(alone, Err(NodeError::SlowVolume { .. })), "{alone:?}");
    world.volumes.probe(world.first).await;
    assert!(world.stored(2).await.is_some());

    let (first, second) = futures::future::join(world.volumes.get(id(1)), world.volumes.get(id(2))).await;
    assert!(first.is_err() && second.unwrap().is_some());
    assert!(world.stored(2).await.is_some(), "a disk that has answered meanwhile does not hang");
    world.end().await;
}

#[tokio::test]
async fn a_volume_whose_disk_is_mounted_late_is_opened_then() {
    let mut world = World::new().await;
    world.put(world.first, 1).await.unwrap();
    let away = world.dirs[0].with_extension("away");
    world.reopen_after(|files, dir| files.rename(dir, &away).unwrap()).await;
    world.volumes.reopen(world.first).await.unwrap_err();
    assert_eq!(failed(&world.volumes).await, [world.first]);

    Files::real().rename(&away, &world.dirs[0]).unwrap();
    world.volumes.reopen(world.first).await.unwrap();
    assert!(failed(&world.volumes).await.is_empty() && world.stored(1).await.is_some());
    world.put(world.first, 3).await.unwrap();
    world.end().await;
}

#[tokio::test]
async fn reads_of_a_disk_that_hangs_leave_threads_for_everything_else() {
    let world = World::new().await;
    world.put(world.first, 1).await.unwrap();
    world.disks.set(Mood::Hanging);
    // As many as the executor has threads that may block.
    let hanging = join_all((0..600).map(|_| world.volumes.get(id(1))));
    let other_work = async { Clock::real().timeout(READ_DEADLINE / 2, runtime::blocking(|| 7)).await };
    let (reads, seven) = futures::future::join(hanging, other_work).await;
    world.disks.set(Mood::Good);
    assert!(reads.iter().all(Result::is_err));
    assert_eq!(seven, Ok(7));
    world.end().await;
}

#[tokio::test]
async fn a_disk_that_hangs_holds_up_neither_the_removal_from_another_nor_the_end() {
    let world = World::new().await;
    for (volume, sequence) in [(world.first, 1), (world.second, 2)] {
        world.put(volume, sequence).await.unwrap();
    }
    world.disks.set(Mood::Hanging);
    let clock = Clock::real();

    let removal = clock.timeout(PATIENCE, world.volumes.remove([1, 2].map(id).to_vec())).await.expect("it is given up");
    assert!(removal.failure.is_some() && !removal.removed.contains(&id(1)));
    let second = world.volumes.volumes.get(&world.second).unwrap().store().unwrap();
    assert!(!second.holds(id(2)).await.unwrap(), "the other volume has removed its block");
    clock.timeout(PATIENCE, world.volumes.close()).await.expect("the end does not wait for the disk");
    world.end().await;
}

#[tokio::test]
async fn a_disk_that_hangs_when_the_node_starts_holds_up_nothing_and_is_open_once_it_answers() {
    let mut world = World::new().await;
    world.put(world.first, 1).await.unwrap();
    world.put(world.second, 2).await.unwrap();
    let disks = Arc::clone(&world.disks);
    let start = world.reopen_after(move |_, _| disks.set(Mood::Hanging));
    Clock::real().timeout(PATIENCE, start).await.expect("the start does not wait for the disk");
    assert_eq!(
        (world.volumes.ids(), failed(&world.volumes).await),
        (vec![world.first, world.second], vec![world.first])
    );
    assert!(world.volumes.is_being_opened(world.first) && !world.volumes.is_being_opened(world.second));
    assert!(world.volumes.condition().await.failed[0].passing);
    assert!(world.stored(2).await.is_some());
    let read = world.volumes.get(id(1)).await.unwrap_err();
    assert!(matches!(read, NodeError::VolumeOpening { volume, .. } if volume == world.first), "{read}");

    world.disks.set(Mood::Good);
    world.volumes.reopen(world.first).await.unwrap();
    assert!(failed(&world.volumes).await.is_empty() && world.stored(1).await.is_some());
    world.end().await;
}

/// Something that happens to the directory of a volume while its node is down.
type Mishap = (&'static str, fn(&Files, &Path));

fn put_file_at(files: &Files, path: &Path) {
    files.remove_dir_all(path).unwrap();
    files.write_atomic(path, b"no directory", 0o600).unwrap();
}

const MISHAPS: [Mishap; 7] = [
    ("its directory is gone", |files, dir| files.remove_dir_all(dir).unwrap()),
    ("its disk is not mounted", |files, dir| {
        files.remove_dir_all(dir).unwrap();
        files.create_dirs(dir).unwrap();
    }),
    ("a file lies in its place", put_file_at),
    ("a file lies in the place of its segments", |files, dir| put_file_at(files, &dir.join("segments"))),
    ("its index cannot be made anew", |files, dir| put_file_at(files, &dir.join("index"))),
    ("its identity is lost", |files, dir| files.remove(&dir.join("volume")).unwrap()),
    ("its identity is damaged", |files, dir| files.write_atomic(&dir.join("volume"), b"HFVO", 0o600).unwrap()),
];

#[tokio::test]
async fn a_volume_that_does_not_open_fails_alone_and_hides_nothing() {
    for (what, mishap) in MISHAPS {
        let mut world = World::new().await;
        world.put(world.first, 1).await.unwrap();
        world.put(world.second, 2).await.unwrap();
        let whole = world.volumes.condition().await;
        assert!(whole.failed.is_empty());

        world.reopen_after(mishap).await;
        assert_eq!(world.volumes.ids(), [world.first, world.second], "{what}");
        let condition = world.volumes.condition().await;
        assert_eq!((condition.failed.len(), condition.failed[0].volume), (1, world.first), "{what}");
        assert_eq!(condition.failed[0].dir, world.dirs[0]);
        assert!(!condition.failed[0].passing, "{what}");
        assert_eq!(condition.room.block_bytes * 2, whole.room.block_bytes, "{what}: the room of the other is told");

        assert!(world.stored(2).await.is_some(), "{what}");
        for absent in [1, 99] {
            let read = world.volumes.get(id(absent)).await.unwrap_err();
            assert!(matches!(read, NodeError::VolumeNotOpen { volume, .. } if volume == world.first), "{what}: {read}");
        }
        let refused = world.put(world.first, 3).await.unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::Unavailable, "{what}: {refused}");
        world.put(world.second, 4).await.unwrap();

        let removal = world.volumes.remove([1, 2, 99].map(id).to_vec()).await;
        assert_eq!(removal.removed, [1, 2, 99].map(id), "{what}: what it has of them are orphans when it opens");
        assert!(removal.failure.is_none(), "{what}");
        assert!(world.volumes.get(id(2)).await.is_err(), "{what}: the other has removed its copy");
        world.end().await;
    }
}

#[tokio::test]
async fn a_lost_index_is_rebuilt() {
    let mut world = World::new().await;
    world.put(world.first, 1).await.unwrap();
    world.reopen_after(|files, dir| files.remove_dir_all(&dir.join("index")).unwrap()).await;
    assert!(world.stored(1).await.is_some());
    let condition = world.volumes.condition().await;
    assert_eq!((condition.failed, condition.unreconciled), (Vec::new(), vec![world.first]), "it may lack something");
    assert_eq!(world.volumes.absent_from(world.first, [1, 2].map(id).to_vec()).await.unwrap(), [id(2)]);
    world.end().await;
}

#[tokio::test]
async fn a_copy_that_is_damaged_is_absent_to_whoever_compares() {
    let world = World::new().await;
    for sequence in [1, 2] {
        world.put(world.first, sequence).await.unwrap();
    }
    world.damage_last_block();
    world.volumes.get_from_one(world.first, id(2)).await.unwrap_err();
    // It waits behind what the read has told the volume.
    world.put(world.first, 3).await.unwrap();
    let blocks = [1, 2, 3, 4].map(id).to_vec();
    assert_eq!(world.volumes.absent_from(world.first, blocks).await.unwrap(), [2, 4].map(id));
    world.end().await;
}

#[tokio::test]
async fn a_node_none_of_whose_volumes_opens_has_no_room_and_says_so() {
    let mut world = World::new().await;
    let second = world.dirs[1].clone();
    let lose_both = move |files: &Files, first: &Path| {
        files.remove_dir_all(first).unwrap();
        files.remove_dir_all(&second).unwrap();
    };
    world.reopen_after(lose_both).await;
    let condition = world.volumes.condition().await;
    assert_eq!((condition.room, condition.failed.len()), (Room::default(), 2));
    world.end().await;
}

/// Rule P6.
#[tokio::test]
async fn volumes_in_each_others_place_or_in_use_stop_the_start() {
    let mut world = World::new().await;
    let expected = [world.first, world.second];
    let twice = world.opening.volumes(&world.dirs, &expected).await.err().expect("they are in use");
    assert_eq!(twice.kind(), ErrorKind::Conflict, "{twice}");

    world.volumes.close().await;
    world.volumes = Volumes::none(world.opening.clone());
    world.dirs.reverse();
    let swapped = world.opening.volumes(&world.dirs, &expected).await.err().expect("they are swapped");
    assert_eq!(swapped.kind(), ErrorKind::Conflict, "{swapped}");
    let one = world.opening.volumes(&world.dirs[..1], &expected).await.err().expect("one is missing");
    assert!(matches!(one, NodeError::VolumeCount { configured: 1, joined: 2 }), "{one}");
}
