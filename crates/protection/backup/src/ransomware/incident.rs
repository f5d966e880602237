//! The record of a suspected attack, and its alert.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use control::{By, State, StateError};
use namespace::{Failure, StoreError, View, Writer};
use serde::{Deserialize, Serialize};
use types::{
    Action, Change, Directory, DirectoryRecords, Lin, Operation, Outcome, PolicyId, Principal, Record, SiteId,
    SmbDomain, SnapshotId, Timestamp,
};
use wire::{AlertCode, v1};

/// The most directories, and the most writers, that the alert names.
const NAMED_MAX: usize = 8;
/// The dismissals that are remembered.
const DISMISSALS_MAX: usize = 64;

/// What the detector has found. There is one such record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Findings {
    /// The attack, until an administrator dismisses its alert.
    pub incident: Option<Incident>,
    /// Oldest first.
    pub dismissals: Vec<Dismissal>,
    /// The policies whose last backup had encrypted files.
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

/// Consecutive backups with encrypted files. It stands in for their snapshots, which are deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Onset {
    /// The snapshot of the backup before them.
    pub clean: SnapshotId,
    /// The snapshot of the last of them.
    pub latest: SnapshotId,
    /// The files that were encrypted in between.
    pub files: usize,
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
}

/// What was encrypted, and by whom.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Evidence {
    /// A lower bound.
    pub files: usize,
    directories: String,
    writers: String,
}

impl Findings {
    pub const NAME: &'static str = "cluster";

    pub fn of(view: &View) -> Result<Self, StoreError> {
        Ok(view.record::<Self>(Self::NAME)?.map(|stored| stored.value).unwrap_or_default())
    }

    pub fn alert(self) -> Option<v1::Alert> {
        let Incident { detected, evidence, snapshot, is_snapshot_clean, held, .. } = self.incident?;
        let Evidence { files, directories, writers } = evidence;
        let snapshot = if is_snapshot_clean {
            format!("Locked the last clean snapshot, {snapshot}.")
        } else {
            format!("Locked snapshot {snapshot}, which already has some of them.")
        };
        let held =
            if held.is_empty() { "No backup is held yet.".to_owned() } else { format!("Held {}.", held.join(", ")) };
        let summary =
            format!("At least {files} files look encrypted, in {directories}. Written by {writers}. {snapshot} {held}");
        Some(AlertCode::RansomwareSuspected.alert("", summary).since(Some(detected.into())))
    }
}

impl Evidence {
    /// Describes files by their directory and their writer at the head. Blocks.
    pub fn of(view: &View, files: &[Lin]) -> Result<Self, Failure> {
        let mut directories = BTreeMap::<Lin, usize>::new();
        let mut writers = BTreeMap::<String, usize>::new();
        let users = users(view)?;
        for &lin in files {
            let Some(links) = control::optional(view.links(lin))? else { continue };
            if let Some((directory, _)) = links.first() {
                *directories.entry(*directory).or_default() += 1;
            }
            let writer = view.writer(lin)?.map(|writer| describe(writer, &users));
            *writers.entry(writer.unwrap_or_else(|| "an unknown writer".to_owned())).or_default() += 1;
        }
        let path = |lin| {
            let path = view.directory_path(lin)?;
            Ok(path.map_or_else(|| format!("inode {lin}"), |path| printable(&String::from_utf8_lossy(&path))))
        };
        Ok(Self {
            files: files.len(),
            directories: most_frequent(directories, path)?,
            writers: most_frequent(writers, Ok)?,
        })
    }
}

/// Reads only what names a UID.
fn users(view: &View) -> Result<Directory, StoreError> {
    Ok(Directory::new(DirectoryRecords {
        users: view.records()?,
        domain: view.records::<SmbDomain>()?.pop().map(|stored| stored.value),
        domain_accounts: view.records()?,
        former_ids: view.records()?,
        ..DirectoryRecords::default()
    }))
}

fn describe(Writer { session, uid, owner, label }: Writer, users: &Directory) -> String {
    let owner = owner.map(|owner| format!(" of {owner}")).unwrap_or_default();
    let label = if label.is_empty() { label } else { format!(" [{}]", printable(&label)) };
    let name = |uid: u32| users.user_name(uid).unwrap_or_else(|| format!("uid {uid}"));
    let user = uid.map(|uid| format!(" as {}", printable(&name(uid)))).unwrap_or_default();
    format!("session {session}{owner}{label}{user}")
}

/// The attacker chooses names and labels.
pub fn printable(text: &str) -> String {
    text.replace(char::is_control, "?")
}

fn most_frequent<K>(
    counts: BTreeMap<K, usize>,
    name: impl Fn(K) -> Result<String, Failure>,
) -> Result<String, Failure> {
    let mut counts = Vec::from_iter(counts);
    counts.sort_by_key(|(_, count)| Reverse(*count));
    let others = counts.len().saturating_sub(NAMED_MAX);
    let named = counts.into_iter().take(NAMED_MAX).map(|(key, count)| Ok(format!("{} ({count})", name(key)?)));
    let named = named.collect::<Result<Vec<_>, Failure>>()?.join(", ");
    Ok(if others > 0 { format!("{named} and {others} more") } else { named })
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
    use super::*;

    #[test]
    fn writer_is_named_if_its_uid_has_a_name() {
        let users = Directory::new(DirectoryRecords::default());
        let writer = |uid| Writer { session: types::SessionId(7), uid: Some(uid), owner: None, label: String::new() };
        assert!(describe(writer(0), &users).ends_with(" as root"));
        assert!(describe(writer(12), &users).ends_with(" as uid 12"));
    }
}
