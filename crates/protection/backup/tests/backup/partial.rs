//! Unreadable files make a backup partial, and are retried.

use types::{Change, Lin};

use crate::cluster::Cluster;
use crate::tree::{restore_into, small};
use crate::{bytes, check};

#[tokio::test(flavor = "multi_thread")]
async fn only_unreadable_extent_is_retried() {
    let mut cluster = Cluster::new().await;
    let data = cluster.mkdir(Lin::ROOT, "data");
    let file = cluster.file(data, "large", &bytes(&cluster, 2_400_000)).await;
    cluster.file(data, "sound", &bytes(&cluster, 5000)).await;
    let policy = cluster.policy("nightly", &[(data, "/data")]);
    cluster.start_all(small());
    cluster.back_up(&policy).await;

    let content = cluster.content(900_000, &bytes(&cluster, 900_000)).await;
    cluster.change(Change::Write { lin: file, content, mtime: None });
    let block = cluster.view().extents(file, 1_200_000, 1).unwrap().remove(0).extent.block;
    cluster.shared.faults.damage(block);
    for expected_reads in [3, 1] {
        let before = cluster.blocks_fetched();
        let job = cluster.back_up(&policy).await;
        assert_eq!(cluster.blocks_fetched() - before, expected_reads);
        assert!(job.is_partial() && job.totals.warnings[0].to_string().contains("/data/large"), "{job:?}");
        let (out, report) = restore_into(&cluster, &job).await;
        assert_eq!((report.restored.files, report.failed, report.unreadable), (1, 1, 1));
        assert!(!out.join("data/large").exists());
    }

    cluster.shared.faults.repair(block);
    let healed = cluster.back_up(&policy).await;
    assert_eq!((healed.is_partial(), healed.totals.bytes_plain), (false, 300_000));
    check(&cluster, &healed, &cluster.view(), data).await;
    assert_eq!(cluster.back_up(&policy).await.totals.objects, 0);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn successor_inherits_unreadable_extents() {
    let mut cluster = Cluster::new().await;
    let data = cluster.mkdir(Lin::ROOT, "data");
    let lost = cluster.file(data, "a", &bytes(&cluster, 500_000)).await;
    cluster.file(data, "b", &bytes(&cluster, 6_000_000)).await;
    cluster.shared.lose_block(cluster.view().extents(lost, 0, 1).unwrap().remove(0).extent.block).await;
    let policy = cluster.policy("nightly", &[(data, "/data")]);
    cluster.update_policy(&policy, |spec| spec.bandwidth_limit = Some(1 << 20));
    cluster.start_all(small());
    let job = cluster.start_job(&policy, cluster.nodes[0]);
    let reports = || cluster.view().job_objects(job.id, None, 100).unwrap();
    cluster.wait(&job, |job| job.is_finished() || reports().iter().any(|report| !report.unreadable.is_empty())).await;
    cluster.kill(cluster.nodes[0]).await;
    cluster.update_policy(&policy, |spec| spec.bandwidth_limit = None);
    assert!(cluster.succeed(&job).await.is_partial());
    assert_eq!(cluster.repository().await.backups()[0].unreadable, [lost].into());
    cluster.stop().await;
}
