//! Completes the alerts about data that cannot be read: which files, whether a backup has them, and which outage is to blame.

use std::collections::BTreeSet;

use backup::Fallback;
use cluster::ClusterError;
use cluster::repair::unreadable;
use namespace::{Losses, LostSample, View};
use types::problem::{Action, Remedy, Span, Text};
use types::{PgId, PlacementGroup, text};
use wire::{AlertCode as Code, v1};

use crate::causes::offline_volumes;

/// The extents among which an alert looks for the affected files. Beyond them, its count is a lower bound.
const EXTENTS_MAX: usize = 20_000;
/// The repairs of each replica that are checked for a lost block.
const REPAIRS_MAX: usize = 100;

/// What is known about the alert `blocks_lost` or `data_unreadable`.
struct Loss {
    code: Code,
    blocks: u64,
    sample: LostSample,
    /// The keys of the alerts about the nodes and disks that have the data.
    outages: Vec<String>,
}

/// Names the files that cannot be read, and suggests as causes the nodes and disks that have their data.
pub fn explain(status: &mut v1::ClusterStatus, view: &View) -> Result<(), ClusterError> {
    let mut found = Vec::new();
    for code in [Code::BlocksLost, Code::DataUnreadable] {
        if status.alerts.iter().any(|alert| alert.is(code)) {
            found.push(Loss::read(code, status, view)?);
        }
    }
    // Lost files are also unreadable. Two counts of files side by side would look like a contradiction.
    let files_max = found.iter().map(|loss| loss.sample.files.len()).max().unwrap_or_default();
    let lost_blocks = found.iter().find(|loss| loss.code == Code::BlocksLost).map(|loss| loss.blocks);
    let has_backup = !found.is_empty() && view.sites()?.iter().any(|site| site.state.head.is_some());
    for loss in &found {
        let is_all_lost = loss.code == Code::DataUnreadable && lost_blocks >= Some(loss.blocks);
        for alert in &mut status.alerts {
            if alert.is(loss.code) {
                *alert = loss.complete(alert.clone(), view, files_max)?;
                alert.causes.extend(is_all_lost.then(|| Code::BlocksLost.key("")));
            } else if loss.outages.contains(&alert.key()) {
                let with_refill =
                    |remedy| refilling(&remedy).filter(|_| has_backup).into_iter().chain([accepting_loss(remedy)]);
                let remedies = alert.typed_remedies().into_iter().flat_map(with_refill);
                *alert = std::mem::take(alert).with_remedies(remedies);
            }
        }
    }
    Ok(())
}

impl Loss {
    fn read(code: Code, status: &v1::ClusterStatus, view: &View) -> Result<Self, ClusterError> {
        let losses =
            if code == Code::BlocksLost { cluster::repair::losses(view)? } else { unreadable(view, &status.nodes)? };
        Ok(Self {
            code,
            blocks: losses.count(|_| true, REPAIRS_MAX)?.blocks,
            sample: losses.sample(EXTENTS_MAX)?,
            outages: outages_behind(status, &losses, view)?,
        })
    }

    /// Adds the causes and the backup to the alert. It names the files only if no other loss has more of them.
    fn complete(&self, mut alert: v1::Alert, view: &View, files_max: usize) -> Result<v1::Alert, ClusterError> {
        alert.causes.clone_from(&self.outages);
        let backup = Fallback::best(view, &self.sample.files)
            .inspect_err(|error| tracing::debug!(%error, "cannot tell which backup has the unreadable files"));
        if !self.sample.files.is_empty() && self.sample.files.len() == files_max {
            let outlook = backup.as_ref().map(|backup| outlook(backup.as_ref(), &self.sample)).unwrap_or_default();
            alert = alert.with_risk(Text::join(
                [affected_files(&self.sample), outlook].into_iter().filter(|text| !text.is_empty()),
                " ",
            ));
        }
        if self.code == Code::DataUnreadable {
            return Ok(alert);
        }
        let site = match backup {
            Ok(Some(backup)) => Some(backup.site),
            Ok(None) | Err(_) => view.sites()?.into_iter().next().map(|site| site.name),
        };
        let remedies = std::iter::once(Remedy::list_damaged_files()).chain(site.map(Remedy::heal_from_site));
        Ok(alert.preferring(remedies))
    }
}

/// Returns the form of a disk's replacement that brings its data back from a backup.
fn refilling(remedy: &Remedy) -> Option<Remedy> {
    let action = Action::RefillDisk.definition().name.to_owned();
    (remedy.known_action() == Some(Action::ReplaceDisk)).then(|| Remedy { action, ..remedy.clone() })
}

/// Returns the form of a removal that is not refused although the node or disk has the only replica of some data.
fn accepting_loss(remedy: Remedy) -> Remedy {
    let action = match remedy.known_action() {
        Some(Action::RemoveNode) => Action::RemoveNodeAcceptingLoss,
        Some(Action::ReplaceDisk) => Action::ReplaceDiskAcceptingLoss,
        Some(Action::RemoveFormerDisk) => Action::RemoveFormerDiskAcceptingLoss,
        _ => return remedy,
    };
    Remedy { action: action.definition().name.to_owned(), ..remedy }
}

/// Returns the keys of the alerts about the nodes and disks that have lost blocks; none if those do not explain every loss.
fn outages_behind(status: &v1::ClusterStatus, losses: &Losses, view: &View) -> Result<Vec<String>, ClusterError> {
    let groups = view.placement_groups()?;
    let mut causes = Vec::new();
    let mut explained = BTreeSet::new();
    for alert in &status.alerts {
        let volumes: Vec<types::VolumeId> =
            offline_volumes(status, alert).iter().filter_map(|it| it.volume.parse().ok()).collect();
        let is_hit = |group: &&PlacementGroup| group.replicas.iter().any(|replica| volumes.contains(&replica.volume));
        let hit: BTreeSet<PgId> = groups.iter().filter(is_hit).map(|group| group.id).collect();
        if losses.count(|pg| hit.contains(&pg), REPAIRS_MAX)?.blocks > 0 {
            causes.push(alert.key());
            explained.extend(hit);
        }
    }
    let is_complete = losses.count(|pg| !explained.contains(&pg), REPAIRS_MAX)?.blocks == 0;
    Ok(if is_complete { causes } else { Vec::new() })
}

fn affected_files(LostSample { files, examples, has_more }: &LostSample) -> Text {
    let bound = if *has_more { "At least " } else { "" };
    let paths = Text::join(examples.iter().map(|path| Span::path(String::from_utf8_lossy(path))), ", ");
    let others = if files.len() > examples.len() { " and others" } else { "" };
    text!("{}{} cannot be read: {}{}.", bound, Span::count(files.len() as u64, "file"), paths, others)
}

/// Says whether a backup has the files.
fn outlook(backup: Option<&Fallback>, sample: &LostSample) -> Text {
    let Some(Fallback { site, time, files }) = backup else { return text!("No policy has a backup.") };
    let date = time.map(|time| text!(" of {}", Span::time(time))).unwrap_or_default();
    let backup = text!("The backup{} at site {}", date, Span::site(site));
    match (*files, sample.files.len()) {
        (0, _) => text!("The newest backups lack the current data, but an older backup may have an earlier version."),
        (_, count) if *files < count => {
            text!("{} has {} of them; older backups may have earlier versions of the others.", backup, *files)
        }
        _ if sample.has_more => text!("{} has all that were counted.", backup),
        (_, 1) => text!("{} has it.", backup),
        _ => text!("{} has all of them.", backup),
    }
}
