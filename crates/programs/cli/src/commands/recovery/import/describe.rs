//! Restore jobs as text and JSON.

use client::printable;
use restore::Counts;
use serde_json::{Value, json};
use wire::v1::{self, RestoreJob, RestorePhase, restore_job};

use crate::commands::protection::snapshot::rollback;
use crate::ui::problem;
use crate::ui::summary::counts_line;
use crate::ui::text;

fn destination(job: &RestoreJob) -> String {
    match &job.scope {
        Some(restore_job::Scope::Path(path)) => printable(&path.destination),
        _ => "the whole cluster".to_owned(),
    }
}

fn copied(counts: Option<v1::RestoreCounts>) -> Counts {
    let v1::RestoreCounts { directories, files, symlinks, special_files, hard_links, bytes } =
        counts.unwrap_or_default();
    Counts { directories, files, symlinks, special_files, hard_links, bytes }
}

/// Describes how much a job has restored.
pub fn counts(job: &RestoreJob) -> String {
    if job.phase() == RestorePhase::Recalling {
        return format!("{} left to download", text::bytes(job.tiered_bytes));
    }
    let failed = if job.failed == 0 { String::new() } else { format!("; {} failed", job.failed) };
    format!("{}{failed}", counts_line(copied(job.restored)))
}

/// Says what a job that has stopped early leaves behind: some files overwritten, or the old cluster fenced.
pub fn aftermath(job: &RestoreJob) -> Option<String> {
    if let (Some(changes), RestorePhase::Cancelled | RestorePhase::Failed) = (&job.changes, job.phase()) {
        return rollback::undo_advice(changes);
    }
    let adopts = matches!(&job.scope, Some(restore_job::Scope::Cluster(cluster)) if cluster.adopt);
    let state = match (job.phase(), job.generation) {
        (RestorePhase::Cancelled, 0) if adopts => "may already be fenced",
        (RestorePhase::Cancelled | RestorePhase::Failed, 1..) if adopts => "remains fenced",
        _ => return None,
    };
    Some(format!(
        "the old cluster {state}: if it should back up to the repository again, run `holdfast site adopt SITE --kit FILE` there"
    ))
}

/// Describes the result of a job, if it has restored what it could.
pub fn summary(job: &RestoreJob) -> Option<String> {
    let source = |source: &v1::RestoreSource| {
        let of_interval = text::exact_time_of(source.interval).map(|time| format!(" as of {time}"));
        let of_backup = text::time_of(source.snapshot_time).map(|time| format!(" (taken {})", text::time(time)));
        let time = of_interval.or(of_backup).unwrap_or_default();
        format!("backup {} of policy {}{time}", source.backup, source.policy)
    };
    let sources: Vec<_> = job.sources.iter().map(source).collect();
    let origin = if sources.is_empty() { printable(job.url.as_bytes()) } else { sources.join(", ") };
    let restored = format!("restored {} from {origin}", counts_line(copied(job.restored)));
    if let Some(changes) = job.changes.as_ref().filter(|_| job.phase() == RestorePhase::Finished) {
        let target = format!("{} from {origin}", destination(job));
        return Some(rollback::describe(changes, &format!("restore {target}"), &format!("restored {target}")));
    }
    if let Some(standby) = &job.standby {
        let time = text::exact_time_of(standby.served_time);
        let kept = text::non_empty(&standby.test_snapshot);
        let kept = kept.map(|name| format!("\nthe files of the test are in snapshot {name}")).unwrap_or_default();
        if job.phase() == RestorePhase::Finished && job.generation == 0 {
            let age = time.map(|time| format!("; the files are as of {time}")).unwrap_or_default();
            return Some(format!(
                "the cluster is writable, but nothing backs it up until `holdfast site adopt SITE --kit FILE`{age}{kept}"
            ));
        }
        let time = time?;
        let mut lines = match job.phase() {
            RestorePhase::Testing => vec![
                format!("the standby is writable for a test, and has stopped following; the files are as of {time}"),
                "end the test with `holdfast cluster follow`, which discards its changes".to_owned(),
            ],
            RestorePhase::Following => vec![format!("following {}; the files are as of {time}", job.url)],
            RestorePhase::Finished => {
                [vec![format!("promoted; the files are as of {time}")], recovery_notes(job)].concat()
            }
            _ => return None,
        };
        if !standby.unsent_snapshot.is_empty() && job.phase() == RestorePhase::Following {
            lines.push(format!("the files that this cluster had are in snapshot {}", standby.unsent_snapshot));
        }
        return Some(lines.join("\n") + &kept);
    }
    match (job.phase(), &job.scope) {
        (RestorePhase::Finished, Some(restore_job::Scope::Path(_))) => {
            Some(format!("{restored} to {}", destination(job)))
        }
        (RestorePhase::Finished | RestorePhase::Recalling, _) => {
            Some([vec![restored], recovery_notes(job)].concat().join("\n"))
        }
        _ => None,
    }
}

fn recovery_notes(job: &RestoreJob) -> Vec<String> {
    let mut notes = vec![match job.generation {
        0 => {
            "rehearsal: the repository was not adopted, so its site is read-only and its policies are paused".to_owned()
        }
        number => format!("adopted the repository as generation {number}; the old cluster is fenced at {}", job.url),
    }];
    let saved = text::exact_time_of(job.configuration_time);
    notes.extend(saved.map(|time| {
        format!(
            "the configuration is as of {time}, and later changes are lost unless a warning names them: review \
             `holdfast user list`, `link list`, `export list`, `policy list` (retention), `snapshot schedule list` and `quota list`"
        )
    }));
    if matches!(&job.scope, Some(restore_job::Scope::Cluster(cluster)) if cluster.new_authority) {
        let note = "no earlier certificate is valid: issue new ones with `holdfast user renew NAME --output NEW_DIR`";
        notes.push(note.to_owned());
    }
    let left = text::bytes(job.tiered_bytes);
    if job.phase() == RestorePhase::Recalling {
        notes.push(format!("the cluster is serving; {left} are still being downloaded: see `holdfast status`"));
    } else if job.tiered_bytes > 0 {
        notes.push(format!("{left} remain only in the repository"));
    }
    notes
}

/// Returns the JSON fields that only restore jobs have.
pub fn value(job: &RestoreJob) -> Value {
    let source = |source: &v1::RestoreSource| {
        let interval = text::exact_time_of(source.interval);
        let time = text::exact_time_of(source.snapshot_time);
        json!({ "policy": source.policy, "backup": source.backup, "interval": interval, "time": time })
    };
    let by_node = job.bytes_by_node.iter().map(|(node, bytes)| json!({ "node": node, "bytes": bytes }));
    let fields = json!({
        "url": job.url,
        "destination": matches!(job.scope, Some(restore_job::Scope::Path(_))).then(|| destination(job)),
        "sources": job.sources.iter().map(source).collect::<Value>(),
        "total": copied(job.total),
        "by_node": by_node.collect::<Value>(),
        "bytes_fetched": job.bytes_fetched,
        "failed": job.failed,
        "failures": problem::values(&job.failures),
        "warnings": problem::values(&job.warnings),
        "problem": job.problem.as_ref().map(problem::value),
        "generation": Some(job.generation).filter(|generation| *generation > 0),
        "archived_objects": job.archived_objects,
        "tiered_bytes": job.tiered_bytes,
        "configuration_time": text::exact_time_of(job.configuration_time),
        "incomplete": job.incomplete,
        "standby": job.standby.as_ref().map(|standby| json!({
            "recovery_point": text::exact_time_of(standby.served_time),
            "caught_up": text::exact_time_of(standby.caught_up_time),
            "test_snapshot": text::non_empty(&standby.test_snapshot),
            "unsent_snapshot": text::non_empty(&standby.unsent_snapshot),
        })),
    });
    let changes = job.changes.as_ref().map_or_else(|| json!({}), rollback::changes_value);
    text::merged(text::merged(json!(copied(job.restored)), fields), changes)
}
