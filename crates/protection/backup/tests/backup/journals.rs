//! The oracle for journals: every interval must restore to the state that the cluster had at its revision.

use std::time::Duration;

use repo::{Interval, Journals, RebuildOptions, Repository};
use restore::Source;
use runtime::{Clock, Files, Seed};
use types::{Lin, Policy};

use crate::cluster::Cluster;
use crate::model::select;
use crate::tree::{Tree, assert_same, of_cluster, of_dir, restore_source};

/// Waits until the journals hold all changes, and compares the newest recovery point of `policy` with the live files.
pub async fn verify_newest(cluster: &Cluster, policy: &Policy) {
    let exposures = || backup::exposures(&cluster.view(), cluster.view().state_time()).unwrap();
    let mut rounds = 0..6000;
    while exposures().iter().any(|exposure| exposure.changed || exposure.problem.is_some()) {
        rounds.next().unwrap_or_else(|| panic!("the journals did not catch up: {:?}", exposures()));
        Clock::real().sleep(Duration::from_millis(10)).await;
    }
    let repository = cluster.repository().await;
    let view = cluster.view();
    let journals = repository.journals().await.unwrap();
    let backup = repository.backups().iter().find(|backup| backup.policy == policy.spec.name).unwrap();
    let source = match journals.newest(backup, None).unwrap() {
        Some(interval) => replay(cluster, &repository, &journals, interval).await.0,
        None => Source { repository: repository.clone(), set: backup.set, epoch: backup.epoch },
    };
    let definition = view.policy(policy.id).unwrap().spec.definition;
    assert_restores(cluster, &source, &select(of_cluster(cluster, &view, Lin::ROOT).await, &definition)).await;
}

/// Restores a few of the retained intervals.
pub async fn verify_sample(cluster: &Cluster, seed: &Seed) {
    let repository = cluster.repository().await;
    let journals = repository.journals().await.unwrap();
    let intervals = journals.intervals();
    for _ in 0..intervals.len().min(3) {
        let interval = intervals[usize::try_from(seed.below(intervals.len() as u64)).unwrap()];
        let (source, entry) = replay(cluster, &repository, &journals, interval).await;
        let view = cluster.shared.snapshots.lock()[&entry.revision].clone();
        assert_restores(cluster, &source, &select(of_cluster(cluster, &view, Lin::ROOT).await, &entry.definition))
            .await;
    }
}

async fn replay(
    cluster: &Cluster,
    repository: &Repository,
    journals: &Journals,
    interval: Interval,
) -> (Source, repo::JournalEntry) {
    let options =
        RebuildOptions { files: Files::real(), seed: Seed::from_os(), dir: cluster.dir.path().join("replay") };
    let (repository, chain) = journals.replay(repository, interval, &options).await.unwrap();
    let anchor = journals.anchor(interval.journal).unwrap();
    (Source { repository, set: anchor.set, epoch: anchor.epoch }, chain.last)
}

async fn assert_restores(cluster: &Cluster, source: &Source, expected: &Tree) {
    let (out, report) = restore_source(cluster, source, "interval").await;
    assert!(report.is_complete(), "{:?}", report.failures);
    let mut found = of_dir(&out);
    found.remove(&Vec::new());
    assert_same(expected, &found);
    Files::real().remove_dir_all(&out).unwrap();
}
