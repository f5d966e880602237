//! Takes over the restore jobs of release 0.2.0, which kept them in records of their own.

use control::By;
use control::job::shared;
use namespace::{StoreError, View};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use types::{Condition, ImportLock, Record, RecordUpdate, Revision};

use super::Job;
use crate::{ImportContext, ImportError};

/// The first format level whose nodes run restores as ordinary jobs.
const LEVEL: u32 = 2;

/// The fields of a [`Job`], and those that the job engine now keeps.
#[derive(Serialize, Deserialize)]
struct Document(Value);

impl Record for Document {
    const KIND: &'static str = "restore job";
}

/// A record of release 0.2.0.
pub struct Former {
    name: String,
    modified: Revision,
    /// `None` unless it is running, or is a recovery whose outcome has not been dismissed.
    pub job: Option<Job>,
}

/// Returns the records, oldest first. Blocks.
pub fn read(view: &View) -> Result<Vec<Former>, StoreError> {
    let mut records = Vec::new();
    for stored in view.records::<Document>()? {
        let Document(mut document) = stored.value;
        if let Some(stage) = document.get_mut("stage").filter(|stage| **stage == "Cancelled") {
            *stage = json!({ "Failed": "it was cancelled" });
        }
        let is_dismissed = document.get("is_dismissed").is_some_and(|flag| *flag == true);
        let is_wanted = |job: &Job| !job.has_ended() || (job.scope.is_recovery() && !is_dismissed);
        let job = serde_json::from_value(document).ok().filter(is_wanted);
        records.push(Former { name: stored.name, modified: stored.modified, job });
    }
    records.sort_by_key(|former| former.job.as_ref().map(|job| job.id));
    Ok(records)
}

/// Converts the records, unless a node of release 0.2.0 is online. Returns the name of such a node.
pub async fn convert(context: &ImportContext) -> Result<Option<String>, ImportError> {
    let read_all = |view: View| {
        let newest = shared::list::<Job>(&view)?.first().map_or(0, |newest| newest.value.id);
        Ok::<_, StoreError>((cluster::format_level::members_below(&view, LEVEL)?, read(&view)?, newest))
    };
    let (old_nodes, records, mut newest) = context.state.read(read_all).await?;
    if let Some(node) = old_nodes.into_iter().find(|node| node.id != context.node && context.host.is_online(node.id)) {
        return Ok(Some(node.name));
    }
    for Former { name, modified, job } in records {
        let mut deletion = RecordUpdate::default().delete::<Document>(&name, Condition::Unchanged(modified));
        deletion = deletion.delete::<ImportLock>(&name, Condition::Any);
        let Some(mut job) = job else {
            context.state.propose(deletion).await?;
            continue;
        };
        // Its grant has its number, which is taken only if the cluster was downgraded in between.
        job.id = job.id.max(newest + 1);
        newest = job.id;
        context.jobs().start_shared(By::NODE, job.id, &job, deletion).await.map_err(ImportError::Start)?;
    }
    Ok(None)
}
