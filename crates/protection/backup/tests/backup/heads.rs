//! Stray and corrupt objects under `commits/`.

use std::path::PathBuf;
use std::sync::Arc;

use repo::{CommitKind, NewCommit};
use runtime::Files;
use types::{ClusterId, Generation, JobPhase, Lin, NodeId, Policy};

use crate::bytes;
use crate::cluster::Cluster;
use crate::gate::Gate;
use crate::tree::small;

/// Returns a cluster with one backup and a pending change.
async fn backed_up_once() -> (Cluster, Policy) {
    let mut cluster = Cluster::new().await;
    let data = cluster.mkdir(Lin::ROOT, "data");
    let policy = cluster.policy("nightly", &[(data, "/data")]);
    cluster.start_all(small());
    cluster.back_up(&policy).await;
    let content = bytes(&cluster, 200_000);
    cluster.file(data, "new", &content).await;
    (cluster, policy)
}

fn commits(cluster: &Cluster) -> PathBuf {
    cluster.dir.path().join("site/commits")
}

/// Returns the path of the only commit.
fn only_commit(cluster: &Cluster) -> PathBuf {
    let names = Files::real().list(&commits(cluster)).unwrap();
    assert_eq!(names.len(), 1);
    commits(cluster).join(&names[0].name)
}

fn write(path: &std::path::Path, bytes: &[u8]) {
    Files::real().write_atomic(path, bytes, 0o600).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn non_commit_name_is_ignored() {
    let (cluster, policy) = backed_up_once().await;
    write(&commits(&cluster).join(".DS_Store"), b"desktop metadata");
    cluster.back_up(&policy).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unauthentic_duplicate_of_head_is_ignored() {
    let (cluster, policy) = backed_up_once().await;
    let commit = only_commit(&cluster);
    let name = commit.file_name().unwrap().to_str().unwrap().to_owned();
    let before = format!("{}{:016x}", &name[..name.len() - 16], 0);
    write(&commit.with_file_name(before), &Files::real().read(&commit).unwrap());
    cluster.back_up(&policy).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn many_stray_commit_names_do_not_block_backups() {
    let (cluster, policy) = backed_up_once().await;
    let commit = only_commit(&cluster);
    let name = commit.file_name().unwrap().to_str().unwrap().to_owned();
    let duplicates: Vec<_> = (1..=16_u64)
        .map(|duplicate| {
            commit.with_file_name(format!("{}{:016x}", &name[..name.len() - 16], (1_u64 << 40) + duplicate))
        })
        .collect();
    duplicates.iter().for_each(|duplicate| write(duplicate, b"junk"));
    cluster.back_up(&policy).await;
    cluster.stop().await;
}

/// The head would reference tables that are gone, and hide the commits before it.
#[tokio::test(flavor = "multi_thread")]
async fn head_that_was_lost_with_its_tables_fails_job_before_packing() {
    let (cluster, policy) = backed_up_once().await;
    let site = cluster.dir.path().join("site");
    let commit = only_commit(&cluster);
    let name = commit.file_name().unwrap().to_str().unwrap();
    write(&commit, b"junk");
    write(&site.join("mirror/commits").join(name), b"junk");
    let move_tables = |from: &str, to: &str| {
        for copy in [site.clone(), site.join("mirror")] {
            Files::real().rename(&copy.join(from), &copy.join(to)).unwrap();
        }
    };
    move_tables("tables", "moved");
    let fetched = cluster.blocks_fetched();
    let job = cluster.start_job(&policy, cluster.nodes[0]);
    let reason = cluster.fail(&job).await;
    let job = cluster.view().job(job.id).unwrap();
    assert!(reason.contains(name) && reason.contains("restore it from a copy"), "{reason}");
    assert_eq!((cluster.blocks_fetched() - fetched, job.totals.objects), (0, 0), "nothing was packed");

    move_tables("moved", "tables");
    let maintainer = cluster.maintainer(NodeId(1));
    let preview = Box::pin(maintainer.preview_retention(policy.spec.clone(), policy.spec.sites[0])).await;
    assert_eq!(preview.unwrap().len(), 1, "the preview reads the saved commit");
    cluster.back_up(&policy).await;
    assert_eq!(cluster.repository().await.backups().len(), 2);
    cluster.stop().await;
}

/// A recovery lists the commits, so it would not find backups that were made in this state.
#[tokio::test(flavor = "multi_thread")]
async fn head_that_the_site_does_not_list_fails_backups_and_prunes() {
    let (cluster, policy) = backed_up_once().await;
    let gate = Arc::new(Gate::hiding("commits/"));
    cluster.decorate_site(|site| gate.wrap(site));
    let reason = cluster.fail(&cluster.start_job(&policy, cluster.nodes[0])).await;
    assert!(reason.contains("another cluster wrote"), "{reason}");
    let pruned = cluster.maintainer(NodeId(1)).prune(policy.spec.sites[0], std::time::Duration::ZERO).await;
    assert!(matches!(pruned, Err(backup::MaintenanceError::UnexpectedHead { .. })));
    cluster.stop().await;
}

/// A cluster that was rolled back must not take the commit that it wrote since for a loss.
#[tokio::test(flavor = "multi_thread")]
async fn lost_head_is_not_rewritten_below_an_unknown_commit() {
    let (cluster, policy) = backed_up_once().await;
    let repository = cluster.repository().await;
    let head = repository.head_state().unwrap();
    let site = repository.site();
    let lost = head.commit.name().to_string();
    let writer = head.commit.writer.with_sequence(u64::MAX);
    let unknown = NewCommit::after(Some(head), repository.id(), writer, CommitKind::Catalog, head.commit.time);
    let ticket = unknown.prepare(site, repository.keys(), &cluster.seed).await.unwrap();
    repo::mirror::put(site, &ticket.commit.name, ticket.bytes).await.unwrap();
    for copy in repo::mirror::names(&lost) {
        site.delete(&copy).await.unwrap();
    }
    let reason = cluster.fail(&cluster.start_job(&policy, cluster.nodes[0])).await;
    assert!(reason.contains("has newer commits"), "{reason}");
    only_commit(&cluster);
    cluster.stop().await;
}

/// A cluster that was lost while committing must not keep retrying once it is back
/// (docs/protocols/protection-repository.md#repository-owner).
#[tokio::test(flavor = "multi_thread")]
async fn fenced_cluster_abandons_its_prepared_commit() {
    let (cluster, policy) = backed_up_once().await;
    let repository = cluster.repository().await;
    let gate = Arc::new(Gate::closed("commits/"));
    cluster.decorate_site(|site| gate.wrap(site));
    let job = cluster.start_job(&policy, NodeId(1));
    cluster.wait(&job, |job| matches!(job.phase, JobPhase::Committing(_))).await;

    let successor = ClusterId(uuid::Uuid::from_u128(99));
    for _ in 0..2 {
        let adopted = repo::adopt(repository.site(), repository.id(), successor, Generation(1)).await;
        assert_eq!(adopted.unwrap(), Generation(2));
    }
    let reason = cluster.fail(&job).await;
    assert!(reason.contains("this cluster is fenced"), "{reason}");
    let pruned = cluster.maintainer(NodeId(1)).prune(policy.spec.sites[0], std::time::Duration::ZERO).await;
    assert!(pruned.unwrap_err().to_string().contains("this cluster is fenced"));
    assert_eq!(cluster.view().site(policy.spec.sites[0]).unwrap().state.pending, None);
    only_commit(&cluster);
    cluster.stop().await;
}
