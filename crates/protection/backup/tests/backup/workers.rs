//! Units are reassigned when a worker loses a response, its node, its process or its keys.

use std::time::Duration;

use backup::Options;
use runtime::Clock;
use types::{AttributeChanges, Change, Job, JobPhase, Lin, NodeId};

use crate::cluster::Cluster;
use crate::tree::small;
use crate::{check, with_policy};

#[tokio::test(flavor = "multi_thread")]
async fn unit_is_redelivered_after_lost_response() {
    let (mut cluster, data, policy) = with_policy().await;
    let coordinator = cluster.nodes[0];
    cluster.shared.faults.drop_responses(3);
    cluster.start_all(small());
    let job = cluster.start_job(&policy, coordinator);
    let done = cluster.succeed(&job).await;
    assert_eq!(cluster.shared.faults.responses_to_drop(), 0);
    check(&cluster, &done, &cluster.view(), data).await;
    cluster.stop().await;
}

/// Starts a job in which the last node's worker stalls on a unit.
async fn with_a_stalled_worker(options: Options) -> (Cluster, Job, Lin, NodeId) {
    let (mut cluster, data, policy) = with_policy().await;
    let coordinator = cluster.nodes[0];
    let stalled = cluster.nodes[2];
    cluster.shared.faults.stall(stalled);
    cluster.start_all(options);
    let job = cluster.start_job(&policy, coordinator);
    cluster.wait(&job, |job| cluster.shared.faults.units_given(stalled) > 0 || job.is_finished()).await;
    let left = |job: &Job| job.totals.units - job.totals.units_done;
    let held = |job: &Job| job.totals.units > 0 && left(job) == cluster.shared.faults.units_given(stalled);
    let waits = cluster.wait(&job, |job| job.is_finished() || held(job)).await;
    assert_eq!(waits.phase, JobPhase::Packing);
    (cluster, job, data, stalled)
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_worker_units_are_reassigned() {
    let (mut cluster, job, data, stalled) = with_a_stalled_worker(small()).await;
    cluster.kill(stalled).await;
    let done = cluster.succeed(&job).await;
    check(&cluster, &done, &cluster.view(), data).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_worker_releases_old_units() {
    let (mut cluster, job, data, stalled) = with_a_stalled_worker(small()).await;
    // Restart without the node appearing offline.
    cluster.shared.faults.recover(stalled);
    cluster.restart(stalled, small()).await;
    let done = cluster.succeed(&job).await;
    check(&cluster, &done, &cluster.view(), data).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn keyless_restart_releases_old_units() {
    let (mut cluster, job, data, stalled) = with_a_stalled_worker(small()).await;
    cluster.shared.faults.remove_keys(stalled);
    cluster.restart(stalled, small()).await;
    let done = cluster.succeed(&job).await;
    check(&cluster, &done, &cluster.view(), data).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rejected_report_fails_worker_but_not_job() {
    let (mut cluster, data, policy) = with_policy().await;
    cluster.shared.faults.reject_first_object(cluster.nodes[1]);
    cluster.start_all(small());
    let job = cluster.start_job(&policy, cluster.nodes[0]);
    let done = cluster.succeed(&job).await;
    assert!(cluster.shared.faults.has_rejected());
    check(&cluster, &done, &cluster.view(), data).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sparse_file_reports_are_bounded() {
    let mut cluster = Cluster::new().await;
    let data = cluster.mkdir(Lin::ROOT, "data");
    let sparse = cluster.file(data, "sparse", &[7; 5000]).await;
    // Enough units to fill two reports, which hold 1,000 each.
    let changes = AttributeChanges { size: Some(2_200_000), ..AttributeChanges::default() };
    cluster.change(Change::SetAttributes { lin: sparse, changes });
    let policy = cluster.policy("nightly", &[(data, "/data")]);
    let mut options = small();
    options.units.range_length = 1000;
    options.units.items_max = 1;
    cluster.start(cluster.nodes[0], options);
    let job = cluster.start_job(&policy, cluster.nodes[0]);
    let done = cluster.succeed(&job).await;
    assert!(done.totals.units > 2000, "{:?}", done.totals);
    let most = cluster.shared.faults.max_units_recorded();
    assert!((1..=1000).contains(&most), "an object was recorded with {most} units");
    check(&cluster, &done, &cluster.view(), data).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn partitioned_worker_units_are_reassigned() {
    let silence = Duration::from_millis(500);
    let options = Options { worker_timeout: silence, heartbeat_interval: silence / 10, ..small() };
    let (cluster, job, data, stalled) = with_a_stalled_worker(options).await;
    // The coordinator can still reach the node, and considers it alive.
    cluster.shared.faults.mute(stalled);
    let done = cluster.succeed(&job).await;
    check(&cluster, &done, &cluster.view(), data).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_worker_keeps_units_while_heartbeating() {
    let silence = Duration::from_secs(3);
    let options = Options { worker_timeout: silence, heartbeat_interval: silence / 100, ..small() };
    let (cluster, job, _, stalled) = with_a_stalled_worker(options).await;
    Clock::real().sleep(silence * 2).await;
    let now = cluster.view().job(job.id).unwrap();
    let given = cluster.shared.faults.units_given(stalled);
    assert_eq!((now.phase, now.totals.units - now.totals.units_done), (JobPhase::Packing, given));
    cluster.stop().await;
}
