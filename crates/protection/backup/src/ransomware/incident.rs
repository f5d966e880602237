//! The record of a suspected attack, and its alert.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use namespace::{StoreError, View};
use serde::{Deserialize, Serialize};
use types::problem::{Remedy, Span, Text};
use types::{Blocklist, Export, Lin, PolicyId, Record, SiteId, Snapshot, SnapshotId, Timestamp, text};
use wire::{AlertCode, v1};

use super::LOCK_PERIOD;
use super::changes::Replacement;
use super::evidence::{Evidence, Locked, Suspect, Victim};
use super::suspects::{Target, users};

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

    /// Returns whether `snapshot` is the accepted one, and can be deleted. One that is still compared stays only as long as a lock
    /// would: if all schedules are those of directories, no newer snapshot of the cluster ever takes its place.
    pub fn is_spare(&self, snapshot: &Snapshot, is_compared: bool, now: Timestamp) -> bool {
        let is_own = snapshot.id == self.accepted && snapshot.name.starts_with(Self::PREFIX);
        is_own && snapshot.locked_until.is_none() && (!is_compared || snapshot.created.plus(LOCK_PERIOD) < now)
    }
}

/// The encrypted files in the recent backups of a policy. It stands in for their snapshots, which are deleted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Onset {
    /// The snapshot of the backup before the first of them.
    pub clean: SnapshotId,
    /// The snapshot of the last backup that was examined.
    pub latest: SnapshotId,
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
        Some(Self { clean, latest, victims })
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
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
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
    /// The first files that were found.
    #[serde(default)]
    pub files: BTreeSet<Lin>,
    /// For those of them that have replaced another inode, that one.
    #[serde(default)]
    pub originals: BTreeMap<Lin, Lin>,
    /// The exports that had such files when the alert was raised.
    #[serde(default)]
    pub exports: BTreeSet<String>,
    /// The exports that the attack has reached since. Each has an alert of its own, because an alert is sent only once.
    #[serde(default)]
    pub spread: BTreeMap<String, Evidence>,
    /// The locked snapshot of each root that has victims. That of the cluster's snapshots is the file system's root.
    #[serde(default)]
    pub roots: BTreeMap<Lin, Locked>,
    /// The best evidence that the snapshots of each directory have given.
    #[serde(default)]
    pub by_directory: BTreeMap<Lin, Evidence>,
}

impl Incident {
    /// These bound the size of the record.
    const FILES_MAX: usize = 4096;
    const SPREAD_MAX: usize = 32;

    /// The most snapshots that the alert names.
    const NAMED_MAX: usize = 4;

    /// Returns the snapshots up to which the last backups are held: the oldest clean one of any root, and that of the cluster.
    /// The former alone could be years old, and would then leave the last clean backup unprotected.
    pub fn clean_points(&self) -> BTreeSet<SnapshotId> {
        self.roots.get(&Lin::ROOT).map(|locked| locked.clean).into_iter().chain([self.clean]).collect()
    }

    /// Adds the snapshots that `other` has locked for further roots. The sites are visited again if that selects other backups.
    pub fn join(&mut self, other: &Self) {
        let before = self.clean_points();
        for (root, locked) in &other.roots {
            self.clean = self.clean.min(self.roots.entry(*root).or_insert_with(|| locked.clone()).clean);
        }
        if self.clean_points() != before {
            self.sites.clear();
        }
    }

    /// Adds the result of a comparison with the snapshots of `root`.
    pub fn add(
        &mut self,
        root: Lin,
        victims: &[Victim],
        replaced: &[Replacement],
        evidence: &Evidence,
        by_export: &BTreeMap<String, Evidence>,
    ) {
        let Some(source) = self.roots.get(&root).cloned() else { return };
        let evidence = evidence.clone().restored_from(&source);
        let has_room = root != Lin::ROOT && self.by_directory.len() < Self::SPREAD_MAX;
        if self.by_directory.get(&root).map_or(has_room, |known| evidence.is_better_than(known)) {
            self.by_directory.insert(root, evidence.clone());
        }
        if evidence.is_better_than(&self.evidence) {
            self.evidence = evidence;
        }
        for victim in victims {
            if self.files.len() < Self::FILES_MAX {
                self.files.insert(victim.file);
            }
        }
        let known = replaced.iter().filter(|pair| pair.original != pair.file && self.files.contains(&pair.file));
        self.originals.extend(known.map(|pair| (pair.file, pair.original)));
        if self.exports.is_empty() {
            self.exports.extend(by_export.keys().cloned());
        }
        for (export, found) in by_export.iter().filter(|(export, _)| !self.exports.contains(*export)) {
            let has_room = self.spread.len() < Self::SPREAD_MAX;
            let found = found.clone().restored_from(&source);
            if self.spread.get(export).map_or(has_room, |known| found.is_better_than(known)) {
                self.spread.insert(export.clone(), found);
            }
        }
    }

    /// Returns the evidence of the directories that a rollback of the main evidence leaves out, with the most files first. Of nested
    /// ones it returns only the first, because a second rollback of the same files would go back further, and lose more.
    fn elsewhere(&self) -> Vec<&Evidence> {
        let mut candidates = Vec::from_iter(self.by_directory.values());
        candidates.sort_by_key(|found| Reverse(found.rank()));
        let mut chosen = vec![&self.evidence];
        for candidate in candidates {
            if !chosen.iter().any(|other| types::paths_overlap(other.path.as_bytes(), candidate.path.as_bytes())) {
                chosen.push(candidate);
            }
        }
        chosen.into_iter().skip(1).take(Self::NAMED_MAX).collect()
    }

    /// Returns the message about some evidence, without its suspects. The snapshot need not be the first that was locked.
    fn describe(&self, evidence: &Evidence) -> v1::Incident {
        let source = evidence.source.as_ref();
        v1::Incident {
            detected: Some(self.detected.into()),
            files: evidence.files as u64,
            path: if evidence.path.is_empty() { "/".into() } else { evidence.path.clone().into() },
            snapshot: source.map_or(&self.snapshot, |source| &source.name).clone(),
            snapshot_clean: source.map_or(self.is_snapshot_clean, |source| source.is_clean),
            ..v1::Incident::default()
        }
    }

    fn spread_alert(&self, export: &str, evidence: &Evidence) -> v1::Alert {
        let Evidence { directories, writers, .. } = evidence;
        let summary = text!(
            "The attack has spread: files look encrypted in {}. Written by {}.{}",
            Span::path(directories),
            Span::detail(writers),
            evidence.caution(),
        );
        self.alert(export, summary, evidence)
    }

    fn first_alert(&self) -> v1::Alert {
        let Evidence { files, directories, writers, .. } = &self.evidence;
        let blocked = Text::join(self.blocked.iter().map(|target| text!(" Blocked {}.", Span::value(target))), "");
        let description = self.describe(&self.evidence);
        let snapshot = Span::snapshot(&description.snapshot);
        let snapshot = if description.snapshot_clean {
            text!("Locked the last clean snapshot, {}.", snapshot)
        } else {
            text!("Locked snapshot {}, which already has some of them.", snapshot)
        };
        let others = self.roots.values().filter(|locked| locked.name != description.snapshot).take(Self::NAMED_MAX);
        let others = others
            .map(|locked| text!(" Also locked {} of {}.", Span::snapshot(&locked.name), Span::path(&locked.path)));
        let elsewhere = self
            .elsewhere()
            .into_iter()
            .map(|found| text!(" More look encrypted in {}.", Span::path(&found.directories)));
        let snapshot = text!("{}{}{}", snapshot, Text::join(elsewhere, ""), Text::join(others, ""));
        let held = if self.held.is_empty() {
            text!("No backup is held yet.")
        } else {
            text!("Held {}.", Span::value(self.held.join(", ")))
        };
        let summary = text!(
            "At least {} files look encrypted, in {}. Written by {}.{} {} {}{}",
            *files,
            Span::path(directories),
            Span::detail(writers),
            blocked,
            snapshot,
            held,
            self.evidence.caution(),
        );
        self.alert("", summary, &self.evidence).since(Some(self.detected.into()))
    }

    fn alert(&self, subject: &str, summary: Text, evidence: &Evidence) -> v1::Alert {
        let code = AlertCode::RansomwareSuspected;
        let elsewhere = if subject.is_empty() { self.elsewhere() } else { Vec::new() };
        let mut remedies = Vec::new();
        for remedy in [evidence].into_iter().chain(elsewhere).flat_map(|found| found.remedies(&self.snapshot)) {
            if !remedies.contains(&remedy) {
                remedies.push(remedy);
            }
        }
        remedies.push(Remedy::dismiss_alert(code.name()));
        code.alert(subject, summary).with_remedies(remedies)
    }
}

impl Findings {
    pub const NAME: &'static str = "cluster";

    pub fn of(view: &View) -> Result<Self, StoreError> {
        Ok(view.record::<Self>(Self::NAME)?.map(|stored| stored.value).unwrap_or_default())
    }

    /// Returns the alert of the incident, followed by those about its spread.
    pub fn alerts(self) -> Vec<v1::Alert> {
        let Some(incident) = self.incident else { return Vec::new() };
        let spread = incident.spread.iter().map(|(export, found)| incident.spread_alert(export, found));
        std::iter::once(incident.first_alert()).chain(spread).collect()
    }
}

/// Returns the suspected attack that has not been dismissed, if there is one. Blocks.
pub fn incident(view: &View) -> Result<Option<v1::Incident>, StoreError> {
    let Some(incident) = Findings::of(view)?.incident else { return Ok(None) };
    let mut evidence = incident.evidence.clone();
    for found in incident.spread.values() {
        evidence.path = evidence.source.as_ref().map(|source| source.path.clone()).unwrap_or_default();
        let is_new = |suspect: &&Suspect| evidence.suspects.iter().all(|known| known.actor != suspect.actor);
        let new = Vec::from_iter(found.suspects.iter().filter(is_new).cloned());
        evidence.suspects.extend(new);
    }
    let users = users(view)?;
    let blocklist = view.record::<Blocklist>(Blocklist::NAME)?.map(|stored| stored.value).unwrap_or_default();
    let exports = view.records::<Export>()?;
    let message = |Suspect { actor, files, user }: Suspect| {
        let is_host_blocked =
            actor.origin.address.is_some_and(|ip| exports.iter().any(|export| export.value.blocks(ip)));
        let blocked = is_host_blocked || blocklist.find(actor.origin.uid, actor.client()).is_some();
        v1::Suspect { actor: Some(wire::actor_message(&actor, &users)), files: files as u64, user, blocked }
    };
    let describe = |found: &Evidence| v1::Incident {
        suspects: found.suspects.iter().cloned().map(message).collect(),
        ..incident.describe(found)
    };
    Ok(Some(v1::Incident {
        elsewhere: incident.elsewhere().into_iter().map(describe).collect(),
        ..describe(&evidence)
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn description_says_whether_the_snapshot_that_it_names_is_clean() {
        let id = SnapshotId(9);
        let source = Locked { id, name: "sales".to_owned(), path: "/sales".to_owned(), is_clean: false, clean: id };
        let evidence = Evidence::default().restored_from(&source);
        let incident =
            Incident { snapshot: "finance".to_owned(), is_snapshot_clean: true, evidence, ..Incident::default() };
        let v1::Incident { snapshot, snapshot_clean, .. } = incident.describe(&incident.evidence);
        assert!(snapshot == "sales" && !snapshot_clean);
    }

    #[test]
    fn snapshot_of_a_dismissal_is_spare_once_replaced_or_two_weeks_old_unless_it_is_locked() {
        let day = |day: u64| Timestamp::default().plus(Duration::from_hours(24 * day));
        let dismissal = Dismissal { clean: SnapshotId(1), accepted: SnapshotId(9) };
        let snapshot = Snapshot {
            id: dismissal.accepted,
            name: format!("{}8", Dismissal::PREFIX),
            revision: types::Revision(9),
            created: day(1),
            state: types::SnapshotState::Live,
            pins: 0,
            locked_until: None,
            root: None,
        };
        assert!(dismissal.is_spare(&snapshot, false, day(2)));
        assert!(!dismissal.is_spare(&snapshot, true, day(14)));
        assert!(dismissal.is_spare(&snapshot, true, day(16)));
        assert!(!dismissal.is_spare(&Snapshot { locked_until: Some(day(20)), ..snapshot }, true, day(16)));
    }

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
        let summary = |onset: &Option<Onset>| onset.as_ref().map(|onset| (onset.clean.0, onset.victims.len()));

        let onset = backup(backup(backup(None, 1, &[1, 2]), 2, &[]), 3, &[2, 3]);
        assert_eq!(summary(&onset), Some((1, 3)));
        let onset = backup(onset, 8, &[]);
        assert_eq!(summary(&onset), Some((3, 1)));
        assert_eq!(backup(onset, 10, &[]), None);
    }
}
