//! Incremental backups of large files (docs/protocols/protection-backups.md#changed-ranges).

use backup::Options;
use runtime::Seed;
use types::{
    Append, AttributeChanges, Change, Clearing, CloneRange, Content, FileKind, Lin, Operation, Outcome, Policy,
    SnapshotId, Tail,
};

use crate::cluster::Cluster;
use crate::tree::small;
use crate::{bytes, check};

const EXTENT_LENGTH: u64 = 4096;
const EXTENTS: u64 = 2000;

/// Returns a cluster with one backup of a file of many extents, the set's root, and that file.
async fn backed_up() -> (Cluster, Policy, Lin, Lin) {
    backed_up_with(small()).await
}

async fn backed_up_with(options: Options) -> (Cluster, Policy, Lin, Lin) {
    let mut cluster = Cluster::new().await;
    let data = cluster.mkdir(Lin::ROOT, "data");
    let policy = cluster.policy("nightly", &[(data, "/data")]);
    cluster.start_all(options);
    let Content::Extents(whole) = cluster.content(0, &bytes(&cluster, 2 * 4096)).await else { panic!("no block") };
    let part = |number: u64| {
        let mut part = whole[0].clone();
        part.extent.offset = number * EXTENT_LENGTH;
        part.extent.length = 4096;
        part.extent.block_offset = u32::try_from(number % 2).unwrap() * 4096;
        part
    };
    let content = Content::Extents((0..EXTENTS).map(part).collect());
    let file = cluster.create(data, "image", FileKind::File, content, EXTENTS * EXTENT_LENGTH, "");
    cluster.back_up(&policy).await;
    (cluster, policy, data, file)
}

fn compared_extents(cluster: &Cluster) -> u64 {
    let text = cluster.metrics.text();
    text.lines().find_map(|line| line.strip_prefix("holdfast_backup_compared_extents_total ")).unwrap().parse().unwrap()
}

fn snapshot(cluster: &Cluster, name: String) -> SnapshotId {
    match cluster.change(Change::cluster_snapshot(name)) {
        Outcome::Snapshot(snapshot) => snapshot.id,
        other => panic!("{other:?}"),
    }
}

async fn overwrite(cluster: &mut Cluster, lin: Lin, offset: u64, length: u64) -> Change {
    let content = cluster.content(offset, &bytes(cluster, usize::try_from(length).unwrap())).await;
    Change::Write { lin, content, mtime: None }
}

#[tokio::test(flavor = "multi_thread")]
async fn small_changes_of_a_large_file_read_few_extents() {
    let (mut cluster, policy, data, lin) = backed_up().await;
    let before = compared_extents(&cluster);
    assert!(before >= EXTENTS);
    for offset in [3_000_001, 6_000_000, EXTENTS * EXTENT_LENGTH] {
        let write = overwrite(&mut cluster, lin, offset, 5000).await;
        cluster.change(write);
        snapshot(&cluster, offset.to_string());
    }
    let job = cluster.back_up(&policy).await;
    let compared = compared_extents(&cluster) - before;
    assert!(compared < 50, "{compared} extents");
    check(&cluster, &job, &cluster.view(), data).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn directory_snapshots_between_two_backups_hide_no_overwrite() {
    let (mut cluster, policy, data, lin) = backed_up().await;
    cluster.mkdir(Lin::ROOT, "other");
    let before = compared_extents(&cluster);
    for (name, offset) in [("data", 3_000_001), ("other", 6_000_000)] {
        let directory = types::RelativePath::parse(name.as_bytes()).unwrap();
        cluster.change(Change::CreateSnapshot { name: name.to_owned(), directory });
        let write = overwrite(&mut cluster, lin, offset, 5000).await;
        cluster.change(write);
    }
    let job = cluster.back_up(&policy).await;
    assert!(compared_extents(&cluster) - before < 50);
    check(&cluster, &job, &cluster.view(), data).await;
    cluster.stop().await;
}

/// With the second options, the file is shorter than one range of a plan.
#[tokio::test(flavor = "multi_thread")]
async fn writes_into_holes_read_few_extents() {
    for options in [small(), Options::default()] {
        let (mut cluster, policy, data, lin) = backed_up_with(options).await;
        let holes = [409_600, 3_072_000, 6_144_000];
        for offset in holes {
            cluster.change(Change::ClearRange {
                lin,
                offset,
                length: 40_960,
                clearing: Clearing::KeepLength,
                mtime: None,
            });
        }
        cluster.back_up(&policy).await;
        let before = compared_extents(&cluster);
        // The second write begins in an extent. A later one splits it, after the snapshot in between is gone.
        for offset in [holes[0] + 4096, holes[1] - 1000] {
            let write = overwrite(&mut cluster, lin, offset, 20_000).await;
            cluster.change(write);
        }
        let snapshot = snapshot(&cluster, "between".into());
        let pieces = vec![Tail { offset: holes[2] + 100, bytes: bytes(&cluster, 100).into() }];
        cluster.change(Change::Patch { lin, pieces, mtime: None });
        cluster.change(Change::DeleteSnapshot { snapshot });
        cluster.change(Change::DropStep { snapshot, rows_max: 1000 });
        let write = overwrite(&mut cluster, lin, holes[1] + 4096, 4096).await;
        cluster.change(write);
        let job = cluster.back_up(&policy).await;
        let compared = compared_extents(&cluster) - before;
        assert!(compared < 60, "{compared} extents");
        check(&cluster, &job, &cluster.view(), data).await;
        cluster.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn random_changes_of_a_large_file_restore() {
    let seed = testkit::seed();
    let (mut cluster, policy, data, lin) = backed_up().await;
    let mut snapshots = Vec::new();
    for round in 0..12 {
        for step in 0..=seed.below(4) {
            let change = random_change(&mut cluster, &seed, lin).await;
            // A clone is rejected if its range is unsuitable.
            let _ = cluster.shared.try_apply(Operation::Change(change));
            match seed.below(4) {
                0 => snapshots.push(snapshot(&cluster, format!("{round}-{step}"))),
                1 => _ = snapshots.pop().map(|snapshot| cluster.change(Change::DeleteSnapshot { snapshot })),
                _ => {}
            }
        }
        let job = cluster.back_up(&policy).await;
        check(&cluster, &job, &cluster.view(), data).await;
    }
    cluster.check_rows().await;
    cluster.stop().await;
}

/// Neither leaves a row on a deadlist for every extent that it changes.
#[tokio::test(flavor = "multi_thread")]
async fn filled_hole_and_long_truncation_restore() {
    let (mut cluster, policy, data, lin) = backed_up().await;
    let punch =
        Change::ClearRange { lin, offset: 500_000, length: 100_000, clearing: Clearing::KeepLength, mtime: None };
    let fill = overwrite(&mut cluster, lin, 550_000, 5000).await;
    let truncate = vec![resize(lin, 1_500_000), resize(lin, EXTENTS * EXTENT_LENGTH)];
    for changes in [vec![punch], vec![fill], truncate] {
        changes.into_iter().for_each(|change| _ = cluster.change(change));
        let job = cluster.back_up(&policy).await;
        check(&cluster, &job, &cluster.view(), data).await;
    }
    cluster.stop().await;
}

fn resize(lin: Lin, size: u64) -> Change {
    Change::SetAttributes { lin, changes: AttributeChanges { size: Some(size), ..AttributeChanges::default() } }
}

async fn random_change(cluster: &mut Cluster, seed: &Seed, lin: Lin) -> Change {
    let size = cluster.view().attributes(lin).unwrap().size;
    let offset = seed.below(size + 50_000);
    let length = 1001 + seed.below(200_000);
    let aligned = |bytes: u64| bytes - bytes % EXTENT_LENGTH;
    let mtime = None;
    match seed.below(8) {
        0 => resize(lin, size - seed.below(300_000)),
        1 => resize(lin, size + length),
        2 => Change::ClearRange { lin, offset, length: 3 * length, clearing: Clearing::Extend, mtime },
        3 => Change::Clone(CloneRange {
            from: lin,
            snapshot: None,
            from_offset: aligned(seed.below(size)),
            to: lin,
            to_offset: aligned(offset),
            length: aligned(length),
            mtime,
        }),
        4 => Change::Patch { lin, pieces: vec![Tail { offset, bytes: bytes(cluster, 6000).into() }], mtime },
        5 => Change::Append(Append { lin, content: Content::Inline(bytes(cluster, 100).into()), mtime }),
        _ => overwrite(cluster, lin, offset, length).await,
    }
}
