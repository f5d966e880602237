//! Random histories in which two clusters that share their sites change roles.
//!
//! In each step, users edit and back up the files of the writable clusters. An administrator then runs one of the [`commands`],
//! usually with one of the [`faults`]. Now and then a cluster is lost, and a new one follows or recovers. The history has no model
//! of the roles: it asks `holdfast status`, and lets any command fail. The checks are in [`advice`], [`audit`], [`buckets`] and [`drill`].

mod advice;
mod audit;
mod buckets;
mod cluster;
mod commands;
mod drill;
mod faults;
mod files;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use runtime::Seed;

use self::advice::Goal;
use self::audit::Auditor;
use self::buckets::{Buckets, Uplink, url};
use self::cluster::{Cluster, Role};
use self::faults::Mishap;
use self::files::{DIRECTORIES, Files, States};
use crate::cluster::{Output, PASSPHRASE, within};
use crate::run::pick;
use crate::services::Sites;
use crate::workloads::backups::CREDENTIALS;
use crate::{Bug, Failure, Nodes, Run, World};

const STEPS: usize = 7;
const SITES: &[&str] = &["east", "west"];
/// The only policy that a former primary can follow.
const EVERYTHING: Policy = Policy { name: "all", root: "/" };
const POLICIES: [Policy; 2] = [EVERYTHING, Policy { name: "part", root: "/a" }];

/// A policy, which backs up to all sites.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Policy {
    name: &'static str,
    root: &'static str,
}

/// The backups of one policy at one site.
#[derive(Clone, Copy)]
struct Source {
    site: &'static str,
    policy: Policy,
}

/// Runs one history with `bug` planted, and prints the changes of role and the backups to standard error.
///
/// # Errors
/// A checker has found a broken promise, or a process has panicked.
pub fn roles(world: &World, bug: Option<Bug>) -> Result<(), Failure> {
    if let Some(point) = bug.and_then(Bug::fault_point) {
        world.enable_fault_point(point, 1);
    }
    within(world, || {
        let mut history = History::new(world);
        let result = history.run();
        eprintln!("{}", history.log.join("\n"));
        result
    })
}

/// Returns the options that give a command the kit and the credentials of a site, with a leading space.
fn kit(site: &str) -> String {
    format!(" --kit DIR/{site}.kit --credentials-file DIR/credentials")
}

struct History {
    world: World,
    seed: Seed,
    sites: &'static [&'static str],
    policies: Vec<Policy>,
    stores: Sites,
    buckets: Buckets,
    auditor: Auditor,
    states: States,
    /// The one or two clusters that have not been lost.
    clusters: Vec<Rc<Cluster>>,
    last_number: usize,
    log: Vec<String>,
}

impl History {
    fn new(world: &World) -> Self {
        let seed = world.seed("roles");
        Self {
            world: world.clone(),
            sites: SITES.split_at(pick(&seed, &[1, 2])).0,
            policies: POLICIES.into_iter().take(pick(&seed, &[1, 2])).collect(),
            stores: Sites::install(world),
            buckets: Buckets::default(),
            auditor: Auditor::new(world, pick(&seed, &[1, 1, 2])),
            states: States::default(),
            clusters: Vec::new(),
            last_number: 0,
            log: Vec::new(),
            seed,
        }
    }

    fn run(&mut self) -> Result<(), Failure> {
        self.set_up()?;
        (0..STEPS).try_for_each(|_| self.step())?;
        for cluster in self.clusters.clone() {
            self.follow_advice(&cluster, Goal::Writable)?;
            self.check_files(&cluster)?;
        }
        let survivor = pick(&self.seed, &self.clusters);
        self.follow_advice(&survivor, Goal::Protected)?;
        survivor.require("fsck")?;
        self.sites.iter().try_for_each(|site| self.auditor.check_data(site))?;
        self.audit()
    }

    /// Forms the first primary, and gives each policy a backup.
    fn set_up(&mut self) -> Result<(), Failure> {
        let primary = self.add_cluster()?;
        for (name, content) in [("passphrase", PASSPHRASE), ("credentials", CREDENTIALS)] {
            std::fs::write(self.world.dir().join(name), content).expect("the world's directory is writable");
        }
        let settings = "--region us-east-1 --credentials-file DIR/credentials --soft-delete 0s";
        let passphrase = "--passphrase-file DIR/passphrase";
        for site in self.sites {
            primary.require(&format!("site add {site} {} {settings} {passphrase}", url(site)))?;
            primary.require(&format!("repo kit {site} {passphrase} --output DIR/{site}.kit"))?;
        }
        primary.require(&format!("fs mkdir {}", DIRECTORIES.join(" ")))?;
        primary.require(drill::CREATE_EXPORT)?;
        let mut files = Files::default();
        for directory in DIRECTORIES {
            self.edit(&primary, &mut files, directory)?.into_result()?;
        }
        let options = format!("--site {} --keep-last {}", self.sites.join(" --site "), self.auditor.kept);
        for Policy { name, root } in self.policies.clone() {
            let line = format!("policy create {name} {root} {options}{}", pick(&self.seed, &["", " --continuous 1s"]));
            self.note(&primary, &line);
            primary.require(&line)?;
        }
        for policy in &self.policies {
            primary.require(&format!("backup run {}", policy.name))?;
        }
        self.audit()
    }

    /// Forms an empty cluster. Few have three nodes, because those take most of the CPU time.
    fn add_cluster(&mut self) -> Result<Rc<Cluster>, Failure> {
        self.last_number += 1;
        let number = self.last_number;
        let count = if self.one_in(30) { 3 } else { 1 };
        self.count(format!("cluster of {count}"));
        let nodes = Nodes::prepare_in(&self.world, &format!("cluster{number}/"), count, crate::run::SOON_COLD);
        let uplink = Arc::new(Uplink::new(number, &self.buckets, self.world.seed(&format!("uplink {number}"))));
        for node in 0..count {
            self.world.provide(Some(nodes.machine(node)), self.stores.behind(Arc::<Uplink>::clone(&uplink)));
        }
        let source = Cell::new(Source { site: pick(&self.seed, self.sites), policy: pick(&self.seed, &self.policies) });
        let run = Run::form_from(&self.world, nodes)?;
        let cluster =
            Rc::new(Cluster { number, run, uplink, source, has_served: Cell::new(false), drill: RefCell::default() });
        self.clusters.push(Rc::clone(&cluster));
        Ok(cluster)
    }

    /// Destroys one of two clusters.
    fn lose_cluster(&mut self) {
        let cluster = self.clusters.remove(self.seed.below(2) as usize);
        (0..cluster.run.nodes.count()).for_each(|node| cluster.run.nodes.kill(node, || ()));
        self.note(&cluster, "is lost");
        self.count("lost cluster");
    }

    fn step(&mut self) -> Result<(), Failure> {
        if self.clusters.len() == 2 && self.one_in(12) {
            self.lose_cluster();
        }
        if self.clusters.len() == 1 {
            let cluster = self.add_cluster()?;
            return self.change_role(&cluster, pick(&self.seed, commands::sensible(Role::New, false)));
        }
        let mut choices = Vec::new();
        for cluster in self.clusters.clone() {
            let lines = commands::sensible(self.work(&cluster)?, self.owns_all(&cluster));
            choices.extend(lines.iter().map(|line| (Rc::clone(&cluster), *line)));
        }
        // The last edits may or may not reach the journal and the standby.
        self.world.advance(Duration::from_millis(self.seed.below(pick(&self.seed, &[1, 1, 3000]))));
        let (cluster, line) = pick(&self.seed, &choices);
        let line = if self.one_in(8) { pick(&self.seed, &commands::ANY) } else { line };
        self.change_role(&cluster, line)
    }

    /// Runs a command, usually with a fault. If it fails, the administrator repeats it, follows the advice, or does nothing.
    fn change_role(&mut self, cluster: &Cluster, line: &str) -> Result<(), Failure> {
        let role = cluster.status()?.role();
        let mishap = (!self.one_in(4)).then(|| pick(&self.seed, Mishap::affecting(line)));
        let has_failed = self.perform(cluster, role, line, mishap)?.code != Some(0);
        // Only a cluster that has files can do without the buckets.
        let has_files = !matches!(role, Role::New | Role::Recovering);
        if has_failed && has_files && !cluster.uplink.state.lock().faults.is_empty() && !self.one_in(3) {
            self.follow_advice(cluster, Goal::Writable)?;
            self.count("checked the way out without buckets");
        }
        cluster.uplink.state.lock().faults.clear();
        match self.seed.below(3) {
            0 if has_failed && has_files => self.follow_advice(cluster, Goal::Writable),
            0 | 1 if has_failed && mishap.is_some() => {
                self.perform(cluster, cluster.status()?.role(), line, None).map(drop)
            }
            _ => Ok(()),
        }
    }

    /// Checks, edits and perhaps backs up the files of a cluster that is in service. Returns the role that it had.
    fn work(&mut self, cluster: &Cluster) -> Result<Role, Failure> {
        let role = cluster.status()?.role();
        if !role.is_in_service() {
            return Ok(role);
        }
        cluster.has_served.set(true);
        let mut files = self.check_files(cluster)?;
        for directory in DIRECTORIES {
            // The cluster may find at any time that it has been superseded.
            if files.cover(directory) && self.edit(cluster, &mut files, directory)?.code != Some(0) {
                return Ok(role);
            }
        }
        let policy = pick(&self.seed, &self.policies);
        if files.cover(policy.root) && self.one_in(2) {
            self.back_up(cluster, policy, &files)?;
        } else if self.one_in(5) {
            let line = format!("repo prune {} --grace 0s", pick(&self.seed, self.sites));
            self.perform(cluster, role, &line, None)?;
        }
        Ok(role)
    }

    /// Returns the files of a writable cluster that is not under test.
    fn check_files(&self, cluster: &Cluster) -> Result<Files, Failure> {
        self.check_end_of_test(cluster)?;
        let files = cluster.files()?;
        if cluster.has_served.get() {
            self.states.check(&files, &format!("cluster {}", cluster.number))?;
        }
        Ok(files)
    }

    fn edit(&mut self, cluster: &Cluster, files: &mut Files, directory: &str) -> Result<Output, Failure> {
        let edit = self.states.edit(&self.seed, files, directory);
        self.count("edit");
        cluster.attempt(&edit.line, &edit.input)
    }

    /// Tries to back up a cluster that has `files`. If that succeeds, a site must have them.
    fn back_up(&mut self, cluster: &Cluster, policy: Policy, files: &Files) -> Result<Output, Failure> {
        let may_join_older_job = cluster.status()?.runs("backup");
        let output = cluster.finish(cluster.start(&format!("backup run {} --accept-shrunk", policy.name), &[]))?;
        self.note(cluster, &format!("with {files:?}, {output}"));
        self.audit()?;
        let has_succeeded = output.code == Some(0);
        self.count(if has_succeeded { "backup" } else { "failed backup" });
        let has_files = |site| self.auditor.newest_backup(Source { site, policy }).files == files.within(policy.root);
        if has_succeeded && !may_join_older_job && !self.sites.iter().copied().any(has_files) {
            return Err(Failure::new("retention", format!("no site has this backup: {output}")));
        }
        Ok(output)
    }

    fn audit(&mut self) -> Result<(), Failure> {
        self.buckets.check()?;
        self.sites.iter().try_for_each(|site| self.auditor.audit(site, &self.buckets, &self.states))
    }

    fn owns_all(&self, cluster: &Cluster) -> bool {
        self.sites.iter().all(|site| self.buckets.is_owner(cluster.number, site))
    }

    fn other_than(&self, cluster: &Cluster) -> Option<Rc<Cluster>> {
        self.clusters.iter().find(|other| other.number != cluster.number).cloned()
    }

    fn note(&mut self, cluster: &Cluster, event: &str) {
        let event = event.replace(&format!("{}/", self.world.dir().display()), "");
        let line = format!("cluster {}: {}", cluster.number, event.trim_end().replace('\n', "\n    "));
        self.world.record(format_args!("{line}"));
        self.log.push(format!("{:.3} {line}", self.world.now().as_secs_f64()));
    }

    /// Counts an event for the coverage report.
    fn count(&self, event: impl Into<String>) {
        self.world.trace().tally(event.into());
    }

    fn one_in(&self, count: u64) -> bool {
        self.seed.below(count) == 0
    }
}
