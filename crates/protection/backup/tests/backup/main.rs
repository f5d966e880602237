//! End-to-end backup and restore against a real state store, volume and repository.

#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::panic,
    reason = "clippy exempts tests, but not their helpers"
)]

mod cancelling;
mod changed_ranges;
mod checkpoints;
mod cluster;
mod configuration;
mod conversion;
mod failover;
mod faults;
#[path = "../../../site/tests/faulty/mod.rs"]
mod faulty;
mod forged_digests;
mod gate;
mod heads;
mod history;
mod images;
mod journals;
mod lifecycle;
mod metrics;
mod model;
mod partial;
mod pruning;
mod scale;
mod shrinking;
mod sites;
mod tails;
mod tiering;
mod tree;
mod tripwire;
mod workers;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cluster::Cluster;
use faulty::{FaultPlan, Faulty};
use gate::Gate;
use repo::ObjectNumber;
use runtime::{Clock, Files};
use site::Site;
use tree::{assert_same, lins, of_cluster, restored, small};
use types::{
    AttributeChanges, Change, CloneRange, Content, FileKind, Job, JobOperation, JobPhase, Lin, Name, Operation,
    Outcome, Policy, Removal, Rename, RenameMode,
};

fn name(text: &str) -> Name {
    Name::new(text.to_owned()).unwrap()
}

fn rename(cluster: &Cluster, from: (Lin, &str), to: (Lin, &str)) {
    let from_name = name(from.1);
    let to_name = name(to.1);
    let mode = RenameMode::Replace;
    cluster.change(Change::Rename(Rename { from_parent: from.0, from_name, to_parent: to.0, to_name, mode }));
}

fn bytes(cluster: &Cluster, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    cluster.seed.fill(&mut bytes);
    bytes
}

/// Returns a cluster with a populated tree, the tree's root, and a policy for it.
async fn with_policy() -> (Cluster, Lin, Policy) {
    let mut cluster = Cluster::new().await;
    let data = grow(&mut cluster).await;
    let policy = cluster.policy("nightly", &[(data, "/data")]);
    (cluster, data, policy)
}

/// Creates a tree with small and large files, holes and links. Returns the root of the set.
async fn grow(cluster: &mut Cluster) -> Lin {
    let data = cluster.mkdir(Lin::ROOT, "data");
    let outside = cluster.mkdir(Lin::ROOT, "outside");
    for number in 0..6 {
        let directory = cluster.mkdir(data, &format!("d{number}"));
        for file in 0..8_usize {
            let length = [0, 1, 700, 5000, 100_000, 131_072, 300_001, 1_700_000][file];
            let content = bytes(cluster, length);
            cluster.file(directory, &format!("f{file}"), &content).await;
        }
        cluster.symlink(directory, "link", "../elsewhere");
        cluster.create(directory, "pipe", FileKind::Pipe, Content::Empty, 0, "");
        cluster.create(directory, "socket", FileKind::Socket, Content::Empty, 0, "");
    }
    let d0 = cluster.view().lookup(data, &name("d0")).unwrap().lin;
    let f3 = cluster.view().lookup(d0, &name("f3")).unwrap().lin;
    for (parent, link) in [(data, "hard"), (d0, "hard too"), (outside, "half outside")] {
        cluster.change(Change::Link { lin: f3, parent, name: name(link) });
    }
    let sparse = cluster.file(data, "sparse", &bytes(cluster, 10_000)).await;
    let changes = AttributeChanges { size: Some(3_000_000), ..AttributeChanges::default() };
    cluster.change(Change::SetAttributes { lin: sparse, changes });
    let content = cluster.content(2_000_000, &bytes(cluster, 50_000)).await;
    cluster.change(Change::Write { lin: sparse, content, mtime: None });
    cluster.file(outside, "not in the set", b"no").await;
    data
}

/// Restores a job's backup and compares it with `view`.
async fn check(cluster: &Cluster, job: &Job, view: &namespace::View, root: Lin) {
    let expected = of_cluster(cluster, view, root).await;
    assert_same(&expected, &restored(cluster, job, "/data").await);
    assert_eq!(job.totals.lins_in_set, lins(&expected) + 1, "the tree and `/`");
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_restores_and_incremental_uploads_only_changes() {
    let (mut cluster, data, policy) = with_policy().await;
    cluster.start_all(small());

    let first = cluster.back_up(&policy).await;
    let at_first = cluster.view();
    check(&cluster, &first, &at_first, data).await;
    assert!(first.totals.units > 10 && first.totals.units_done == first.totals.units);
    assert_eq!(first.totals.bytes_by_node.iter().map(|(_, bytes)| bytes).sum::<u64>(), first.totals.bytes_plain);

    // Create, modify, replace and delete a file, and rename a directory.
    let view = cluster.view();
    let at = |parent, text: &str| view.lookup(parent, &name(text)).unwrap().lin;
    let d1 = at(data, "d1");
    let d2 = at(data, "d2");
    cluster.file(d1, "new", &bytes(&cluster, 5000)).await;
    let content = cluster.content(400_000, &bytes(&cluster, 4000)).await;
    cluster.change(Change::Write { lin: at(d1, "f7"), content, mtime: None });
    rename(&cluster, (d1, "f1"), (d1, "f2"));
    cluster.change(Change::Remove { parent: d2, name: name("f0"), expect: Removal::NotDirectory });
    rename(&cluster, (data, "d3"), (d2, "moved"));
    let fetched = cluster.blocks_fetched();

    let second = cluster.back_up(&policy).await;
    let at_second = cluster.view();
    check(&cluster, &second, &at_second, data).await;
    let repository = cluster.repository().await;
    let info = repository.backups().iter().find(|backup| backup.epoch == second.epoch).unwrap();
    // Inodes: data, d1, d2, d3 (moved), new, f7, f1 (renamed), f2 (gone), f0 (gone).
    // Entries: new, f1 gone, f2 replaced, f0 gone, d3 gone, moved.
    // Extents: new; of f7 the new one, and the block around it in two pieces.
    assert_eq!(info.totals.rows[..3], [9, 6, 4], "{:?}", info.totals);
    assert_eq!(info.base, Some(first.epoch));
    assert!(cluster.blocks_fetched() - fetched <= 4);

    let third = cluster.back_up(&policy).await;
    let repository = cluster.repository().await;
    let info = repository.backups().iter().find(|backup| backup.epoch == third.epoch).unwrap();
    assert_eq!((info.totals.objects, info.totals.rows), (0, [0; 5]), "an unchanged set still commits a backup");
    check(&cluster, &third, &at_second, data).await;
    let again = Job { id: types::JobId(u64::MAX), ..first };
    check(&cluster, &again, &at_first, data).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn clone_is_restored_as_independent_file() {
    let (mut cluster, data, policy) = with_policy().await;
    cluster.start_all(small());
    let view = cluster.view();
    let at = |parent, text: &str| view.lookup(parent, &name(text)).unwrap().lin;
    let d1 = at(data, "d1");
    let outside = at(Lin::ROOT, "outside");
    let large = at(d1, "f7");
    let unseen = cluster.file(outside, "unseen", &bytes(&cluster, 400_000)).await;
    cluster.back_up(&policy).await;
    let before = cluster.view();

    // Clone a file that is in the first backup, one that is in no backup, and an inline file.
    let clones = [("large", large), ("unseen", unseen), ("inline", at(d1, "f2"))].map(|(to, from)| {
        let clone = cluster.create(data, to, FileKind::File, Content::Empty, 0, "");
        clone_whole(&cluster, from, clone);
        (from, clone)
    });
    let content = cluster.content(200_000, &bytes(&cluster, 50_000)).await;
    cluster.change(Change::Write { lin: large, content, mtime: None });
    cluster.change(Change::Remove { parent: outside, name: name("unseen"), expect: Removal::NotDirectory });
    let second = cluster.back_up(&policy).await;
    let now = cluster.view();
    for (from, clone) in clones {
        assert_eq!(cluster.read(&before, from).await, cluster.read(&now, clone).await);
    }
    check(&cluster, &second, &now, data).await;
    cluster.stop().await;
}

fn clone_whole(cluster: &Cluster, from: Lin, to: Lin) {
    let length = cluster.view().attributes(from).unwrap().size;
    let whole = CloneRange { from, snapshot: None, from_offset: 0, to, to_offset: 0, length, mtime: None };
    assert_eq!(cluster.change(Change::Clone(whole)), Outcome::Remaining(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn subtree_moves_into_and_out_of_set() {
    let mut cluster = Cluster::new().await;
    let data = grow(&mut cluster).await;
    let outside = cluster.view().lookup(Lin::ROOT, &name("outside")).unwrap().lin;
    let policy = cluster.policy("nightly", &[(data, "/data")]);
    cluster.start_all(small());
    cluster.back_up(&policy).await;

    rename(&cluster, (data, "d4"), (outside, "d4"));
    let second = cluster.back_up(&policy).await;
    check(&cluster, &second, &cluster.view(), data).await;

    // Truncate a file while it is outside the set. Its old extents must not reappear when it returns.
    let d4 = cluster.view().lookup(outside, &name("d4")).unwrap().lin;
    let f7 = cluster.view().lookup(d4, &name("f7")).unwrap().lin;
    for size in [100, 2_000_000] {
        let changes = AttributeChanges { size: Some(size), ..AttributeChanges::default() };
        cluster.change(Change::SetAttributes { lin: f7, changes });
    }
    rename(&cluster, (outside, "d4"), (data, "d4 again"));
    let third = cluster.back_up(&policy).await;
    check(&cluster, &third, &cluster.view(), data).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn coordinator_loss_keeps_reported_objects() {
    let (mut cluster, data, policy) = with_policy().await;
    let lost = cluster.nodes[1];
    cluster.start(lost, small());
    let job = cluster.start_job(&policy, lost);
    let clock = Clock::real();
    while cluster.view().job_objects(job.id, None, 10).unwrap().len() < 3 {
        clock.sleep(Duration::from_millis(1)).await;
    }
    cluster.kill(lost).await;
    let reported = cluster.view().job_objects(job.id, None, 1000).unwrap();
    for node in [cluster.nodes[0], cluster.nodes[2]] {
        cluster.start(node, small());
    }
    let done = cluster.succeed(&job).await;
    check(&cluster, &done, &cluster.view(), data).await;
    let repository = cluster.repository().await;
    let backup = repository.at(done.set, done.epoch).unwrap();
    let objects = usize::try_from(backup.info().totals.objects).unwrap();
    let mut kept = BTreeSet::new();
    for ordinal in 0..objects {
        let row = backup.object(ObjectNumber::new(done.epoch, ordinal).unwrap()).await.unwrap();
        kept.insert(format!("objects/{}", row.writer));
    }
    assert!(reported.len() >= 3 && reported.iter().all(|object| kept.contains(&object.name)));
    assert_eq!(done.totals.units_done, done.totals.units);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lagging_coordinator_misses_no_object() {
    let (mut cluster, data, policy) = with_policy().await;
    cluster.enable_lag();
    cluster.start_all(small());
    let job = cluster.back_up(&policy).await;
    assert!(job.totals.objects > 1);
    check(&cluster, &job, &cluster.view(), data).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_worker_units_are_requeued() {
    let (mut cluster, data, policy) = with_policy().await;
    cluster.start_all(small());
    let job = cluster.start_job(&policy, cluster.nodes[0]);
    let lost = cluster.nodes[2];
    cluster.kill(lost).await;
    let done = cluster.succeed(&job).await;
    check(&cluster, &done, &cluster.view(), data).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_root_fails_job_and_keeps_base() {
    let mut cluster = Cluster::new().await;
    let root = cluster.mkdir(Lin::ROOT, "gone");
    let policy = cluster.policy("nightly", &[(root, "/gone")]);
    cluster.start_all(small());
    cluster.back_up(&policy).await;
    cluster.change(Change::Remove { parent: Lin::ROOT, name: name("gone"), expect: Removal::Directory });
    let job = cluster.start_job(&policy, cluster.nodes[0]);
    let reason = cluster.fail(&job).await;
    assert!(reason.contains("/gone"), "{reason}");
    assert_eq!(cluster.repository().await.backups().len(), 1);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_head_does_not_stop_next_job() {
    let mut cluster = Cluster::new().await;
    let data = cluster.mkdir(Lin::ROOT, "data");
    let policy = cluster.policy("nightly", &[(data, "/data")]);
    cluster.start_all(small());
    let first = cluster.back_up(&policy).await;
    let JobPhase::Succeeded(commit) = &first.phase else { panic!("{:?}", first.phase) };
    for copy in repo::mirror::names(&commit.name) {
        Files::real().remove(&cluster.dir.path().join("site").join(copy)).unwrap();
    }
    cluster.back_up(&policy).await;
    assert_eq!(cluster.repository().await.backups().len(), 2);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn job_after_cancellation_succeeds() {
    let (mut cluster, data, policy) = with_policy().await;
    cluster.start_all(small());
    let job = cluster.start_job(&policy, cluster.nodes[0]);
    cluster.apply(Operation::Job(JobOperation::Cancel { job: job.id }));
    let next = cluster.back_up(&policy).await;
    check(&cluster, &next, &cluster.view(), data).await;
    assert_eq!(cluster.repository().await.backups().len(), 1);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_survives_intermittent_site_errors() {
    let (mut cluster, data, policy) = with_policy().await;
    let seed = cluster.seed.clone();
    cluster.decorate_site(|inner| {
        Arc::new(Faulty::new(inner, seed, FaultPlan { rejected_per_mille: 150, reply_lost_per_mille: 150 }))
    });
    cluster.start_all(small());
    let started = cluster.start_job(&policy, cluster.nodes[0]);
    let job = cluster.succeed(&started).await;
    cluster.decorate_site(|_| Site::open(&cluster.site_record.url).unwrap().backend());
    check(&cluster, &job, &cluster.view(), data).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn successor_uploads_prepared_commit_unchanged() {
    let (mut cluster, data, policy) = with_policy().await;
    let gate = Arc::new(Gate::closed("commits/"));
    cluster.decorate_site(|inner| gate.wrap(inner));
    let lost = cluster.nodes[1];
    cluster.start(lost, small());
    let job = cluster.start_job(&policy, lost);
    let prepared = cluster.wait(&job, |job| matches!(job.phase, JobPhase::Committing(_))).await;
    cluster.kill(lost).await;
    assert!(cluster.repository().await.backups().is_empty(), "no backup exists before the commit");

    gate.open();
    cluster.start(cluster.nodes[0], small());
    let done = cluster.succeed(&job).await;
    let (JobPhase::Committing(ticket), JobPhase::Succeeded(commit)) = (&prepared.phase, &done.phase) else {
        panic!("{:?} {:?}", prepared.phase, done.phase)
    };
    assert_eq!(ticket.commit, *commit);
    assert_ne!(prepared.fence, done.fence);
    let put = Files::real().read(&cluster.dir.path().join("site").join(&commit.name)).unwrap();
    assert!(put == ticket.bytes[..]);
    check(&cluster, &done, &cluster.view(), data).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn oversized_commit_fails_job() {
    let mut cluster = Cluster::new().await;
    let data = cluster.mkdir(Lin::ROOT, "data");
    let policy = cluster.policy("nightly", &[(data, "/data")]);
    cluster.shared.faults.shrink_log();
    cluster.start_all(small());
    let job = cluster.start_job(&policy, cluster.nodes[0]);
    let reason = cluster.fail(&job).await;
    assert!(reason.contains("9 MiB") && reason.contains("add a new site"), "{reason}");
    cluster.stop().await;
}
