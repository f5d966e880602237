//! Tests with two volumes, one of which fails, hangs or does not open.

use std::path::Path;
use std::sync::Arc;

use runtime::{Clock, Files};
use types::ErrorKind;

use super::fixture::{DiskMode, Fixture, id};
use super::*;

/// Exceeds the sum of the timeouts of any one operation.
const TEST_TIMEOUT: Duration = Duration::from_secs(40);

async fn failed(volumes: &Volumes) -> Vec<VolumeId> {
    volumes.status().await.failed.into_iter().map(|failed| failed.volume).collect()
}

#[tokio::test]
async fn read_only_volume_does_not_block_removal_from_another() {
    let fixture = Fixture::new(testkit::tasks()).await;
    for (volume, sequence) in [(fixture.first, 1), (fixture.second, 2), (fixture.second, 3)] {
        fixture.put(volume, sequence).await.unwrap();
    }
    fixture.disks.set(DiskMode::Broken);
    fixture.put(fixture.first, 4).await.unwrap_err();

    let removal = fixture.volumes.remove([1, 2, 5].map(id).to_vec()).await;

    assert_eq!(removal.removed, [2, 5].map(id));
    assert!(removal.failure.is_some());
    assert_eq!(failed(&fixture.volumes).await, [fixture.first], "the volume is reported as failed");
    assert!(
        fixture.stored(1).await.is_some() && fixture.stored(2).await.is_none() && fixture.stored(3).await.is_some()
    );
    let unaffected = fixture.volumes.remove(vec![id(3)]).await;
    assert!(unaffected.failure.is_none());
    fixture.close().await;
}

#[tokio::test]
async fn removal_from_one_volume_ignores_hung_volume() {
    let fixture = Fixture::new(testkit::tasks()).await;
    for volume in [fixture.first, fixture.second] {
        fixture.put(volume, 1).await.unwrap();
    }
    fixture.disks.set(DiskMode::Hanging);
    let blocks = [id(1), id(2)];
    let removing = fixture.volumes.remove_from_volume(fixture.second, &blocks);
    // Waiting for the hung disk would end in a timeout error.
    Clock::real().timeout(TEST_TIMEOUT, removing).await.expect("must not wait for the disk").unwrap();
    fixture.disks.set(DiskMode::Healthy);
    assert!(fixture.volumes.get_from_volume(fixture.first, id(1)).await.unwrap().is_some());
    assert!(fixture.volumes.get_from_volume(fixture.second, id(1)).await.unwrap().is_none());
    fixture.close().await;
}

#[tokio::test]
async fn each_priority_leaves_its_reserve() {
    use types::WritePriority::{Background, Client, Repair, Replacement};

    const CAPACITY: u64 = 80_000;
    let fixture = Fixture::with(testkit::tasks(), |opener| opener.capacity_bytes = Some(CAPACITY)).await;
    let volumes = &fixture.volumes;
    let limits = [(Background, 76_000), (Repair, 79_000), (Client, CAPACITY), (Replacement, CAPACITY + (3 << 20))];
    for (priority, limit) in limits {
        volumes.check_room(fixture.first, limit, priority).await.unwrap();
        let refused = volumes.check_room(fixture.first, limit + 1, priority).await.unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::NoSpace, "{priority:?}");
    }

    let racing = (1..1000)
        .map(|sequence| volumes.put_for(fixture.first, vec![fixture::block(sequence)], Background, Requester::Client));
    assert!(join_all(racing).await.iter().any(Result::is_err));
    assert!(volumes.usage(fixture.first).await.unwrap().available_bytes() >= 4000);
    fixture.close().await;
}

#[tokio::test]
async fn only_blocks_on_full_volumes_are_reported() {
    let mut fixture = Fixture::with(testkit::tasks(), |opener| opener.capacity_bytes = Some(64 << 20)).await;
    let blocks = [1, 2, 3].map(id);
    assert_eq!(fixture.volumes.on_full_volumes(&blocks).await, None);
    for (volume, sequence) in [(fixture.first, 1), (fixture.second, 2)] {
        fixture.put(volume, sequence).await.unwrap();
    }
    assert_eq!(fixture.volumes.on_full_volumes(&blocks).await, Some([1, 2].map(id).into()));

    fixture.volumes.close().await;
    fixture.volumes = Volumes::empty(fixture.opener.clone());
    let first = fixture.opener.open(&fixture.dirs[..1], &[fixture.first]).await.unwrap();
    fixture.opener.capacity_bytes = Some(256 << 20);
    let second = fixture.opener.open(&fixture.dirs[1..], &[fixture.second]).await.unwrap();
    fixture.volumes.attach(first);
    fixture.volumes.attach(second);
    assert_eq!(
        fixture.volumes.on_full_volumes(&blocks).await,
        Some([id(1)].into()),
        "the second volume has free space now"
    );
    assert_eq!(fixture.volumes.absent(&blocks).await, [id(3)].into());
    fixture.close().await;
}

#[tokio::test]
async fn reopen_makes_recovered_volume_writable() {
    let fixture = Fixture::new(testkit::tasks()).await;
    fixture.disks.set(DiskMode::Broken);
    fixture.put(fixture.first, 1).await.unwrap_err();
    assert!(!fixture.volumes.is_writable(fixture.first) && fixture.volumes.is_writable(fixture.second));
    fixture.disks.set(DiskMode::Healthy);
    fixture.put(fixture.first, 1).await.unwrap_err();

    fixture.volumes.reopen(fixture.first).await.unwrap();
    assert!(fixture.volumes.is_writable(fixture.first) && failed(&fixture.volumes).await.is_empty());
    fixture.put(fixture.first, 1).await.unwrap();
    assert!(fixture.stored(1).await.is_some());
    fixture.close().await;
}

#[tokio::test]
async fn hung_disk_times_out_without_hiding_other_volumes() {
    let fixture = Fixture::new(testkit::tasks()).await;
    fixture.put(fixture.first, 1).await.unwrap();
    fixture.put(fixture.second, 2).await.unwrap();
    fixture.disks.set(DiskMode::Hanging);

    let read = Clock::real().timeout(READ_TIMEOUT * 2, fixture.volumes.get(id(1))).await.expect("must time out");
    assert!(matches!(read, Err(VolumeError::Timeout { .. })), "{read:?}");
    assert!(fixture.stored(2).await.is_some());
    let status =
        Clock::real().timeout(READ_TIMEOUT / 2, fixture.volumes.status()).await.expect("must not wait for the disk");
    assert_eq!((status.failed.len(), status.failed[0].volume), (1, fixture.first));
    assert!(status.failed[0].transient, "a hang is transient");
    assert!(status.capacity.capacity_bytes > 0, "the other volume's capacity is reported");

    fixture.disks.set(DiskMode::Healthy);
    fixture.volumes.probe(fixture.first).await;
    assert!(fixture.stored(1).await.is_some());
    assert!(failed(&fixture.volumes).await.is_empty());
    fixture.close().await;
}

#[tokio::test]
async fn reads_skip_disk_known_to_hang() {
    let fixture = Fixture::new(testkit::tasks()).await;
    fixture.put(fixture.first, 1).await.unwrap();
    fixture.put(fixture.second, 2).await.unwrap();
    fixture.disks.set(DiskMode::Hanging);
    // Exhaust the volume's read slots, so that even lookups of absent blocks hang.
    let reads = join_all((0..40).map(|_| fixture.volumes.get(id(1)))).await;
    assert!(reads.iter().all(Result::is_err));

    let reads_after = async {
        let held = fixture.volumes.get(id(2)).await.unwrap();
        // An absent block must be looked up on every volume.
        (held.is_some(), fixture.volumes.get(id(99)).await)
    };
    let (is_held, absent) =
        Clock::real().timeout(READ_TIMEOUT / 2, reads_after).await.expect("must not wait for the disk");
    assert!(is_held && matches!(absent, Err(VolumeError::Timeout { .. })), "{absent:?}");
    fixture.close().await;
}

#[tokio::test]
async fn removal_skips_disk_known_to_hang() {
    let fixture = Fixture::new(testkit::tasks()).await;
    fixture.put(fixture.first, 1).await.unwrap();
    fixture.put(fixture.second, 2).await.unwrap();
    fixture.disks.set(DiskMode::Hanging);
    // Exhaust the volume's read slots.
    let reads = join_all((0..40).map(|_| fixture.volumes.get(id(1)))).await;
    assert!(reads.iter().all(Result::is_err));

    let blocks = [1, 2].map(id);
    let removing = fixture.volumes.remove(blocks.to_vec());
    let removal = Clock::real().timeout(READ_TIMEOUT / 2, removing).await.expect("must not wait for the disk");
    assert_eq!(removal.removed, blocks, "leftover replicas are collected as orphans later");
    assert!(removal.failure.is_none());
    fixture.close().await;
}

#[tokio::test]
async fn bad_sector_does_not_affect_other_blocks() {
    let fixture = Fixture::with_bad_sector(testkit::tasks()).await;
    let result = fixture.volumes.get(id(1)).await;
    assert!(matches!(result, Err(VolumeError::Timeout { .. })), "{result:?}");
    fixture.volumes.probe(fixture.first).await;
    assert!(fixture.stored(2).await.is_some());

    let (first, second) = futures::future::join(fixture.volumes.get(id(1)), fixture.volumes.get(id(2))).await;
    assert!(first.is_err() && second.unwrap().is_some());
    assert!(fixture.stored(2).await.is_some(), "a disk that completed another read is not hung");
    fixture.close().await;
}

#[tokio::test]
async fn volume_mounted_late_can_be_reopened() {
    let mut fixture = Fixture::new(testkit::tasks()).await;
    fixture.put(fixture.first, 1).await.unwrap();
    let unmounted = fixture.dirs[0].with_extension("away");
    fixture.reopen_after(|files, dir| files.rename(dir, &unmounted).unwrap()).await;
    fixture.volumes.reopen(fixture.first).await.unwrap_err();
    assert_eq!(failed(&fixture.volumes).await, [fixture.first]);

    Files::real().rename(&unmounted, &fixture.dirs[0]).unwrap();
    fixture.volumes.reopen(fixture.first).await.unwrap();
    assert!(failed(&fixture.volumes).await.is_empty() && fixture.stored(1).await.is_some());
    fixture.put(fixture.first, 3).await.unwrap();
    fixture.close().await;
}

#[tokio::test]
async fn hung_disk_does_not_exhaust_blocking_threads() {
    let fixture = Fixture::new(testkit::tasks()).await;
    fixture.put(fixture.first, 1).await.unwrap();
    fixture.disks.set(DiskMode::Hanging);
    // More reads than tokio has blocking threads.
    let hanging = join_all((0..600).map(|_| fixture.volumes.get(id(1))));
    let other_work = async { Clock::real().timeout(READ_TIMEOUT / 2, runtime::blocking(|| 7)).await };
    let (reads, seven) = futures::future::join(hanging, other_work).await;
    fixture.disks.set(DiskMode::Healthy);
    assert!(reads.iter().all(Result::is_err));
    assert_eq!(seven, Ok(7));
    fixture.close().await;
}

#[tokio::test]
async fn hung_disk_blocks_neither_removal_nor_close() {
    let fixture = Fixture::new(testkit::tasks()).await;
    for (volume, sequence) in [(fixture.first, 1), (fixture.second, 2)] {
        fixture.put(volume, sequence).await.unwrap();
    }
    fixture.disks.set(DiskMode::Hanging);
    let clock = Clock::real();

    let removal =
        clock.timeout(TEST_TIMEOUT, fixture.volumes.remove([1, 2].map(id).to_vec())).await.expect("must time out");
    assert!(removal.failure.is_some() && !removal.removed.contains(&id(1)));
    let second = fixture.volumes.volume(fixture.second).unwrap().store().unwrap().clone();
    assert!(!second.contains(id(2)).await.unwrap(), "the other volume has removed its block");
    clock.timeout(TEST_TIMEOUT, fixture.volumes.close()).await.expect("close must not wait for the disk");
    fixture.close().await;
}

#[tokio::test]
async fn disk_hung_at_startup_opens_in_background() {
    let mut fixture = Fixture::new(testkit::tasks()).await;
    fixture.put(fixture.first, 1).await.unwrap();
    fixture.put(fixture.second, 2).await.unwrap();
    let disks = Arc::clone(&fixture.disks);
    let start = fixture.reopen_after(move |_, _| disks.set(DiskMode::Hanging));
    Clock::real().timeout(TEST_TIMEOUT, start).await.expect("startup must not wait for the disk");
    assert_eq!(
        (fixture.volumes.ids(), failed(&fixture.volumes).await),
        (vec![fixture.first, fixture.second], vec![fixture.first])
    );
    assert!(fixture.volumes.is_opening(fixture.first) && !fixture.volumes.is_opening(fixture.second));
    assert!(fixture.volumes.status().await.failed[0].transient);
    assert!(fixture.stored(2).await.is_some());
    let read = fixture.volumes.get(id(1)).await.unwrap_err();
    assert!(matches!(read, VolumeError::StillOpening { volume, .. } if volume == fixture.first), "{read}");

    fixture.disks.set(DiskMode::Healthy);
    fixture.volumes.reopen(fixture.first).await.unwrap();
    assert!(failed(&fixture.volumes).await.is_empty() && fixture.stored(1).await.is_some());
    fixture.close().await;
}

/// Damage done to a volume's directory while the node is down.
type Fault = (&'static str, fn(&Files, &Path));

fn put_file_at(files: &Files, path: &Path) {
    files.remove_dir_all(path).unwrap();
    files.write_atomic(path, b"no directory", 0o600).unwrap();
}

const FAULTS: [Fault; 7] = [
    ("directory removed", |files, dir| files.remove_dir_all(dir).unwrap()),
    ("disk not mounted", |files, dir| {
        files.remove_dir_all(dir).unwrap();
        files.create_dirs(dir).unwrap();
    }),
    ("directory replaced by a file", put_file_at),
    ("segments directory replaced by a file", |files, dir| put_file_at(files, &dir.join("segments"))),
    ("index directory replaced by a file", |files, dir| put_file_at(files, &dir.join("index"))),
    ("identity file removed", |files, dir| files.remove(&dir.join("volume")).unwrap()),
    ("identity file corrupt", |files, dir| files.write_atomic(&dir.join("volume"), b"HFVO", 0o600).unwrap()),
];

#[tokio::test]
async fn volume_that_fails_to_open_is_isolated() {
    for (what, fault) in FAULTS {
        let mut fixture = Fixture::new(testkit::tasks()).await;
        fixture.put(fixture.first, 1).await.unwrap();
        fixture.put(fixture.second, 2).await.unwrap();
        let healthy = fixture.volumes.status().await;
        assert!(healthy.failed.is_empty());

        fixture.reopen_after(fault).await;
        assert_eq!(fixture.volumes.ids(), [fixture.first, fixture.second], "{what}");
        let status = fixture.volumes.status().await;
        assert_eq!((status.failed.len(), status.failed[0].volume), (1, fixture.first), "{what}");
        assert_eq!(status.failed[0].dir, fixture.dirs[0]);
        assert!(!status.failed[0].transient, "{what}");
        let reason = &status.failed[0].reason;
        assert!(!reason.contains(&fixture.first.to_string()), "{what}: the reason repeats the volume: {reason}");
        assert_eq!(
            status.capacity.block_bytes * 2,
            healthy.capacity.block_bytes,
            "{what}: only the other volume is counted"
        );

        assert!(fixture.stored(2).await.is_some(), "{what}");
        for absent in [1, 99] {
            let read = fixture.volumes.get(id(absent)).await.unwrap_err();
            assert!(matches!(read, VolumeError::NotOpen { volume, .. } if volume == fixture.first), "{what}: {read}");
        }
        let error = fixture.put(fixture.first, 3).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Unavailable, "{what}: {error}");
        fixture.put(fixture.second, 4).await.unwrap();

        let removal = fixture.volumes.remove([1, 2, 99].map(id).to_vec()).await;
        assert_eq!(removal.removed, [1, 2, 99].map(id), "{what}: leftover replicas are collected as orphans later");
        assert!(removal.failure.is_none(), "{what}");
        assert!(fixture.volumes.get(id(2)).await.is_err(), "{what}: the other volume has removed its replica");
        fixture.close().await;
    }
}

#[tokio::test]
async fn lost_index_is_rebuilt() {
    let mut fixture = Fixture::new(testkit::tasks()).await;
    fixture.put(fixture.first, 1).await.unwrap();
    fixture.reopen_after(|files, dir| files.remove_dir_all(&dir.join("index")).unwrap()).await;
    assert!(fixture.stored(1).await.is_some());
    let status = fixture.volumes.status().await;
    assert_eq!(status.failed, []);
    assert!(status.unreconciled.contains(&fixture.first));
    assert_eq!(status.suspect, [fixture.first]);
    assert_eq!(fixture.volumes.absent_from(fixture.first, [1, 2].map(id).to_vec()).await.unwrap(), [id(2)]);
    fixture.close().await;
}

#[tokio::test]
async fn corrupt_replica_counts_as_absent() {
    let fixture = Fixture::new(testkit::tasks()).await;
    for sequence in [1, 2] {
        fixture.put(fixture.first, sequence).await.unwrap();
    }
    fixture.damage_last_block();
    fixture.volumes.get_from_volume(fixture.first, id(2)).await.unwrap_err();
    // This put queues behind the quarantine request of the read.
    fixture.put(fixture.first, 3).await.unwrap();
    let blocks = [1, 2, 3, 4].map(id).to_vec();
    assert_eq!(fixture.volumes.absent_from(fixture.first, blocks).await.unwrap(), [2, 4].map(id));
    fixture.close().await;
}

#[tokio::test]
async fn no_open_volume_means_zero_capacity() {
    let mut fixture = Fixture::new(testkit::tasks()).await;
    let second = fixture.dirs[1].clone();
    let lose_both = move |files: &Files, first: &Path| {
        files.remove_dir_all(first).unwrap();
        files.remove_dir_all(&second).unwrap();
    };
    fixture.reopen_after(lose_both).await;
    let status = fixture.volumes.status().await;
    assert_eq!((status.capacity, status.failed.len()), (Capacity::default(), 2));
    fixture.close().await;
}

/// A node never runs on storage that does not match its identity (docs/protocols/storage-cluster.md#node-identity).
#[tokio::test]
async fn foreign_or_locked_volumes_fail_startup_but_swapped_ones_open() {
    let mut fixture = Fixture::new(testkit::tasks()).await;
    let expected = [fixture.first, fixture.second];
    let twice = fixture.opener.open(&fixture.dirs, &expected).await.err().expect("they are in use");
    assert_eq!(twice.kind(), ErrorKind::Conflict, "{twice}");

    fixture.volumes.close().await;
    fixture.volumes = Volumes::empty(fixture.opener.clone());
    fixture.dirs.reverse();
    let foreign = fixture.opener.open(&fixture.dirs[..1], &expected[..1]).await.err().expect("it is not expected");
    assert_eq!(foreign.kind(), ErrorKind::Conflict, "{foreign}");
    let swapped = fixture.opener.open(&fixture.dirs, &expected).await.unwrap();
    assert_eq!(swapped.ids(), [fixture.second, fixture.first]);
    assert!(failed(&swapped).await.is_empty());
    swapped.close().await;
    let one = fixture.opener.open(&fixture.dirs[..1], &expected).await.err().expect("one is missing");
    assert!(matches!(one, VolumeError::CountMismatch { configured: 1, joined: 2 }), "{one}");
}

#[tokio::test]
async fn volume_with_a_revision_of_another_process_accepts_no_change() {
    let fixture = Fixture::new(testkit::tasks()).await;
    fixture.volumes.record_revision(fixture.first, Revision(7)).await.unwrap();
    fixture.put(fixture.first, 1).await.unwrap();
    let other = || crate::format::revision::RevisionFile::open(&Files::real(), &fixture.dirs[0], fixture.first);
    other().write(Revision(8)).unwrap();

    fixture.put(fixture.first, 2).await.unwrap_err();
    fixture.volumes.remove_from_volume(fixture.first, &[id(1)]).await.unwrap_err();
    fixture.volumes.record_revision(fixture.first, Revision(9)).await.unwrap();
    assert!(fixture.volumes.is_superseded());
    assert_eq!(other().recorded(), Revision(8));
}

#[tokio::test(start_paused = true)]
async fn background_work_gets_its_share_of_a_busy_disk() {
    let clock = Clock::real();
    for (requester, expected) in [(Requester::Background, 28..34), (Requester::Urgent, 70..80)] {
        let load = load::Load::new();
        let _client = load.begin(&clock, Requester::Client, 1);
        let end = clock.now() + Duration::from_secs(10);
        let mut percent = 0;
        while clock.now() < end {
            // A tenth of this time is the client's.
            let _request = load.admit_read(&clock, requester, 9 << 20).await;
            clock.sleep(Duration::from_millis(111)).await;
            percent += 1;
        }
        assert!(expected.contains(&percent), "{requester:?} had {percent} %");
    }
}

#[tokio::test]
#[expect(clippy::disallowed_methods, reason = "it blocks the writer thread on purpose")]
async fn volume_is_stalled_while_a_write_hangs() {
    let fixture = Fixture::new(testkit::tasks()).await;
    let store = fixture.volumes.volume(fixture.first).unwrap().store().unwrap().clone();
    let (release, released) = tokio::sync::oneshot::channel::<()>();
    let (start, started) = tokio::sync::oneshot::channel();
    let hanging = store.write(move |_| {
        start.send(()).unwrap();
        let _ = released.blocking_recv();
        Ok(())
    });
    // Its caller gives up, as a client does.
    drop(futures::future::select(Box::pin(hanging), started).await);
    assert_eq!(failed(&fixture.volumes).await, []);
    tokio::time::pause();
    tokio::time::advance(WRITE_TIMEOUT).await;
    tokio::time::resume();
    assert_eq!(failed(&fixture.volumes).await, [fixture.first]);

    drop(release);
    fixture.put(fixture.first, 1).await.unwrap();
    assert_eq!(failed(&fixture.volumes).await, []);
    fixture.close().await;
}
