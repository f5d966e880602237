//! Every backup has the files of its policy, and stays for as long as retention keeps it. This uses only the sites and their kits.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value;

use super::buckets::Buckets;
use super::files::{Files, States};
use super::{POLICIES, Policy, Source, kit};
use crate::cluster::{Cli, Output};
use crate::workloads::operator::{number, succeed, text};
use crate::{Failure, World};

const CHECKER: &str = "retention";
const DEADLINE: Duration = Duration::from_mins(1);

#[derive(Clone, Debug)]
pub(super) struct Backup {
    policy: Policy,
    is_held: bool,
    /// When its snapshot was taken, as `--at` accepts it.
    pub(super) time: String,
    pub(super) files: Files,
}

/// The backups of a site, by number.
type Backups = BTreeMap<u64, Backup>;

/// What a site had when it was last listed.
#[derive(Default)]
struct Listing {
    commits: usize,
    backups: Backups,
}

/// A machine without a node, which no fault affects.
pub(super) struct Auditor {
    world: World,
    cli: Cli,
    /// The `--keep-last` of all policies.
    pub(super) kept: usize,
    sites: BTreeMap<&'static str, Listing>,
}

impl Auditor {
    pub(super) fn new(world: &World, kept: usize) -> Self {
        let cli = Cli::without_socket(world, &world.add_machine("auditor"));
        Self { world: world.clone(), cli, kept, sites: BTreeMap::new() }
    }

    /// Restores the new backups of a site, and checks that those which have disappeared were due to expire.
    pub(super) fn audit(&mut self, site: &'static str, buckets: &Buckets, states: &States) -> Result<(), Failure> {
        let commits = buckets.commits(site);
        let listing = self.sites.entry(site).or_default();
        if listing.commits == commits {
            return Ok(());
        }
        let before = listing.backups.clone();
        let listed = self.list(site, &before, states);
        // A job in the background may have expired a backup between the listing and its restore.
        if buckets.commits(site) != commits {
            return self.audit(site, buckets, states);
        }
        let backups = listed?;
        if let Some(lost) = find_lost(&before, &backups, self.kept) {
            return Err(Failure::new(CHECKER, format!("{site} has lost backup {lost} of {before:?}: {backups:?}")));
        }
        for _ in before.keys().filter(|number| !backups.contains_key(number)) {
            self.world.trace().tally("checked an expiry".to_owned());
        }
        self.sites.insert(site, Listing { commits, backups });
        Ok(())
    }

    fn list(&self, site: &str, known: &Backups, states: &States) -> Result<Backups, Failure> {
        let mut backups = Backups::new();
        for row in self.run(site, "repo list")?.rows() {
            let number = number(&row, "backup");
            let time = text(&row, "time").to_owned();
            let policy = POLICIES.into_iter().find(|policy| policy.name == text(&row, "policy"));
            let policy = policy.expect("there are no other policies");
            let files = match known.get(&number).filter(|known| known.time == time) {
                Some(known) => known.files.clone(),
                None => self.restore(site, &format!("--backup {number}"))?,
            };
            let place = format!("backup {number} of policy {} at {site}", policy.name);
            states.check(&files, &place)?;
            if !files.cover(policy.root) {
                return Err(Failure::new(CHECKER, format!("{place} has only {files:?}")));
            }
            backups
                .insert(number, Backup { policy, is_held: row.get("held") == Some(&Value::Bool(true)), time, files });
        }
        Ok(backups)
    }

    /// Returns the newest backup that the last audit has found.
    pub(super) fn newest_backup(&self, source: Source) -> &Backup {
        let mut backups = self.sites.get(source.site).expect("the site has been audited").backups.values();
        backups.rfind(|backup| backup.policy == source.policy).expect("the audit fails if a policy loses all backups")
    }

    /// Restores the newest backup, with the changes in its journal.
    pub(super) fn newest_point(&self, source: Source) -> Result<Files, Failure> {
        self.restore(source.site, &format!("--policy {}", source.policy.name))
    }

    /// Reads all data of the retained backups, which later prunes may have damaged.
    pub(super) fn check_data(&self, site: &str) -> Result<(), Failure> {
        self.run(site, "repo check --deep").map(drop)
    }

    fn restore(&self, site: &str, options: &str) -> Result<Files, Failure> {
        self.world.trace().tally("checked a restore".to_owned());
        let restored = self.run(site, &format!("restore {options} DIR/restored"));
        restored.and(Files::take(&self.world.dir().join("restored")))
    }

    fn run(&self, site: &str, line: &str) -> Result<Output, Failure> {
        let command = self.cli.start(&format!("--json {line}{}", kit(site)));
        succeed(command, DEADLINE).map_err(|failure| Failure::new(CHECKER, failure.message))
    }
}

/// Returns a backup that has disappeared or been replaced although it was held, or among the newest `kept` of its policy.
fn find_lost(before: &Backups, after: &Backups, kept: usize) -> Option<u64> {
    let is_lost = |number: u64, backup: &Backup| match after.get(&number) {
        Some(found) => found.time != backup.time,
        None => {
            backup.is_held || after.range(number..).filter(|(_, newer)| newer.policy == backup.policy).count() < kept
        }
    };
    before.iter().find(|(number, backup)| is_lost(**number, backup)).map(|(number, _)| *number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_newer_backups_of_its_policy_displace_a_backup() {
        let [own, other] =
            POLICIES.map(|policy| Backup { policy, is_held: false, time: String::new(), files: Files::default() });
        let after = Backups::from([(2, own.clone()), (3, other)]);
        assert_eq!(find_lost(&[(1, own.clone())].into(), &after, 1), None);
        assert_eq!(find_lost(&[(1, own.clone())].into(), &after, 2), Some(1));
        assert_eq!(find_lost(&[(1, Backup { is_held: true, ..own.clone() })].into(), &after, 1), Some(1));
        assert_eq!(find_lost(&[(2, Backup { time: "earlier".to_owned(), ..own })].into(), &after, 1), Some(2));
    }
}
