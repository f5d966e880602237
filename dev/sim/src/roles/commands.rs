//! The commands that change a role, and what each promises when it succeeds.

use std::time::Duration;

use super::cluster::{Cluster, Role};
use super::drill::{Drill, check_kept_files};
use super::faults::Mishap;
use super::{EVERYTHING, History, SITES, Source, kit};
use crate::Failure;
use crate::cluster::{Output, patient};
use crate::run::pick;

pub(super) const FOLLOW: &str = "cluster follow";
pub(super) const PROMOTE: &str = "cluster promote";
pub(super) const RECOVER: &str = "cluster recover";
pub(super) const ADOPT: &str = "site adopt";
const DEMOTE: &str = "cluster demote";
pub(super) const TEST: &str = "cluster promote --test";
const DRY_RUN: &str = "cluster promote --dry-run";
const FORCE: &str = "cluster promote --force";
pub(super) const DETACH: &str = "cluster promote --no-adopt";
const DISTRUST: &str = "cluster promote --new-authority";
const RECOVER_EARLIER: &str = "cluster recover --at";
/// What an administrator may try in any role.
pub(super) const ANY: [&str; 8] = [FOLLOW, PROMOTE, ADOPT, DEMOTE, TEST, DRY_RUN, FORCE, DETACH];
/// An idle standby looks at its site at least once a minute.
const CATCH_UP_TIME: Duration = Duration::from_secs(70);

/// Returns the commands that make sense in a role, the more likely ones several times. `is_owner` says whether the cluster
/// really owns its sites, which it may not know.
pub(super) const fn sensible(role: Role, is_owner: bool) -> &'static [&'static str] {
    match role {
        Role::New => &[FOLLOW, FOLLOW, FOLLOW, FOLLOW, FOLLOW, FOLLOW, RECOVER, RECOVER_EARLIER],
        Role::Recovering => &[RECOVER],
        Role::Primary if is_owner => &[DEMOTE, DEMOTE],
        Role::Demoted if is_owner => &[PROMOTE, DETACH],
        Role::Primary | Role::Demoted => &[FOLLOW, FOLLOW, FOLLOW, FOLLOW, ADOPT, PROMOTE],
        Role::Superseded => &[FOLLOW, FOLLOW, FOLLOW, FOLLOW, FOLLOW, FOLLOW, FORCE],
        Role::Detached => &[ADOPT, ADOPT, ADOPT, ADOPT, ADOPT, FOLLOW],
        Role::Standby => &[PROMOTE, PROMOTE, FORCE, DISTRUST, DETACH, DETACH, TEST, TEST, TEST, TEST, TEST],
        Role::Testing => &[FOLLOW, FOLLOW, FOLLOW, FOLLOW, PROMOTE, PROMOTE, DISTRUST, DETACH, DETACH],
    }
}

/// Returns a command without the name of a site, for the coverage report.
pub(super) fn kind(line: &str) -> &str {
    SITES.iter().find_map(|site| line.strip_suffix(site)).unwrap_or(line).trim_end()
}

impl History {
    /// Runs a command on a cluster that has `role`. It may fail, and is checked if it does not.
    pub(super) fn perform(
        &mut self,
        cluster: &Cluster,
        role: Role,
        line: &str,
        mishap: Option<Mishap>,
    ) -> Result<Output, Failure> {
        let follows = matches!(role, Role::Standby | Role::Testing);
        if line == FOLLOW && !follows && role != Role::New {
            cluster.source.set(Source { policy: EVERYTHING, ..cluster.source.get() });
        }
        if line.starts_with(PROMOTE) && line != TEST {
            cluster.uplink.state.lock().must_only_read = false;
        }
        if line == TEST && role == Role::Standby {
            cluster.drill.take();
        }
        let owner = self.other_than(cluster).filter(|other| self.owns_all(other));
        let command = cluster.start(&self.complete(cluster, role, line), &[]);
        if let Some(mishap) = mishap {
            self.disturb(cluster, &command, line, mishap)?;
        }
        let output = cluster.finish(command)?;
        self.note(cluster, &format!("as {role:?}, {output}"));
        self.audit()?;
        let has_succeeded = output.code == Some(0);
        self.count(format!("{} as {role:?}: {}", if has_succeeded { "done" } else { "failed" }, kind(line)));
        if !has_succeeded {
            // The job must not keep failing if nothing is wrong.
            let is_behind = output.code.is_none() || output.to_string().contains("not up to date");
            if line == FOLLOW && is_behind && mishap.is_none() {
                self.check_following(cluster)?;
            }
            return Ok(output);
        }
        if role == Role::Testing
            && [PROMOTE, FORCE, DISTRUST, DETACH].contains(&line)
            && cluster.drill.borrow().is_some()
        {
            check_kept_files(cluster, &output)?;
            self.count("checked the snapshot of a test");
        }
        match line {
            FOLLOW => self.check_following(cluster)?,
            TEST if role == Role::Standby => _ = cluster.drill.replace(Some(Drill::work(cluster)?)),
            PROMOTE | FORCE | DISTRUST if follows && mishap != Some(Mishap::Rival) => {
                self.check_promotion(cluster, owner.as_deref().filter(|_| mishap.is_none()))?;
            }
            _ => {}
        }
        Ok(output)
    }

    /// Adds the kits and the other arguments that a command needs.
    pub(super) fn complete(&self, cluster: &Cluster, role: Role, line: &str) -> String {
        let source = cluster.source.get();
        let other_kits: String = self.sites.iter().filter(|site| **site != source.site).map(|site| kit(site)).collect();
        let arguments = match line {
            FOLLOW if role == Role::Testing => String::new(),
            FOLLOW => format!("{} --policy {}", kit(source.site), source.policy.name),
            PROMOTE | FORCE | DISTRUST | DRY_RUN if matches!(role, Role::Standby | Role::Testing) => other_kits,
            RECOVER => kit(source.site) + &other_kits,
            RECOVER_EARLIER => {
                let backup = self.auditor.newest_backup(Source { policy: EVERYTHING, ..source });
                format!(" {}{}", backup.time, kit(source.site))
            }
            ADOPT => {
                let lacking = self.sites.iter().copied().find(|site| !self.buckets.is_owner(cluster.number, site));
                let site = lacking.unwrap_or_else(|| pick(&self.seed, self.sites));
                format!(" {site}{}", kit(site))
            }
            _ => line.strip_prefix(ADOPT).map(|site| kit(site.trim())).unwrap_or_default(),
        };
        format!("{line}{arguments}")
    }

    /// Checks that a standby reaches the files that a restore gives.
    fn check_following(&self, cluster: &Cluster) -> Result<(), Failure> {
        if !cluster.uplink.state.lock().faults.is_empty() {
            return Ok(());
        }
        cluster.uplink.state.lock().must_only_read = true;
        let compare = || -> Result<(), Failure> {
            let wanted = self.auditor.newest_point(cluster.source.get())?;
            let found = cluster.files()?;
            if found == wanted {
                return Ok(());
            }
            Err(Failure::new("content", format!("{found:?}, not {wanted:?}: {}", cluster.status()?.messages())))
        };
        patient::wait_for("the standby to catch up", CATCH_UP_TIME, compare)?;
        cluster.has_served.set(true);
        self.count("checked a standby");
        self.check_end_of_test(cluster)
    }

    /// Checks what has become of the last test of a cluster, which is not under test now.
    pub(super) fn check_end_of_test(&self, cluster: &Cluster) -> Result<(), Failure> {
        let Some(drill) = cluster.drill.take() else { return Ok(()) };
        self.count("checked the end of a test");
        drill.check_end(cluster)
    }

    /// Checks that a promoted standby has the last backup. `former` is the cluster that owned all sites, if no fault has interfered.
    fn check_promotion(&self, cluster: &Cluster, former: Option<&Cluster>) -> Result<(), Failure> {
        if !cluster.uplink.state.lock().faults.is_empty() {
            return Ok(());
        }
        let files = cluster.files()?;
        let backup = self.auditor.newest_backup(cluster.source.get());
        if files.version() < backup.files.version() {
            return Err(Failure::new(
                "content",
                format!("the new primary has {files:?}, which is older than {backup:?}"),
            ));
        }
        self.count("checked a promotion");
        let Some(former) = former else { return Ok(()) };
        if !self.owns_all(cluster) {
            return Err(Failure::new("ownership", "the promotion has not fenced all sites"));
        }
        if self.one_in(2) && former.status()?.role() == Role::Primary {
            former.reboot()?;
            if former.is_writable()? {
                return Err(Failure::new("ownership", "the former primary is writable after its restart"));
            }
            self.count("checked the restart of a former primary");
        }
        Ok(())
    }
}
