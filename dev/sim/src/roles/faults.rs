//! What goes wrong in the middle of a command.

use std::time::Duration;

use types::ErrorKind;

use super::buckets::url;
use super::cluster::Cluster;
use super::commands::{ADOPT, DETACH, TEST, kind};
use super::{History, kit};
use crate::cluster::Command;
use crate::run::pick;
use crate::services::Passage;
use crate::{Drive, Failure};

/// The limits for the time from the start of a command to its fault. Only the first applies to a command that needs no site.
const DELAY_MILLISECONDS: [u64; 4] = [150, 400, 1000, 2000];
/// How long a command meets the fault of a site.
const SITE_FAULT_TIME: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mishap {
    /// One node is killed, and starts again.
    Kill,
    /// All nodes lose their power, and so does the CLI.
    PowerCut,
    LostCli,
    Outage,
    LostReplies,
    /// The buckets do not exist for this cluster, until the caller ends that.
    LostBuckets,
    /// The other cluster starts a backup, or adopts a site.
    Rival,
}

impl Mishap {
    /// Returns the faults that can affect a command.
    pub(super) fn affecting(line: &str) -> &'static [Self] {
        use Mishap::{Kill, LostBuckets, LostCli, LostReplies, Outage, PowerCut, Rival};
        if is_local(line) {
            &[Kill, PowerCut, LostCli]
        } else {
            &[Kill, PowerCut, LostCli, Outage, LostReplies, LostBuckets, Rival]
        }
    }
}

/// Returns whether a command makes no request to a site.
fn is_local(line: &str) -> bool {
    [TEST, DETACH].contains(&line)
}

impl History {
    /// Injects a fault after a random time or number of writes to the buckets, unless the command `line` has ended by then.
    pub(super) fn disturb(
        &mut self,
        cluster: &Cluster,
        command: &Command,
        line: &str,
        mishap: Mishap,
    ) -> Result<(), Failure> {
        let writes = || cluster.uplink.state.lock().writes;
        let last_write = writes() + 1 + self.seed.below(10);
        let limit = if is_local(line) { DELAY_MILLISECONDS[0] } else { pick(&self.seed, &DELAY_MILLISECONDS) };
        let delay = Duration::from_millis(self.seed.below(limit));
        let _maybe_due = self.world.advance_until("a write", delay, || !command.is_running() || writes() >= last_write);
        if !command.is_running() {
            return Ok(());
        }
        self.note(cluster, &format!("{mishap:?} during `{line}`"));
        self.count(format!("fault {mishap:?}"));
        self.count(format!("fault during {}", kind(line)));
        match mishap {
            Mishap::Kill => {
                cluster.run.reboot(cluster.run.any_node());
                cluster.wait_until_ready()?;
            }
            Mishap::PowerCut => {
                cluster.run.drives().for_each(Drive::cut_power);
                command.kill();
                cluster.reboot()?;
            }
            Mishap::LostCli => command.kill(),
            Mishap::Outage | Mishap::LostReplies => {
                let is_outage = mishap == Mishap::Outage;
                let fault = if is_outage { Passage::Refused(ErrorKind::Unavailable) } else { Passage::LostReply };
                self.break_sites(cluster, command, &[pick(&self.seed, self.sites)], fault);
                cluster.uplink.state.lock().faults.clear();
            }
            Mishap::LostBuckets => {
                self.break_sites(cluster, command, self.sites, Passage::Refused(ErrorKind::NotFound));
                command.kill();
            }
            Mishap::Rival => self.compete_with(cluster)?,
        }
        Ok(())
    }

    fn break_sites(&self, cluster: &Cluster, command: &Command, sites: &[&str], fault: Passage) {
        cluster.uplink.state.lock().faults.extend(sites.iter().map(|site| (url(site), fault)));
        let _maybe_waiting = self.world.advance_until("a command", SITE_FAULT_TIME, || !command.is_running());
    }

    fn compete_with(&mut self, cluster: &Cluster) -> Result<(), Failure> {
        let Some(rival) = self.other_than(cluster) else { return Ok(()) };
        let site = cluster.source.get().site;
        // Every cluster has the files of the last policy.
        let policy = self.policies.last().expect("there is a policy").name;
        let lines = [format!("backup run {policy} --accept-shrunk"), format!("{ADOPT} {site}{}", kit(site))];
        let output = rival.finish(rival.start(&pick(&self.seed, &lines), &[]))?;
        self.note(&rival, &output.to_string());
        Ok(())
    }
}
