//! Repacking, healing and the automatic prune.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use control::hold::{Cause, Finding};
use types::{Change, Content, Job, JobPhase, Lin, Policy};

use crate::cluster::Cluster;
use crate::gate::Gate;
use crate::tree::{Tree, assert_same, of_cluster, of_dir, restore_into, small};
use crate::{bytes, with_policy};

async fn assert_restores(cluster: &Cluster, job: &Job, expected: &Tree) {
    let (out, report) = restore_into(cluster, job).await;
    assert!(report.is_complete(), "{:?}", report.failures);
    assert_same(expected, &of_dir(&out.join("data")));
    runtime::Files::real().remove_dir_all(&out).unwrap();
}

async fn stored_bytes(cluster: &Cluster) -> u64 {
    cluster.repository().await.site().list("", None, 10_000).await.unwrap().iter().map(|object| object.size).sum()
}

/// Overwrites a fifth of the files, and backs up.
async fn churn(cluster: &mut Cluster, files: &[(Lin, usize)], policy: &Policy, data: Lin) -> (Job, Tree) {
    for _ in 0..files.len() / 5 {
        let (lin, length) = files[usize::try_from(cluster.seed.below(files.len() as u64)).unwrap()];
        let content: Content = cluster.content(0, &bytes(cluster, length)).await;
        cluster.change(Change::Write { lin, content, mtime: None });
    }
    let job = cluster.succeed(&cluster.start_job(policy, cluster.nodes[0])).await;
    (job, of_cluster(cluster, &cluster.view(), data).await)
}

#[tokio::test(flavor = "multi_thread")]
async fn repository_shrinks_to_the_retained_data_after_churn() {
    let mut cluster = Cluster::new().await;
    let data = cluster.mkdir(Lin::ROOT, "data");
    let mut files = Vec::new();
    for (number, length) in [900, 8000, 30_000, 200_000].into_iter().cycle().take(100).enumerate() {
        files.push((cluster.file(data, &format!("f{number}"), &bytes(&cluster, length)).await, length));
    }
    let policy = cluster.policy("nightly", &[(data, "/data")]);
    let site = cluster.site_record.id;
    cluster.update_policy(&policy, |spec| spec.retention.last = 3);
    cluster.start_all(backup::Options { units: backup::UnitOptions::default(), ..small() });
    let maintainer = cluster.maintainer(cluster.nodes[1]);
    let mut backups = Vec::new();
    // The second prune copies from objects that the first one wrote.
    for (rounds, keep) in [(6, 3), (3, 3), (3, 1)] {
        cluster.update_policy(&policy, |spec| spec.retention.last = keep);
        for _ in 0..rounds {
            backups.push(churn(&mut cluster, &files, &policy, data).await);
        }
        backups.drain(..backups.len() - keep as usize);
        let pruned = maintainer.prune(site, Duration::ZERO).await.unwrap();
        let contents: BTreeSet<_> =
            backups.iter().flat_map(|(_, tree)| tree.values()).map(|file| &file.content).collect();
        let retained = contents.iter().map(|content| content.len() as u64).sum::<u64>();
        let stored = stored_bytes(&cluster).await;
        assert!(stored <= retained + retained / 4, "{stored} bytes for {retained}: {pruned:?}");
        assert!(keep > 1 || pruned.objects.bytes_downloaded == 0, "the cluster has every block: {pruned:?}");
        for (job, tree) in &backups {
            assert_restores(&cluster, job, tree).await;
        }
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn evacuation_heals_all_backups_and_names_what_the_cluster_no_longer_has() {
    let (mut cluster, data, policy) = with_policy().await;
    cluster.file(data, "gone", &bytes(&cluster, 5000)).await;
    cluster.start_all(small());
    let first = cluster.back_up(&policy).await;
    cluster.change(Change::Remove { parent: data, name: crate::name("gone"), expect: types::Removal::NotDirectory });
    let second = cluster.back_up(&policy).await;
    let tree = of_cluster(&cluster, &cluster.view(), data).await;
    #[expect(clippy::disallowed_methods, reason = "the test damages the site from outside")]
    std::fs::remove_dir_all(cluster.dir.path().join("site/objects")).unwrap();

    let ordinals = 0..usize::try_from(first.totals.objects).unwrap();
    let lost = ordinals.filter_map(|ordinal| repo::ObjectNumber::new(first.epoch, ordinal)).collect();
    cluster.maintainer(cluster.nodes[2]).evacuate(first.site, BTreeSet::clone(&lost)).await.unwrap();
    let inventory = repo::Inventory::of(&cluster.repository().await);
    let damaged = inventory.damaged_files(&lost, None, 10).await.unwrap();
    assert!(matches!(&damaged.files[..], [file] if file.path.ends_with(b"/gone")), "{damaged:?}");
    assert_restores(&cluster, &second, &tree).await;

    let head = || cluster.view().site(first.site).unwrap().state.head;
    let before = head();
    cluster.maintainer(cluster.nodes[0]).evacuate(first.site, damaged.objects).await.unwrap();
    assert_eq!(head(), before, "an attempt that heals nothing commits nothing");
    assert_eq!(restore_into(&cluster, &first).await.1.failures.len(), 1);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_prunes_sites_with_retention_rules() {
    assert_eq!(Box::pin(backups_after_automatic_prune(false)).await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn automatic_prune_keeps_the_backups_of_a_paused_policy() {
    assert_eq!(Box::pin(backups_after_automatic_prune(true)).await, 3);
}

/// Makes three backups, gives their policy the rule to keep one, and returns how many the leader's prune leaves.
async fn backups_after_automatic_prune(paused: bool) -> usize {
    let mut cluster = Cluster::new().await;
    let data = cluster.mkdir(Lin::ROOT, "data");
    let policy = cluster.policy("nightly", &[(data, "/data")]);
    cluster.start_all(backup::Options {
        prune_interval: Duration::from_secs(1),
        prune_grace: Duration::ZERO,
        ..small()
    });
    for _ in 0..3 {
        cluster.back_up(&policy).await;
    }
    assert_eq!(cluster.view().site(policy.spec.sites[0]).unwrap().state.head.unwrap().number, 3, "no rules, no prune");
    cluster.update_policy(&policy, |spec| (spec.retention.last, spec.schedule.paused) = (1, paused));
    let site = cluster.repository().await.site().clone();
    while site.list("commits/", None, 10).await.unwrap().len() > 1 {
        runtime::Clock::real().sleep(Duration::from_millis(20)).await;
    }
    cluster.wait_until_idle().await;
    let left = cluster.repository().await.backups().len();
    cluster.stop().await;
    left
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_automatic_prune_raises_an_alert() {
    let mut cluster = Cluster::new().await;
    let data = cluster.mkdir(Lin::ROOT, "data");
    let policy = cluster.policy("nightly", &[(data, "/data")]);
    cluster.start_all(backup::Options { prune_interval: Duration::from_secs(1), ..small() });
    cluster.back_up(&policy).await;
    let site = cluster.repository().await.site().clone();
    for prefix in ["tables/", "mirror/tables/", "commits/", "mirror/commits/"] {
        for object in site.list(prefix, None, 10).await.unwrap() {
            site.delete(&object.name).await.unwrap();
        }
    }
    cluster.update_policy(&policy, |spec| spec.retention.last = 1);
    let failed = loop {
        let jobs = control::job::list(&cluster.view(), cluster.view().state_time()).unwrap();
        match jobs.into_iter().find(|job| job.kind == "prune" && !job.problems.is_empty()) {
            Some(job) => break job,
            None => runtime::Clock::real().sleep(Duration::from_millis(20)).await,
        }
    };
    assert!(failed.problems[0].to_string().contains("is not the one that this cluster wrote last"), "{failed:?}");
    cluster.stop().await;
}

/// Backs up a file that is rewritten each time, so that no backup needs the object of another.
async fn rewrite(cluster: &mut Cluster, file: Lin, policy: &Policy, data: Lin) -> (Job, Tree) {
    let content = cluster.content(0, &bytes(cluster, 200_000)).await;
    cluster.change(Change::Write { lin: file, content, mtime: None });
    (cluster.start_job(policy, cluster.nodes[0]), of_cluster(cluster, &cluster.view(), data).await)
}

/// A prepared commit cannot be abandoned, and a prune waits for it, so the prune must make room for it.
#[tokio::test(flavor = "multi_thread")]
async fn prune_makes_room_for_a_prepared_commit() {
    let mut cluster = Cluster::new().await;
    let data = cluster.mkdir(Lin::ROOT, "data");
    let file = cluster.file(data, "file", b"").await;
    let policy = cluster.policy("nightly", &[(data, "/data")]);
    cluster.update_policy(&policy, |spec| spec.retention.last = 1);
    cluster.start_all(backup::Options { retry_first: Duration::from_millis(40), ..small() });
    let maintainer = cluster.maintainer(cluster.nodes[1]);
    for is_of_backup in [true, false] {
        for _ in 0..2 {
            let (job, _) = rewrite(&mut cluster, file, &policy, data).await;
            cluster.succeed(&job).await;
        }
        let fill = |cluster: &Cluster| cluster.decorate_site(|inner| Arc::new(Gate::full("commits/")).wrap(inner));
        if is_of_backup {
            fill(&cluster);
        }
        let (job, tree) = rewrite(&mut cluster, file, &policy, data).await;
        if is_of_backup {
            cluster.wait(&job, |job| matches!(job.phase, JobPhase::Committing(_))).await;
        } else {
            cluster.succeed(&job).await;
            fill(&cluster);
        }
        maintainer.prune(job.site, Duration::ZERO).await.unwrap();
        assert_restores(&cluster, &cluster.succeed(&job).await, &tree).await;
        assert!(stored_bytes(&cluster).await < 300_000);
        cluster.check_rows().await;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn interrupted_deletion_from_a_full_site_is_reported_until_it_is_repeated() {
    let mut cluster = Cluster::new().await;
    let data = cluster.mkdir(Lin::ROOT, "data");
    let file = cluster.file(data, "file", b"").await;
    let policy = cluster.policy("nightly", &[(data, "/data")]);
    cluster.start_all(backup::Options { retries_max: 1, ..small() });
    let maintainer = cluster.maintainer(cluster.nodes[1]);
    let (old, _) = rewrite(&mut cluster, file, &policy, data).await;
    cluster.succeed(&old).await;
    let (new, tree) = rewrite(&mut cluster, file, &policy, data).await;
    let new = cluster.succeed(&new).await;
    cluster.wait_until_idle().await;
    // The site fails once the deletion has made room.
    let outage = Arc::new(Gate::closed(""));
    cluster.decorate_site(|inner| Arc::new(Gate::full("")).wrap(outage.wrap(inner)));
    let damage = || {
        let alerts = backup::alerts(&cluster.view(), cluster.view().state_time(), &backup::AlertCache::default());
        alerts.into_iter().find(|alert| alert.code == "site_damaged").map(|alert| alert.remedy)
    };

    maintainer.edit(old.site, old.epoch, backup::Edit::Delete).await.unwrap_err();
    assert!(stored_bytes(&cluster).await < 300_000);
    assert_eq!(cluster.repository().await.backups().len(), 2);
    let command = format!("holdfast backup delete {} --site offsite", old.epoch);
    assert!(damage().is_some_and(|remedy| remedy.contains(&command)), "{:?}", damage());

    outage.open();
    maintainer.edit(old.site, old.epoch, backup::Edit::Delete).await.unwrap();
    assert_eq!(damage(), None);
    assert_restores(&cluster, &new, &tree).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn full_site_loses_no_object_before_the_copies_of_the_metadata_know() {
    let mut cluster = Cluster::new().await;
    let data = cluster.mkdir(Lin::ROOT, "data");
    let file = cluster.file(data, "file", b"").await;
    let policy = cluster.policy("nightly", &[(data, "/data")]);
    cluster.start_all(small());
    let maintainer = cluster.maintainer(cluster.nodes[1]);
    let (old, _) = rewrite(&mut cluster, file, &policy, data).await;
    cluster.succeed(&old).await;
    let (new, _) = rewrite(&mut cluster, file, &policy, data).await;
    cluster.succeed(&new).await;
    cluster.wait_until_idle().await;
    cluster.decorate_site(|inner| Arc::new(Gate::full("")).wrap(inner));
    let stored = stored_bytes(&cluster).await;

    // Each wait for the copies ends only after the test has seen that nothing was deleted before it.
    let faults = &cluster.shared.faults;
    let is_marked = || {
        let alerts = backup::alerts(&cluster.view(), cluster.view().state_time(), &backup::AlertCache::default());
        alerts.iter().any(|alert| alert.code == "site_damaged")
    };
    let watch = async {
        loop {
            let _lagging = faults.copies.lock().await;
            faults.awaits_copies.notified().await;
            if is_marked() {
                return stored_bytes(&cluster).await;
            }
        }
    };
    tokio::select! {
        biased;
        left = watch => assert!(left + 100_000 > stored, "{left} of {stored} bytes are left"),
        _ = maintainer.edit(old.site, old.epoch, backup::Edit::Delete) => panic!("the deletion has not waited"),
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn automatic_prune_waits_for_a_failed_backup_to_be_resumed() {
    let mut cluster = Cluster::new().await;
    let data = cluster.mkdir(Lin::ROOT, "data");
    let file = cluster.file(data, "file", b"").await;
    let policy = cluster.policy("nightly", &[(data, "/data")]);
    let interval = Duration::from_millis(200);
    cluster.start_all(backup::Options { prune_interval: interval, retries_max: 1, ..small() });
    cluster.back_up(&policy).await;
    let gate = Arc::new(Gate::closed("tables/"));
    cluster.decorate_site(|inner| gate.wrap(inner));
    let (failed, tree) = rewrite(&mut cluster, file, &policy, data).await;
    cluster.fail(&failed).await;
    gate.open();
    cluster.update_policy(&policy, |spec| spec.retention.last = 1);
    runtime::Clock::real().sleep(interval * 10).await;

    let resumed = cluster.succeed(&cluster.start_job(&policy, cluster.nodes[0])).await;
    assert_eq!(resumed.totals.bytes_plain, 0, "no block is uploaded again");
    let prunes = || control::job::list(&cluster.view(), cluster.view().state_time()).unwrap();
    while !prunes().iter().any(|job| job.end_time.is_some()) {
        runtime::Clock::real().sleep(Duration::from_millis(20)).await;
    }
    assert_restores(&cluster, &resumed, &tree).await;
    cluster.stop().await;
}

/// Makes two backups of a policy that then keeps one, and stops the uploads under `prefix`.
async fn about_to_expire(prefix: &'static str) -> (Cluster, Policy, Arc<Gate>) {
    let mut cluster = Cluster::new().await;
    let policy = cluster.policy("nightly", &[(cluster.mkdir(Lin::ROOT, "data"), "/data")]);
    cluster.start_all(small());
    for _ in 0..2 {
        cluster.back_up(&policy).await;
    }
    cluster.update_policy(&policy, |spec| spec.retention.last = 1);
    let gate = Arc::new(Gate::closed(prefix));
    cluster.decorate_site(|inner| gate.wrap(inner));
    (cluster, policy, gate)
}

/// Sets a hold while an upload waits at the gate.
async fn hold_at(gate: &Gate, cluster: &Cluster) {
    while gate.rejected() == 0 {
        runtime::Clock::real().sleep(Duration::from_millis(5)).await;
    }
    let view = cluster.view();
    let finding = Finding { cause: Cause::UnknownBlocks, places: Vec::new() };
    cluster.apply(finding.hold(&view, view.revision()).unwrap().into());
    gate.open();
}

#[tokio::test(flavor = "multi_thread")]
async fn new_hold_stops_a_running_prune() {
    let (cluster, _, gate) = Box::pin(about_to_expire("tables/")).await;
    let maintainer = cluster.maintainer(cluster.nodes[0]);
    let prune = Box::pin(maintainer.prune(cluster.site_record.id, Duration::ZERO));
    let (pruned, ()) = futures::join!(prune, hold_at(&gate, &cluster));
    assert_eq!(cluster.repository().await.backups().len(), 2);
    assert!(pruned.unwrap_err().explain().for_shell().contains("holdfast cluster holds"));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_hold_keeps_a_running_backup_from_expiring_others() {
    let (cluster, policy, gate) = Box::pin(about_to_expire("manifests/")).await;
    let job = cluster.start_job(&policy, cluster.nodes[0]);
    hold_at(&gate, &cluster).await;
    cluster.succeed(&job).await;
    assert_eq!(cluster.repository().await.backups().len(), 3);
    cluster.stop().await;
}
