//! Ends an incident, once each of its files has been restored or accepted.
//!
//! A dismissal checks the live files, takes the snapshot from which detection starts again, checks that too, and then
//! updates the record. A crash in between leaves the incident open, and perhaps an unused snapshot.

use std::collections::BTreeSet;

use bytes::Bytes;
use control::{By, StateError, optional};
use namespace::View;
use types::problem::Remedy;
use types::{Action, Change, ErrorKind, Lin, Name, Operation, Outcome, Principal, SnapshotId, path_components, text};
use wire::{AlertCode, ErrorCode, invalid_setting};

use super::analysis::{Analyst, ProfileCache, baselines};
use super::evidence::printable;
use super::incident::{Dismissal, Findings, Incident};
use super::sample::Sample;
use super::{Result, Scene, comparable_snapshots};
use crate::BackupContext;

/// The dismissals that are remembered.
const DISMISSALS_MAX: usize = 64;
/// Extents read per comparison. The next attempt finds these in the cache, and reads further ones.
const READS_MAX: usize = 16_384;
/// The bytes of paths in each list of an error, which must fit in the trailers of a gRPC response.
const LISTED_LENGTH_MAX: usize = 1000;

/// Ends ransomware incidents on one node.
#[derive(Clone)]
pub struct Incidents {
    pub(crate) context: BackupContext,
    pub(crate) profiles: ProfileCache,
}

/// The files that keep an incident open.
#[derive(Default)]
struct Remaining {
    encrypted: BTreeSet<Lin>,
    unexamined: BTreeSet<Lin>,
    /// The result of [`lost_paths`].
    lost: BTreeSet<Vec<u8>>,
}

impl Incidents {
    /// Ends the alerts about a suspected attack, if there is one. The clean snapshot stays locked and the backups stay held.
    ///
    /// # Errors
    /// `FilesEncrypted` if a file that is not at or below one of `accepted_paths` looks encrypted, is gone, or cannot be examined.
    pub async fn dismiss(&self, principal: Principal, accepted_paths: &[Bytes]) -> Result<(), StateError> {
        if !accepted_paths.iter().all(|path| path.starts_with(b"/")) {
            return Err(invalid_setting("an accepted path must start with `/`, the cluster's root").into());
        }
        let scene = self.context.state.read(Scene::of).await?;
        // The last clean snapshot of one directory may be years old, and must not make all later backups suspect.
        let Some(clean) = scene.findings.incident.as_ref().and_then(|open| open.clean_points().pop_last()) else {
            return Ok(());
        };
        Box::pin(self.check(None, accepted_paths)).await?;
        let accepted = Box::pin(self.take_snapshot(&scene.view, accepted_paths)).await?;
        let names = accepted_paths.iter().map(|path| format!(" accept={}", printable(&String::from_utf8_lossy(path))));
        let resource = format!("{}{}", AlertCode::RansomwareSuspected.name(), String::from_iter(names));
        let dismiss = |findings: &mut Findings| {
            findings.incident = None;
            findings.onsets.clear();
            findings.dismissals.push(Dismissal { clean, accepted });
            findings.dismissals.drain(..findings.dismissals.len().saturating_sub(DISMISSALS_MAX));
        };
        self.context.state.update(Findings::NAME, By::user(principal, Action::DismissAlert, resource), dismiss).await
    }

    /// Takes the snapshot that will count as clean. It has what mounts had buffered, and what was written during the first check.
    async fn take_snapshot(&self, view: &View, accepted_paths: &[Bytes]) -> Result<SnapshotId, StateError> {
        let state = &self.context.state;
        let name = format!("{}{}", Dismissal::PREFIX, view.revision());
        let snapshot = match state.propose(Operation::Change(Change::cluster_snapshot(name))).await {
            Ok(Outcome::Snapshot(snapshot)) => snapshot.id,
            // For example, there are too many snapshots. Detection resumes with the next one.
            Ok(_) | Err(StateError::Rejected(_)) => return Ok(SnapshotId(view.revision().0 + 1)),
            Err(error) => return Err(error),
        };
        let checked = Box::pin(self.check(Some(snapshot), accepted_paths)).await;
        if checked.is_err() {
            let _unused = state.propose(Operation::Change(Change::DeleteSnapshot { snapshot })).await;
        }
        checked.map(|()| snapshot)
    }

    /// Fails if files remain in the snapshot `at`, or else at the head.
    async fn check(&self, at: Option<SnapshotId>, accepted_paths: &[Bytes]) -> Result<(), StateError> {
        if is_accepted(b"/", accepted_paths) {
            return Ok(());
        }
        let cluster = self.context.state.read(Scene::of).await?;
        let files = at.map_or_else(|| Ok(cluster.view.clone()), |at| cluster.view.at(at))?;
        let mut analyst = Analyst::new(&self.context, &cluster.view, self.profiles.clone(), READS_MAX);
        let mut remaining = known_victims(&mut analyst, &files, cluster.findings.clone()).await?;
        let incident = cluster.findings.incident.clone().unwrap_or_default();
        let head = cluster.view.clone();
        // Those that may have the former paths of the incident's files.
        let mut reached = BTreeSet::new();
        for scene in cluster.of_directories().await?.into_iter().chain([cluster]) {
            analyst.positions.clone_from(&scene.positions);
            let bases = runtime::blocking(move || bases(&scene, at)).await?;
            reached.extend(bases.iter().copied().filter(|_| analyst.positions.is_none()));
            for base in bases {
                let comparison = analyst.compare(base, at, 1).await?;
                remaining.encrypted.extend(comparison.replaced.iter().map(|replacement| replacement.file));
                remaining.unexamined.extend(comparison.unexamined);
            }
        }
        let accepted_paths = accepted_paths.to_vec();
        runtime::blocking(move || {
            Remaining { lost: lost_paths(&head, &incident, &reached, &files)?, ..remaining }
                .check(&files, &accepted_paths)
        })
        .await
    }
}

/// Returns the snapshots before `end` to compare with: the incident's, and a choice of those that are later or recent.
fn bases(scene: &Scene, end: Option<SnapshotId>) -> Result<BTreeSet<SnapshotId>> {
    let mut snapshots = comparable_snapshots(&scene.view)?.remove(&scene.root).unwrap_or_default();
    let locked = scene.findings.incident.as_ref().and_then(|incident| Some(incident.roots.get(&scene.root)?.id));
    let locked = locked.filter(|locked| snapshots.iter().any(|snapshot| snapshot.id == *locked));
    let first = scene.snapshots.iter().map(|snapshot| snapshot.id).chain(locked).min();
    snapshots
        .retain(|snapshot| first.is_some_and(|first| snapshot.id >= first) && end.is_none_or(|end| snapshot.id < end));
    Ok(baselines(&snapshots, 1).into_iter().map(|(_, snapshot)| snapshot.id).chain(locked).collect())
}

/// Returns the former paths of the victims whose ciphertext has been removed or emptied in `files`, with nothing in their place.
/// The attacker may have copied it elsewhere.
fn lost_paths(
    head: &View,
    incident: &Incident,
    bases: &BTreeSet<SnapshotId>,
    files: &View,
) -> Result<BTreeSet<Vec<u8>>> {
    let mut lost = BTreeSet::new();
    for file in &incident.files {
        let original = BTreeSet::from([*incident.originals.get(file).unwrap_or(file)]);
        let mut paths = Vec::new();
        for base in bases {
            paths.extend(unaccepted_paths(&head.at_covered(*base)?, &original, &[])?);
        }
        let mut has_data = Sample::of(files, *file)?.is_some();
        for path in &paths {
            has_data = has_data || has_data_at(files, path)?;
        }
        lost.extend(paths.into_iter().next().filter(|_| !has_data));
    }
    Ok(lost)
}

fn has_data_at(view: &View, path: &[u8]) -> Result<bool> {
    let names = Vec::from_iter(path_components(path).filter_map(|name| Name::new(name.to_vec()).ok()));
    let Some(lin) = crate::plan::resolve(view, &names)? else { return Ok(false) };
    Ok(Sample::of(view, lin)?.is_some())
}

/// Examines the files that were found earlier. No comparison finds those that have been moved, or that no snapshot has intact.
async fn known_victims(analyst: &mut Analyst, view: &View, findings: Findings) -> Result<Remaining> {
    let mut files = findings.incident.map(|incident| incident.files).unwrap_or_default();
    files.extend(findings.onsets.values().flat_map(|onset| &onset.victims).map(|victim| victim.file));
    let sampled = view.clone();
    let sample = move |file| Sample::of(&sampled, file).map(|sample| Some(file).zip(sample)).transpose();
    let samples =
        runtime::blocking(move || files.into_iter().filter_map(sample).collect::<Result<Vec<_>, _>>()).await?;
    let mut remaining = Remaining::default();
    for (file, sample) in samples {
        match analyst.profile(view, file, sample).await? {
            Some(profile) => remaining.encrypted.extend(profile.is_unrecognizable().then_some(file)),
            None => remaining.unexamined.extend([file]),
        }
    }
    Ok(remaining)
}

impl Remaining {
    /// Fails unless all files are accepted. Blocks.
    fn check(&self, view: &View, accepted_paths: &[Bytes]) -> Result<(), StateError> {
        let mut problems = Vec::new();
        let unaccepted = |files: &BTreeSet<Lin>| unaccepted_paths(view, files, accepted_paths);
        let lost = self.lost.iter().filter(|path| !is_accepted(path, accepted_paths)).cloned().collect();
        for (paths, problem) in [
            (unaccepted(&self.encrypted)?, "these files still look encrypted"),
            (lost, "these files were encrypted, are gone, and have not been restored"),
            (unaccepted(&(&self.unexamined - &self.encrypted))?, "these paths could not be examined in this attempt"),
        ] {
            if !paths.is_empty() {
                problems.push(format!("{problem} ({}): {}", paths.len(), list(&paths)));
            }
        }
        if problems.is_empty() {
            return Ok(());
        }
        let text = text!("{}; restore them, and remove the encrypted copies", problems.join("; "));
        let problem = text.remedy(Remedy::accept_encrypted_files());
        Err(wire::Failure::explained(ErrorKind::Conflict, ErrorCode::FilesEncrypted, problem).into())
    }
}

fn is_accepted(path: &[u8], accepted_paths: &[Bytes]) -> bool {
    accepted_paths.iter().any(|accepted| types::path_is_within(path, accepted))
}

fn unaccepted_paths(view: &View, files: &BTreeSet<Lin>, accepted_paths: &[Bytes]) -> Result<BTreeSet<Vec<u8>>> {
    let mut paths = BTreeSet::from_iter(files.contains(&Lin::ROOT).then(|| b"/".to_vec()));
    for file in files {
        for (parent, name) in optional(view.links(*file))?.unwrap_or_default() {
            let directory = view.directory_path(parent)?.unwrap_or_else(|| format!("/<inode {parent}>").into());
            paths.insert([directory.strip_suffix(b"/").unwrap_or(&directory), b"/", name.as_bytes()].concat());
        }
    }
    paths.retain(|path| !is_accepted(path, accepted_paths));
    Ok(paths)
}

fn list(paths: &BTreeSet<Vec<u8>>) -> String {
    let mut named = Vec::new();
    let mut length = 0;
    for path in paths {
        let shown = printable(&String::from_utf8_lossy(path));
        length += shown.len() + 2;
        if length > LISTED_LENGTH_MAX && !named.is_empty() {
            return format!("{} and {} more", named.join(", "), paths.len() - named.len());
        }
        named.push(shown.split_at(shown.ceil_char_boundary(LISTED_LENGTH_MAX)).0.to_owned());
    }
    named.join(", ")
}
