//! A block gives up its replicas only for a verified copy, which then outlives its backups.

use std::time::Duration;

use bytes::Bytes;
use namespace::View;
use runtime::{Files, Seed};
use tiering::TierError;
use types::{
    BlockLocation, Change, CloudCopy, Extent, FileExtent, FileKind, JobOperation, Lin, MaintenanceStep, NewLocation,
    Operation, Outcome, Relocation, SnapshotId,
};

use crate::cluster::Cluster;
use crate::tree::{Tree, assert_same, of_cluster, small};

/// Snapshots that keep tiered blocks alive after the backups that uploaded them have expired.
#[derive(Default)]
pub struct TieredSnapshots(Vec<(SnapshotId, Tree)>);

impl TieredSnapshots {
    /// Takes a snapshot, and tiers a random half of its blocks. Keeps the oldest and the newest snapshot.
    pub async fn add(&mut self, cluster: &Cluster, seed: &Seed) {
        let name = format!("tiered-{}", cluster.view().revision());
        let Outcome::Snapshot(snapshot) = cluster.change(Change::cluster_snapshot(name)) else { panic!("no snapshot") };
        self.0.truncate(1);
        self.0.push((snapshot.id, of_cluster(cluster, &cluster.view(), Lin::ROOT).await));
        tier_some(cluster, seed).await;
    }

    /// Checks that each snapshot still reads as it did before it was tiered.
    pub async fn verify(&self, cluster: &Cluster) {
        for (snapshot, tree) in &self.0 {
            assert_same(tree, &of_cluster(cluster, &cluster.view().at(*snapshot).unwrap(), Lin::ROOT).await);
        }
        assert_eq!(cluster.view().check().unwrap(), []);
    }
}

/// Tiers a random half of the blocks, unless a prune prevents it.
pub async fn tier_some(cluster: &Cluster, seed: &Seed) {
    let mut extents = extents_below(&cluster.view(), Lin::ROOT);
    extents.retain(|_| seed.below(2) == 0);
    extents.truncate(1024);
    let (cloud, _dir) = cluster.cloud();
    // A sweep can also delete the commit that a lookup is reading.
    if let Err(error) = Box::pin(cluster.grant_keys(&extents)).await {
        assert!(error.is_damage(), "{error}");
    }
    if let Err(error) = Box::pin(cloud.tier(cluster.site_record.id, &extents)).await {
        assert!(matches!(error, TierError::Busy { .. }) || error.is_damage(), "{error}");
    }
}

fn extents_below(view: &View, lin: Lin) -> Vec<Extent> {
    match view.attributes(lin).unwrap().kind {
        FileKind::Directory => {
            let entries = view.read_directory(lin, None, usize::MAX).unwrap();
            entries.iter().flat_map(|entry| extents_below(view, entry.lin)).collect()
        }
        FileKind::File => {
            let block = |extent| if let FileExtent::Block(extent) = extent { Some(extent) } else { None };
            view.list_extents(lin, 0, usize::MAX).unwrap().extents.into_iter().filter_map(block).collect()
        }
        _ => Vec::new(),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_verified_copies_replace_replicas() {
    let mut cluster = Cluster::new().await;
    let policy = cluster.policy("nightly", &[(Lin::ROOT, "/")]);
    let site = cluster.site_record.id;
    cluster.start_all(small());
    let secret = cluster.file(Lin::ROOT, "secret", &[1; 5000]).await;
    cluster.back_up(&policy).await;
    let content = cluster.content_with_digest(&[2; 5000], block::digest(&[1; 5000])).await;
    let forged = cluster.create(Lin::ROOT, "forged", FileKind::File, content, 5000, "");
    let new = cluster.file(Lin::ROOT, "new", &[3; 5000]).await;
    Box::pin(cluster.grant_keys(&extents_below(&cluster.view(), secret))).await.unwrap();
    let (cloud, _dir) = cluster.cloud();
    let tier = async |lin| Box::pin(cloud.tier(site, &extents_below(&cluster.view(), lin))).await;
    assert_eq!([tier(forged).await.unwrap().bytes, tier(new).await.unwrap().bytes], [0, 0]);

    let files = Files::real();
    let invert = || {
        for object in files.list(&cluster.dir.path().join("site/objects")).unwrap() {
            let inverted: Vec<_> = files.read(&object.path).unwrap().iter().map(|byte| !byte).collect();
            files.write_atomic(&object.path, &inverted, 0o600).unwrap();
        }
    };
    invert();
    let damaged = tier(secret).await.unwrap();
    assert!(damaged.bytes == 0 && damaged.damage.is_some(), "{damaged:?}");
    invert();
    assert_eq!(tier(secret).await.unwrap().bytes, 5000);

    let block = extents_below(&cluster.view(), secret)[0].block;
    let Some(BlockLocation::Cloud(copy)) = cluster.view().block_location(block).unwrap() else { panic!("not tiered") };
    let unlocated = CloudCopy { address: Bytes::new(), ..copy };
    assert_eq!(block::decode(&cloud.read(&unlocated).await.unwrap(), &unlocated.digest).unwrap(), [1; 5000][..]);

    let head = cluster.view().site(site).unwrap().state.head.unwrap();
    let repository = cluster.repository().await;
    for name in repo::mirror::names(&head.name) {
        repository.site().delete(&name).await.unwrap();
    }
    let (uncached, _other_dir) = cluster.cloud();
    Box::pin(uncached.read(&unlocated)).await.expect("the lookup reads the saved commit");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_that_a_prune_may_have_missed_is_not_used() {
    let mut cluster = Cluster::new().await;
    let policy = cluster.policy("nightly", &[(Lin::ROOT, "/")]);
    let site = cluster.site_record.id;
    let node = cluster.nodes[0];
    cluster.start_all(small());
    let file = cluster.file(Lin::ROOT, "file", &[1; 5000]).await;
    cluster.back_up(&policy).await;
    let Extent { block, digest, pg, .. } = extents_below(&cluster.view(), file)[0];
    let shared = std::sync::Arc::clone(&cluster.shared);
    let before = shared.view().site(site).unwrap().state.head.unwrap().number;
    Box::pin(cluster.maintainer(node).prune(site, Duration::ZERO)).await.unwrap();
    let after = shared.view().site(site).unwrap().state.head.unwrap().number;
    // The nodes would release a lock that nobody uses.
    for node in cluster.nodes.clone() {
        cluster.stop_node(node).await;
    }
    let skipped = |commit| {
        let to = NewLocation::Cloud { copy: CloudCopy { site, digest, length: 5000, address: Bytes::new() }, commit };
        let relocation = Relocation { block, from: BlockLocation::Replicas { pg, id: block }, to };
        shared.try_apply(Operation::Relocate(vec![relocation])).unwrap() == Outcome::Remaining(1)
    };
    let maintain = |step| shared.try_apply(Operation::Job(JobOperation::Maintain { site, step })).unwrap();
    assert!(skipped(before));
    let Outcome::Site(locked) = maintain(MaintenanceStep::Lock { node }) else { panic!("no site") };
    assert!(skipped(after));
    maintain(MaintenanceStep::Unlock { fence: locked.state.fence, pruned: false });
    assert!(!skipped(after) && skipped(after), "a move applies once");
    cluster.stop().await;
}
