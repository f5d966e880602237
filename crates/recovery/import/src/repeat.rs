//! Repeats a recovery that has left files out, while the cluster is in use
//! (docs/protocols/protection-backups.md#incomplete-restores).
//!
//! Such a recovery takes a snapshot before the cluster becomes writable. A repetition imports the inodes that this snapshot
//! lacks, so it undoes nothing that clients have done since. If it leaves files out too, it adds a snapshot of its own.

use control::job::shared::{self, Listed};
use control::{StateError, optional};
use namespace::View;
use serde::{Deserialize, Serialize};
use types::problem::{Problem, Remedy, Span};
use types::{Change, Lin, NAME_LENGTH_MAX, Name, Operation, SnapshotId, SnapshotState, text};
use wire::JobName;

use crate::job::{Job, Recovery, RecoveryStage, Report, Scope, Source};
use crate::plan::{Data, Item};
use crate::{ImportContext, ImportError, Result};

/// The name of the first snapshot, and the start of the others' names.
const SNAPSHOT_NAME: &str = "incomplete-recovery";

/// What a recovery passes on to its repetitions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempts {
    /// The number of repetitions, including this job.
    pub repetitions: u64,
    /// The snapshots with the inodes that have been restored, oldest first. There is none unless some were left out.
    pub snapshots: Vec<SnapshotId>,
    /// Whether the recovery was instant, so that files may remain to be recalled.
    pub recalls: bool,
    /// The failures in choosing the sources, such as a gap in a journal, which no repetition can mend.
    pub lasting: Report,
}

/// Makes a recovery that has chosen its sources repeatable.
pub fn enable(job: &mut Job) {
    if let Scope::Cluster(recovery) = &mut job.scope {
        recovery.attempts =
            Some(Attempts { recalls: recovery.instant, lasting: job.report.clone(), ..Attempts::default() });
    }
}

/// Takes a snapshot of what has been restored: after the copy stages if they have left something out, and before those of a
/// repetition whose predecessor has stopped early.
pub async fn take_snapshot(context: &ImportContext, job: &mut Job) -> Result<()> {
    let Scope::Cluster(Recovery { attempts: Some(attempts), stage, .. }) = &mut job.scope else { return Ok(()) };
    if *stage == RecoveryStage::Prepare || job.report.failed > attempts.lasting.failed {
        let name = match attempts.snapshots.len() {
            0 => SNAPSHOT_NAME.to_owned(),
            count => format!("{SNAPSHOT_NAME}-{}", count + 1),
        };
        attempts.snapshots.push(context.ensure_snapshot(name).await?);
    }
    Ok(())
}

/// Returns the newest attempt of a recovery that is incomplete and can be repeated. `jobs` are newest first.
pub fn last_attempt(jobs: &[Listed<Job>]) -> Option<&Job> {
    let recoveries = || jobs.iter().filter(|job| job.value.scope.is_recovery());
    let last = recoveries().find(|job| !job.is_open)?;
    (last.value.is_repeatable() && recoveries().any(|job| job.needs_attention)).then_some(&last.value)
}

/// Returns the job that repeats `last`, with the access to the site that the recovery `wanted` has.
///
/// # Errors
/// `wanted` asks for other files, or a snapshot has been deleted.
pub async fn repetition(context: &ImportContext, last: &Job, wanted: Job) -> Result<Job> {
    let name = JobName::restore(last.id);
    let conflict = |message: Problem| Err(ImportError::conflict(message));
    let choice =
        |job: &Job| (job.site.repository, job.scope.adopts(), job.scope.until(), job.scope.has_new_authority());
    if choice(&wanted) != choice(last) {
        return conflict(
            text!(
                "the cluster is not empty, because job {} has recovered it from {}: to fetch the \
             files that it left out, give that site's kit, and the same {}, {} and {}",
                Span::job(&name),
                Span::address(&last.site.url),
                Span::setting("at"),
                Span::setting("no-adopt"),
                Span::setting("new-authority")
            )
            .into(),
        );
    }
    let mut attempts = last.attempts().cloned().unwrap_or_default();
    for id in attempts.snapshots.clone() {
        if context.state.read(move |view| optional(view.at(id))).await?.is_none() {
            let text = text!(
                "job {} cannot be repeated, because one of its snapshots {}* has been deleted: fetch \
             the files that it left out, and then dismiss it",
                Span::job(&name),
                SNAPSHOT_NAME
            );
            return conflict(text.remedy(Remedy::restore_path()).remedy(Remedy::dismiss_job(&name)));
        }
    }
    let site = types::Site { url: wanted.site.url, settings: wanted.site.settings, ..last.site.clone() };
    let mut job = Job {
        sources: last.sources.iter().map(|source| Source { is_skipped: false, ..source.clone() }).collect(),
        commit: last.commit,
        lin_offset: last.lin_offset,
        lins_end: last.lins_end,
        report: attempts.lasting.clone(),
        omissions: last.omissions.clone(),
        ..Job::new(last.scope.clone(), site)
    };
    attempts.repetitions += 1;
    let has_all_inodes = attempts.snapshots.is_empty();
    if let Scope::Cluster(recovery) = &mut job.scope {
        let stage = if has_all_inodes { RecoveryStage::Configure } else { RecoveryStage::Prepare };
        // It is not instant, because a prune can run now, and would miss blocks that are being imported as tiered.
        *recovery = Recovery { instant: false, stage, recall_started: None, attempts: Some(attempts), ..*recovery };
    }
    if has_all_inodes || last.is_finished() {
        job.advance();
    }
    Ok(job)
}

/// Gives other names to those items of a repetition whose own have since been taken, and warns about each.
pub async fn avoid_taken_names(context: &ImportContext, job: &Job, mut items: Vec<Item>) -> Result<Vec<Item>> {
    let rename = move |view: View| {
        let mut warnings = Vec::new();
        for item in items.iter_mut().filter(|item| matches!(item.data, Data::Listed(_) | Data::Large(_))) {
            for (parent, name) in &mut item.links {
                if optional(view.lookup(*parent, name))?.is_some_and(|entry| entry.lin != item.lin) {
                    *name = name_beside(name, item.lin);
                    let directory = view.directory_path(*parent)?.unwrap_or_else(|| "...".into());
                    let path = format!("{}/{name}", String::from_utf8_lossy(&directory).trim_end_matches('/'));
                    warnings.push(format!("a newer file has taken the name of the one that is recovered as {path:?}"));
                }
            }
        }
        Ok::<_, namespace::Failure>((items, warnings))
    };
    let (items, warnings) = context.state.read(rename).await?;
    context.update(job.id, |job| job.warn_all(warnings.clone())).await?;
    Ok(items)
}

fn name_beside(name: &Name, lin: Lin) -> Name {
    let suffix = format!(".recovered-{lin}");
    let mut stem = String::from_utf8_lossy(name.as_bytes()).into_owned();
    stem.truncate(stem.floor_char_boundary(NAME_LENGTH_MAX - suffix.len()));
    Name::new(stem + &suffix).expect("the suffix fits, and has no special characters")
}

/// Deletes the snapshots of a recovery that has been completed or dismissed.
pub async fn delete_snapshots(context: &ImportContext) -> Result<()> {
    let state = &context.state;
    if state.read_local(|view| unneeded_snapshots(&view)).await?.is_empty() {
        return Ok(());
    }
    for snapshot in state.read(|view| unneeded_snapshots(&view)).await? {
        match state.propose(Operation::Change(Change::DeleteSnapshot { snapshot })).await {
            // A client is reading it, or another node has deleted it.
            Err(StateError::Rejected(_)) => break,
            result => drop(result?),
        }
    }
    Ok(())
}

/// Returns them newest first, since the name of the oldest spares all other clusters from listing their jobs. Leaves out those
/// that are locked.
fn unneeded_snapshots(view: &View) -> Result<Vec<SnapshotId>, namespace::Failure> {
    if optional(view.snapshot_by_name(SNAPSHOT_NAME))?.is_none() {
        return Ok(Vec::new());
    }
    let mut jobs = shared::list::<Job>(view)?;
    jobs.retain(|job| job.value.scope.is_recovery());
    if jobs.iter().any(|job| job.is_open || job.needs_attention) {
        return Ok(Vec::new());
    }
    let taken = jobs.into_iter().find_map(|job| job.value.attempts().cloned()).unwrap_or_default().snapshots;
    let mut snapshots = view.snapshots()?;
    snapshots.retain(|snapshot| {
        taken.contains(&snapshot.id) && snapshot.state == SnapshotState::Live && snapshot.locked_until.is_none()
    });
    Ok(snapshots.iter().rev().map(|snapshot| snapshot.id).collect())
}
