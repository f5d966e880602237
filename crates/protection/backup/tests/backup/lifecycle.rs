//! Random histories of two policies with journals, retention, holds, compaction, prune, site faults and crashes. The
//! repository must list exactly the backups that an oracle retains, and restore each of them, and each interval of their
//! [`journals`], to the tree that the cluster had. Tiered blocks must stay readable after their backups have expired.

#![expect(clippy::print_stdout, reason = "a failing run shows its history")]

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use backup::{Edit, MaintenanceError, Options};
use repo::names::Name;
use runtime::{Files, Seed};
use types::{Job, JobOperation, Lin, NodeId, Operation, Outcome, Policy, Shrinkage};

use crate::cluster::Cluster;
use crate::history::History;
use crate::journals;
use crate::model::select;
use crate::tiering::{TieredSnapshots, tier_some};
use crate::tree::{Tree, assert_same, of_cluster, of_dir, restore_into, small};
use crate::tripwire::Tripwire;

/// A long history takes minutes.
const HISTORIES_MAX: usize = 10;
/// The `--keep-last` rule of each policy.
const KEEP: [u32; 2] = [3, 2];

struct Retained {
    job: Job,
    tree: Tree,
    held: bool,
}

struct Model {
    history: History,
    seed: Seed,
    site: Arc<Tripwire>,
    policies: [Policy; 2],
    /// Oldest first.
    retained: Vec<Retained>,
    tiered: TieredSnapshots,
}

fn options() -> Options {
    Options {
        shrunk_lins_min: u64::MAX,
        request_deadline: Duration::from_mins(1),
        check_deadline: Duration::from_mins(1),
        ..small()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn retained_backups_restore_after_compaction_prune_faults_and_crashes() {
    for seed in testkit::seeds(0).take(HISTORIES_MAX) {
        let mut model = Model::new(&seed).await;
        // Backups without changes add no runs, so the number needed for a compaction varies.
        let mut rounds = 0..30;
        while model.history.cluster.repository().await.manifest().runs.iter().all(|run| run.level == 0) {
            rounds.next().expect("runs are merged");
            model.back_up(&[0, 1], None).await;
        }
        model.tiered.add(&model.history.cluster, &seed).await;
        for _ in 0..testkit::steps(20) {
            let crash = (seed.below(2) == 0).then(|| seed.below(60));
            match seed.below(11) {
                0 | 1 => model.back_up(&[0], crash).await,
                2 | 3 => model.back_up(&[1], crash).await,
                4 | 5 => model.back_up(&[0, 1], crash).await,
                6 => model.edit().await,
                7 => model.tiered.add(&model.history.cluster, &seed).await,
                _ => model.prune(crash).await,
            }
            assert_eq!(model.listed().await, model.expected());
            journals::verify_newest(&model.history.cluster, model.history.pick(&model.policies)).await;
        }
        model.prune(None).await;
        model.history.cluster.stop().await;
    }
}

impl Model {
    async fn new(seed: &Seed) -> Self {
        let mut cluster = Cluster::new().await;
        let site =
            Arc::new(Tripwire::new(cluster.repository().await.site().backend(), Seed::fixed(seed.below(u64::MAX))));
        cluster.decorate_site(|_| site.clone());
        let policies = ["everything", "selection"].map(|name| cluster.policy(name, &[(Lin::ROOT, "/")]));
        for (policy, last) in policies.iter().zip(KEEP) {
            cluster.update_policy(policy, |spec| {
                spec.retention.last = last;
                // Keeps the journals of the two newest backups, which `last` retains anyway.
                (spec.continuous, spec.keep_journal) = (Some(Duration::from_millis(20)), Some(Duration::ZERO));
            });
        }
        cluster.start_all(options());
        let mut history = History { cluster, seed: seed.clone(), counter: 0 };
        for _ in 0..80 {
            history.change().await;
        }
        Self { history, seed: seed.clone(), site, policies, retained: Vec::new(), tiered: TieredSnapshots::default() }
    }

    fn node(&self) -> NodeId {
        *self.history.pick(&self.history.cluster.nodes)
    }

    /// Changes files, and sometimes what the second policy selects, then starts a job of each of `policies`.
    async fn start(&mut self, policies: &[usize], coordinator: NodeId) -> Vec<Retained> {
        for _ in 0..self.seed.below(20) {
            self.history.change().await;
        }
        let cluster = &self.history.cluster;
        let tree = of_cluster(cluster, &cluster.view(), Lin::ROOT).await;
        if self.seed.below(3) == 0 {
            let definition = types::SetDefinition { paths: vec!["/".into()], ..self.history.definition(&tree) };
            cluster.update_policy(&self.policies[1], |spec| spec.definition = definition);
        }
        let start = |policy: &usize| {
            let policy = self.policies[*policy].id;
            let full = self.seed.below(15) == 0;
            let start = JobOperation::Start { policy, coordinator, shrinkage: Shrinkage::Reject, full };
            let Outcome::Job(job) = cluster.apply(Operation::Job(start)) else { panic!("no job was started") };
            Retained { tree: select(tree.clone(), &job.definition), job, held: false }
        };
        policies.iter().map(start).collect()
    }

    async fn finish(&mut self, started: Vec<Retained>) {
        for backup in started {
            let policy = self.history.cluster.succeed(&backup.job).await.policy;
            self.retained.push(backup);
            self.expire(|other| other.id == policy);
        }
    }

    async fn back_up(&mut self, policies: &[usize], crash: Option<u64>) {
        let coordinator = self.node();
        println!("backup of {policies:?} on node {coordinator}, crash at {crash:?}");
        self.site.arm(true, crash);
        let started = self.start(policies, coordinator).await;
        let cluster = &self.history.cluster;
        let finished =
            futures::future::join_all(started.iter().map(|backup| cluster.wait(&backup.job, Job::is_finished)));
        let crashed = tokio::select! {
            _ = finished => false,
            () = self.site.tripped() => true,
        };
        self.recover(crashed.then_some(coordinator)).await;
        self.finish(started).await;
    }

    /// Prunes, sometimes while a backup is running or has to wait.
    async fn prune(&mut self, crash: Option<u64>) {
        let node = self.node();
        let site = self.history.cluster.site_record.id;
        let maintainer = self.history.cluster.maintainer(node);
        let grace = Duration::ZERO;
        let is_concurrent = crash.is_none() && self.seed.below(2) == 0;
        println!("prune on node {node}, crash at {crash:?}, concurrent: {is_concurrent}");
        self.site.arm(true, crash);
        let tripwire = Arc::clone(&self.site);
        let prune = Box::pin(async move {
            tokio::select! {
                pruned = Box::pin(maintainer.prune(site, grace)) => Some(pruned.unwrap()),
                () = tripwire.tripped() => None,
            }
        });
        let policies: &[usize] = if is_concurrent { &[0, 1] } else { &[] };
        let others = async {
            if is_concurrent {
                tier_some(&self.history.cluster, &self.seed).await;
            }
            self.start(policies, node).await
        };
        let (pruned, started) = tokio::join!(prune, others);
        self.recover(pruned.is_none().then_some(node)).await;
        // An interrupted prune may or may not have committed.
        if pruned.is_some() || self.listed().await != self.expected() {
            self.expire(|_| true);
        }
        self.finish(started).await;
        self.verify().await;
        if pruned.is_some() && !is_concurrent {
            self.assert_no_garbage().await;
        }
    }

    /// Crashes a node, if any, and lets the cluster finish what it left: with that node, or without it.
    async fn recover(&mut self, crashed: Option<NodeId>) {
        let cluster = &mut self.history.cluster;
        let stays_down = crashed.filter(|_| self.seed.below(2) == 0);
        if let Some(node) = crashed {
            cluster.kill(node).await;
        }
        self.site.disarm();
        crashed.filter(|_| stays_down.is_none()).into_iter().for_each(|node| cluster.revive(node, options()));
        cluster.wait_until_idle().await;
        stays_down.into_iter().for_each(|node| cluster.revive(node, options()));
    }

    async fn edit(&mut self) {
        let index = usize::try_from(self.seed.below(self.retained.len() as u64)).unwrap();
        let Retained { job, held, .. } = &self.retained[index];
        let edit = *self.history.pick(&[if *held { Edit::Release } else { Edit::Hold }, Edit::Delete]);
        let is_protected = *held || self.retained[index + 1..].iter().all(|newer| newer.job.policy != job.policy);
        println!("{edit:?} backup {}", job.epoch);
        match self.history.cluster.maintainer(self.node()).edit(job.site, job.epoch, edit).await {
            Err(MaintenanceError::Protected { .. }) if edit == Edit::Delete && is_protected => {}
            Ok(()) if edit == Edit::Delete && !is_protected => drop(self.retained.remove(index)),
            Ok(()) if edit != Edit::Delete => self.retained[index].held = edit == Edit::Hold,
            other => panic!("{other:?}"),
        }
    }

    fn expire(&mut self, is_applied: impl Fn(&Policy) -> bool) {
        for (policy, keep) in self.policies.iter().zip(KEEP).filter(|(policy, _)| is_applied(policy)) {
            let own = self.retained.iter().rev().filter(|backup| backup.job.policy == policy.id);
            let expired: Vec<_> =
                own.skip(keep as usize).filter(|backup| !backup.held).map(|backup| backup.job.id).collect();
            self.retained.retain(|backup| !expired.contains(&backup.job.id));
        }
    }

    fn expected(&self) -> BTreeSet<(u64, bool)> {
        self.retained.iter().map(|backup| (backup.job.epoch.0, backup.held)).collect()
    }

    async fn listed(&self) -> BTreeSet<(u64, bool)> {
        self.history.cluster.repository().await.backups().iter().map(|backup| (backup.epoch.0, backup.held)).collect()
    }

    async fn verify(&self) {
        let cluster = &self.history.cluster;
        self.tiered.verify(cluster).await;
        let options =
            repo::CheckOptions::new(repo::CheckDepth::Blocks, Files::real(), cluster.dir.path().join("check"));
        let report = cluster.repository().await.check(&options).await.unwrap();
        assert!(report.is_clean(), "{:?}", report.findings);
        for Retained { job, tree, .. } in &self.retained {
            let (out, report) = restore_into(cluster, job).await;
            assert!(report.is_complete(), "backup {}: {:?}", job.epoch, report.failures);
            let mut found = of_dir(&out);
            found.remove(&Vec::new());
            assert_same(tree, &found);
            Files::real().remove_dir_all(&out).unwrap();
        }
        journals::verify_sample(cluster, &self.seed).await;
    }

    async fn assert_no_garbage(&self) {
        let repository = self.history.cluster.repository().await;
        let referenced: BTreeSet<_> = repository.referenced().await.unwrap().iter().map(ToString::to_string).collect();
        let anchors = repository.manifest().anchors();
        let is_retained = |name: &String| match name.parse::<Name>() {
            Ok(Name::Journal(interval)) => anchors.contains(&interval.journal.anchor),
            Ok(Name::Object(writer)) if writer.is_journal() => anchors.contains(&writer.epoch),
            _ => referenced.contains(name),
        };
        // A hold also keeps the journals of its backup.
        let expected = self.expected();
        let unheld = anchors.iter().filter(|epoch| !expected.contains(&(epoch.0, true)));
        assert!(unheld.count() <= 2 * KEEP.len(), "{anchors:?}");
        for prefix in ["objects/", "tables/", "commits/", "manifests/", "state/", "journal/"] {
            let listed = repository.site().list(prefix, None, 1000).await.unwrap();
            let garbage: Vec<_> = listed.iter().filter(|object| !is_retained(&object.name)).collect();
            assert!(garbage.is_empty(), "{garbage:?}");
        }
    }
}
