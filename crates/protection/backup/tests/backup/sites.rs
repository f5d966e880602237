//! Sites that are unmounted, hung or written by another cluster, on some or all nodes.

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use backup::Options;
use repo::{Commit, Writer};
use runtime::{Clock, Files};
use site::{Backend, Retry, Site};
use types::{Epoch, Fence, Generation, Incarnation, Job, JobPhase, NodeId, Policy};

use crate::cluster::{Cluster, REPOSITORY};
use crate::faulty::Faulty;
use crate::gate::Gate;
use crate::tree::small;
use crate::{check, with_policy};

/// Uploads an authentic commit newer than any of this cluster's, as another cluster would. Returns its name.
async fn put_foreign_commit(cluster: &Cluster, site: &Site) -> String {
    let generation = Generation(1);
    let epoch = Epoch(9);
    let fence = Fence(9);
    let writer = Writer { generation, epoch, fence, node: NodeId(9), incarnation: Incarnation(9), sequence: 9 };
    let commit = Commit {
        repository: REPOSITORY,
        number: 9,
        writer,
        parent: None,
        previous_prune: None,
        kind: repo::CommitKind::Backup,
        time: types::Timestamp::default(),
        manifest: repo::ManifestReference { writer, hash: [0; 32] },
        soft_delete: Duration::ZERO,
    };
    let bytes = commit.seal(&cluster.shared.keys.keys.writer, &runtime::Seed::fixed(9)).unwrap();
    site.put_new(&commit.name().to_string(), bytes).await.unwrap();
    commit.name().to_string()
}

/// Simulates an unmount on one node. Returns the empty mount point that the node now sees.
fn unmount(cluster: &Cluster, node: NodeId) -> PathBuf {
    let dir = cluster.dir.path().join(format!("mount-point-{node}"));
    Files::real().create_dirs(&dir).unwrap();
    cluster.replace_site_of(node, Site::open(&format!("file://{}", dir.display())).unwrap());
    dir
}

fn is_empty(dir: &Path) -> bool {
    Files::real().list(dir).unwrap().is_empty()
}

/// Runs a job until its commit is prepared, then kills the coordinator before the upload. The returned gate blocks
/// commits.
async fn kill_before_commit(cluster: &mut Cluster, policy: &Policy, lost: NodeId) -> (Job, Arc<Gate>) {
    let gate = Arc::new(Gate::closed("commits/"));
    cluster.decorate_site(|inner| gate.wrap(inner));
    cluster.start(lost, small());
    let job = cluster.start_job(policy, lost);
    let prepared = cluster.wait(&job, |job| matches!(job.phase, JobPhase::Committing(_))).await;
    cluster.kill(lost).await;
    (prepared, gate)
}

#[tokio::test(flavor = "multi_thread")]
async fn prepared_commit_is_not_written_to_empty_mount_point() {
    let (mut cluster, data, policy) = with_policy().await;
    let [unmounted, lost, mounted] = cluster.nodes[..] else { panic!("three nodes") };
    let (prepared, gate) = kill_before_commit(&mut cluster, &policy, lost).await;
    let dir = unmount(&cluster, unmounted);
    gate.open();
    cluster.start(unmounted, small());
    cluster.start(mounted, small());
    let done = cluster.succeed(&prepared).await;
    assert!(is_empty(&dir));
    assert_eq!(done.coordinator, mounted);
    check(&cluster, &done, &cluster.view(), data).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn job_fails_over_to_node_with_site_mounted() {
    let (mut cluster, data, policy) = with_policy().await;
    let [unmounted, also_unmounted, mounted] = cluster.nodes[..] else { panic!("three nodes") };
    let dirs = [unmounted, also_unmounted].map(|node| unmount(&cluster, node));
    // Earlier jobs raise the site's fence, which must not count against this one.
    for _ in 0..40 {
        let job = cluster.start_job(&policy, mounted).id;
        cluster.apply(types::Operation::Job(types::JobOperation::Cancel { job }));
    }
    cluster.start_all(small());
    let job = cluster.start_job(&policy, unmounted);
    let done = cluster.succeed(&job).await;
    assert_eq!(done.coordinator, mounted);
    assert!(dirs.iter().all(|dir| is_empty(dir)));
    check(&cluster, &done, &cluster.view(), data).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn job_fails_with_each_nodes_problem_if_none_has_site() {
    let (mut cluster, _, policy) = with_policy().await;
    let [first, second, gone] = cluster.nodes[..] else { panic!("three nodes") };
    let dirs = [first, second].map(|node| unmount(&cluster, node));
    cluster.start_all(small());
    cluster.kill(gone).await;
    let job = cluster.start_job(&policy, first);
    let reason = cluster.fail(&job).await;
    let found =
        |node| format!("node n{node}: {} holds no repository: it has no holdfast.json", cluster.site_record.url);
    for part in ["site offsite", &found(first), &found(second), "holdfast site test offsite"] {
        assert!(reason.contains(part), "{part}: {reason}");
    }
    assert!(!reason.contains(&format!("node n{gone}")), "{reason}");
    assert!(dirs.iter().all(|dir| is_empty(dir)));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn job_waits_for_site_probe() {
    let (mut cluster, data, policy) = with_policy().await;
    let [unmounted, also_unmounted, mounted] = cluster.nodes[..] else { panic!("three nodes") };
    for node in [unmounted, also_unmounted] {
        unmount(&cluster, node);
    }
    cluster.shared.faults.mute(unmounted);
    cluster.start_all(small());
    let job = cluster.start_job(&policy, unmounted);
    let waits = cluster.wait(&job, |job| job.is_finished() || cluster.shared.faults.key_queries() > 6).await;
    assert_eq!((waits.phase, waits.fence), (JobPhase::Packing, job.fence));
    cluster.shared.faults.unmute(unmounted);
    let done = cluster.succeed(&job).await;
    assert_eq!(done.coordinator, mounted);
    check(&cluster, &done, &cluster.view(), data).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn takeovers_are_bounded() {
    let (mut cluster, _, policy) = with_policy().await;
    let gate = Arc::new(Gate::closed("tables/"));
    cluster.decorate_site(|inner| gate.wrap(inner));
    cluster.start_all(Options { retries_max: 0, ..small() });
    let job = cluster.start_job(&policy, cluster.nodes[0]);
    let reason = cluster.fail(&job).await;
    assert!(reason.contains("the gate is closed"), "{reason}");
    assert!(cluster.view().job(job.id).unwrap().fence > Fence(job.fence.0 + 3));
    cluster.stop().await;
}

/// Simulates an unmount during the first upload under `prefix`. The job must fail and leave the mount point empty.
async fn unmount_during(prefix: &'static str) {
    let (mut cluster, _, policy) = with_policy().await;
    let gate = Arc::new(Gate::closed(prefix));
    cluster.decorate_site(|inner| gate.wrap(inner));
    cluster.start_all(small());
    let job = cluster.start_job(&policy, cluster.nodes[0]);
    cluster.wait(&job, |job| job.is_finished() || gate.rejected() > 0).await;
    let files = Files::real();
    let site = cluster.dir.path().join("site");
    files.rename(&site, &cluster.dir.path().join("elsewhere")).unwrap();
    files.create_dirs(&site).unwrap();
    gate.open();
    let reason = cluster.fail(&job).await;
    assert!(reason.contains("its file system is still mounted"), "{reason}");
    assert!(is_empty(&site));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unmount_while_packing_writes_nothing() {
    unmount_during("objects/").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unmount_after_packing_prevents_commit() {
    unmount_during("state/").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn job_fails_over_when_coordinator_loses_mount() {
    let (mut cluster, data, policy) = with_policy().await;
    let coordinator = cluster.nodes[0];
    let [mount, below] = ["mount", "below"].map(|name| cluster.dir.path().join(name));
    Files::real().create_dirs(&below).unwrap();
    symlink(cluster.dir.path().join("site"), &mount).unwrap();
    let site = Site::open(&format!("file://{}", mount.display())).unwrap();
    let gate = Arc::new(Gate::closed("objects/"));
    cluster.replace_site_of(coordinator, Site::over(site.url(), gate.wrap(site.backend())));
    cluster.start_all(small());
    let job = cluster.start_job(&policy, coordinator);
    cluster.wait(&job, |job| job.is_finished() || gate.rejected() > 0).await;
    Files::real().remove(&mount).unwrap();
    symlink(&below, &mount).unwrap();
    // A node reopens the site for each worker, so only the running coordinator and worker keep the old directory.
    cluster.replace_site_of(coordinator, Site::open(site.url()).unwrap());
    gate.open();
    let done = cluster.succeed(&job).await;
    assert_ne!(done.coordinator, coordinator);
    assert!(is_empty(&below));
    check(&cluster, &done, &cluster.view(), data).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unmounted_node_leaves_work_to_others() {
    let (mut cluster, data, policy) = with_policy().await;
    let dir = unmount(&cluster, cluster.nodes[2]);
    cluster.start_all(small());
    let done = cluster.back_up(&policy).await;
    assert!(is_empty(&dir));
    check(&cluster, &done, &cluster.view(), data).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn job_fails_over_when_commit_upload_fails() {
    let (mut cluster, data, policy) = with_policy().await;
    let coordinator = cluster.nodes[0];
    let site = Site::open(&cluster.site_record.url).unwrap();
    let gate = Arc::new(Gate::closed("commits/"));
    cluster.replace_site_of(coordinator, Site::over(site.url(), gate.wrap(site.backend())));
    cluster.start_all(small());
    let done = cluster.back_up(&policy).await;
    assert_ne!(done.coordinator, coordinator);
    check(&cluster, &done, &cluster.view(), data).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn hung_uploads_are_retried() {
    let (mut cluster, data, policy) = with_policy().await;
    let gate = Arc::new(Gate::with_hanging_puts("", 4));
    cluster.decorate_site(|inner| gate.wrap(inner));
    cluster.start_all(small());
    let done = cluster.back_up(&policy).await;
    assert_eq!(gate.puts_to_hang(), 0);
    check(&cluster, &done, &cluster.view(), data).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn job_fails_if_mount_hangs_everywhere() {
    let (mut cluster, _, policy) = with_policy().await;
    cluster.nodes.iter().for_each(|node| cluster.shared.faults.hang_mount(*node));
    cluster.start_all(Options { retries_max: 1, ..small() });
    let job = cluster.start_job(&policy, cluster.nodes[0]);
    let reason = cluster.fail(&job).await;
    // After a failed assertion, the runtime would wait for the hung threads for ever.
    cluster.shared.faults.recover_mounts();
    for node in &cluster.nodes {
        assert!(
            reason.contains(&format!("node n{node}: {} did not respond within", cluster.site_record.url)),
            "{reason}"
        );
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn foreign_commit_during_packing_fails_job() {
    let (mut cluster, _, policy) = with_policy().await;
    let gate = Arc::new(Gate::closed("tables/"));
    cluster.decorate_site(|inner| gate.wrap(inner));
    cluster.start_all(small());
    let job = cluster.start_job(&policy, cluster.nodes[0]);
    cluster.wait(&job, |job| job.phase == JobPhase::Coalescing).await;
    let site = Site::open(&cluster.site_record.url).unwrap();
    put_foreign_commit(&cluster, &site).await;
    gate.open();
    let reason = cluster.fail(&job).await;
    assert!(reason.contains("has newer commits"), "{reason}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn prepared_commit_is_not_uploaded_over_foreign_commit() {
    let (mut cluster, data, policy) = with_policy().await;
    let [first, lost, second] = cluster.nodes[..] else { panic!("three nodes") };
    let (prepared, gate) = kill_before_commit(&mut cluster, &policy, lost).await;
    let site = Site::open(&cluster.site_record.url).unwrap();
    let foreign = put_foreign_commit(&cluster, &site).await;
    gate.open();
    cluster.start(first, small());
    cluster.start(second, small());
    // The leader takes over, keeps finding the foreign commit, and transfers the job again.
    let twice = Fence(prepared.fence.0 + 2);
    let waits = cluster.wait(&prepared, |job| job.is_finished() || job.fence >= twice).await;
    assert_eq!(waits.phase, prepared.phase);
    site.delete(&foreign).await.unwrap();
    let done = cluster.succeed(&prepared).await;
    check(&cluster, &done, &cluster.view(), data).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_survives_flaky_site() {
    let (mut cluster, data, policy) = with_policy().await;
    cluster.start_all(small());
    let done = cluster.back_up(&policy).await;
    let flaky = Arc::new(Faulty::flaky(Site::open(&cluster.site_record.url).unwrap().backend(), 2));
    let retry = Retry::new(&Clock::real(), 2, Duration::from_millis(1));
    let site = Site::over("flaky", Arc::clone(&flaky) as Arc<dyn Backend>).with_retries(Duration::from_mins(1), retry);
    cluster.decorate_site(|_| site.backend());
    check(&cluster, &done, &cluster.view(), data).await;
    assert!(flaky.failed() > 20, "{}", flaky.failed());
    cluster.stop().await;
}
