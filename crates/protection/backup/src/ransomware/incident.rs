//! The record of a suspected attack, and its alert.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use control::{By, State, StateError};
use namespace::{StoreError, View};
use serde::{Deserialize, Serialize};
use types::{
    Action, Blocklist, Change, Export, Operation, Outcome, PolicyId, Principal, Record, SiteId, SnapshotId, Timestamp,
};
use wire::{AlertCode, v1};

use super::evidence::{Evidence, Suspect, Victim};
use super::suspects::{Target, users};

/// The dismissals that are remembered.
const DISMISSALS_MAX: usize = 64;

/// What the detector has found. There is one such record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Findings {
    /// The attack, until an administrator dismisses its alert.
    pub incident: Option<Incident>,
    /// Oldest first.
    pub dismissals: Vec<Dismissal>,
    /// The policies whose recent backups had encrypted files.
    pub onsets: BTreeMap<PolicyId, Onset>,
}

impl Record for Findings {
    const KIND: &'static str = "ransomware findings";
}

/// An incident that an administrator has dismissed. Its files may have been encrypted on purpose, or rolled back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dismissal {
    /// The last snapshot before the incident.
    pub clean: SnapshotId,
    /// The snapshot of the state that the administrator accepted. No older one is compared again. It may not exist.
    pub accepted: SnapshotId,
}

impl Dismissal {
    /// Starts the name of the accepted snapshot.
    pub const PREFIX: &'static str = "after-ransomware-";

    /// Returns whether a snapshot was taken during the incident.
    pub fn covers(&self, snapshot: SnapshotId) -> bool {
        self.clean < snapshot && snapshot < self.accepted
    }
}

/// The encrypted files in the recent backups of a policy. It stands in for their snapshots, which are deleted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Onset {
    /// The snapshot of the backup before the first of them.
    pub clean: SnapshotId,
    /// The snapshot of the last backup that was examined.
    pub latest: SnapshotId,
    /// The number of `victims`, which release 0.2.0 reads instead of them.
    files: usize,
    /// Oldest first.
    #[serde(default)]
    pub victims: Vec<Victim>,
}

impl Onset {
    /// How long an encrypted file counts towards an alert.
    pub const PERIOD: Duration = Duration::from_hours(7 * 24);
    /// More than raise the alert.
    const VICTIMS_MAX: usize = 64;

    /// Returns `None` without victims.
    pub fn new(victims: &[Victim], latest: SnapshotId) -> Option<Self> {
        let clean = victims.iter().map(|victim| victim.clean).min()?;
        let victims = Vec::from_iter(victims.iter().take(Self::VICTIMS_MAX).cloned());
        Some(Self { clean, latest, files: victims.len(), victims })
    }

    /// Returns the victims that still count at `now`, followed by those of `new` that are not among them.
    pub fn combine(earlier: Option<&Self>, new: Vec<Victim>, now: Timestamp) -> Vec<Victim> {
        let earlier = earlier.into_iter().flat_map(|onset| &onset.victims);
        let recent = earlier.filter(|victim| victim.found.plus(Self::PERIOD) > now).cloned();
        let mut files = BTreeSet::new();
        recent.chain(new).filter(|victim| files.insert(victim.file)).collect()
    }
}

/// A suspected attack.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Incident {
    pub detected: Timestamp,
    pub evidence: Evidence,
    /// The name of the locked snapshot.
    pub snapshot: String,
    /// Whether that is clean. Otherwise it is the best that is left.
    pub is_snapshot_clean: bool,
    /// Backups of this snapshot and of older ones are clean.
    pub clean: SnapshotId,
    /// The sites at which the last clean backups have been held.
    pub sites: BTreeSet<SiteId>,
    /// Those backups, for the alert.
    pub held: Vec<String>,
    /// The suspects that have been blocked automatically.
    #[serde(default)]
    pub blocked: Vec<Target>,
}

impl Findings {
    pub const NAME: &'static str = "cluster";

    pub fn of(view: &View) -> Result<Self, StoreError> {
        Ok(view.record::<Self>(Self::NAME)?.map(|stored| stored.value).unwrap_or_default())
    }

    pub fn alert(self) -> Option<v1::Alert> {
        let Incident { detected, evidence, snapshot, is_snapshot_clean, held, blocked, .. } = self.incident?;
        let advice = evidence.advice(&snapshot).map(|advice| format!(" {advice}")).unwrap_or_default();
        let blocked = String::from_iter(blocked.iter().map(|target| format!(" Blocked {target}.")));
        let Evidence { files, directories, writers, .. } = evidence;
        let snapshot = if is_snapshot_clean {
            format!("Locked the last clean snapshot, {snapshot}.")
        } else {
            format!("Locked snapshot {snapshot}, which already has some of them.")
        };
        let held =
            if held.is_empty() { "No backup is held yet.".to_owned() } else { format!("Held {}.", held.join(", ")) };
        let summary = format!(
            "At least {files} files look encrypted, in {directories}. Written by {writers}.{blocked} {snapshot} {held}{advice}"
        );
        Some(AlertCode::RansomwareSuspected.alert("", summary).since(Some(detected.into())))
    }
}

/// Returns the suspected attack that has not been dismissed, if there is one. Blocks.
pub fn incident(view: &View) -> Result<Option<v1::Incident>, StoreError> {
    let Some(Incident { detected, evidence, snapshot, is_snapshot_clean, .. }) = Findings::of(view)?.incident else {
        return Ok(None);
    };
    let users = users(view)?;
    let blocklist = view.record::<Blocklist>(Blocklist::NAME)?.map(|stored| stored.value).unwrap_or_default();
    let exports = view.records::<Export>()?;
    let message = |Suspect { actor, files, user }: Suspect| {
        let is_host_blocked =
            actor.origin.address.is_some_and(|ip| exports.iter().any(|export| export.value.blocks(ip)));
        let blocked = is_host_blocked || blocklist.find(actor.origin.uid, actor.client()).is_some();
        v1::Suspect { actor: Some(wire::actor_message(&actor, &users)), files: files as u64, user, blocked }
    };
    Ok(Some(v1::Incident {
        detected: Some(detected.into()),
        files: evidence.files as u64,
        path: if evidence.path.is_empty() { "/".into() } else { evidence.path.into() },
        snapshot,
        snapshot_clean: is_snapshot_clean,
        suspects: evidence.suspects.into_iter().map(message).collect(),
    }))
}

/// Ends the alert about a suspected attack, if there is one, and takes the snapshot from which detection starts again. The
/// clean snapshot stays locked and the backups stay held.
pub async fn dismiss(state: &(dyn State + 'static), principal: Principal) -> Result<(), StateError> {
    let read = |view: View| Ok::<_, StoreError>((Findings::of(&view)?.incident, view.revision()));
    let (Some(Incident { clean, .. }), revision) = state.read(read).await? else { return Ok(()) };
    let name = format!("{}{revision}", Dismissal::PREFIX);
    let accepted = match state.propose(Operation::Change(Change::CreateSnapshot { name })).await {
        Ok(Outcome::Snapshot(snapshot)) => snapshot.id,
        // For example, there are too many snapshots. Detection resumes with the next one.
        Ok(_) | Err(StateError::Rejected(_)) => SnapshotId(revision.0 + 1),
        Err(error) => return Err(error),
    };
    let by = By::user(principal, Action::DismissAlert, AlertCode::RansomwareSuspected.name());
    let dismiss = |findings: &mut Findings| {
        findings.incident = None;
        findings.onsets.clear();
        findings.dismissals.push(Dismissal { clean, accepted });
        findings.dismissals.drain(..findings.dismissals.len().saturating_sub(DISMISSALS_MAX));
    };
    state.update(Findings::NAME, by, dismiss).await
}

#[cfg(test)]
mod tests {
    use types::Lin;

    use super::*;

    #[test]
    fn onset_counts_each_file_once_and_for_a_week() {
        let day = |day: u64| Timestamp::default().plus(Duration::from_hours(24 * day));
        let backup = |earlier: Option<Onset>, today: u64, files: &[u64]| {
            let victim = |&file: &u64| Victim {
                file: Lin(file),
                writer: None,
                involved: Vec::new(),
                clean: SnapshotId(today),
                found: day(today),
            };
            let victims = Onset::combine(earlier.as_ref(), files.iter().map(victim).collect(), day(today));
            Onset::new(&victims, SnapshotId(today + 1))
        };
        let summary = |onset: &Option<Onset>| onset.as_ref().map(|onset| (onset.clean.0, onset.files));

        let onset = backup(backup(backup(None, 1, &[1, 2]), 2, &[]), 3, &[2, 3]);
        assert_eq!(summary(&onset), Some((1, 3)));
        let onset = backup(onset, 8, &[]);
        assert_eq!(summary(&onset), Some((3, 1)));
        assert_eq!(backup(onset, 10, &[]), None);
    }
}
