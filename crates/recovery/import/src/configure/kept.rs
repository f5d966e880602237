//! Copies of a configuration in the replicated state, for a standby that cannot read its bucket.
//!
//! A copy may exceed a log entry, so it is stored in parts. The older one is deleted last, and an incomplete one does not parse.

use std::time::Duration;

use backup::Configuration;
use serde::{Deserialize, Serialize};
use types::{Condition, Record, RecordUpdate, Stored};

use super::catch_up;
use crate::grant::Grant;
use crate::job::Job;
use crate::prepare::latest_configuration;
use crate::{ImportContext, ImportError, Result};

/// The name of the copy of the primary's configuration. Its secrets remain encrypted to the repository's key.
pub const PRIMARY: &str = "primary";
/// The name of the copy of a standby's own settings from before its last test.
pub const BEFORE_TEST: &str = "before test";
/// The name of the copy that has the sites and policies which a former primary removed when it began to follow.
pub const BEFORE_RETURN: &str = "before return";
const PART_BYTES: usize = 512 << 10;
/// How long a standby that has no copy waits for the bucket.
const SITE_TIMEOUT: Duration = Duration::from_secs(10);

/// A piece of JSON. The record's name is that of the copy, the version and the offset of the piece.
#[derive(Clone, Serialize, Deserialize)]
struct Part {
    version: u64,
    text: String,
}

impl Record for Part {
    const KIND: &'static str = "kept configuration";
}

async fn parts(context: &ImportContext, name: &str) -> Result<Vec<Stored<Part>>> {
    let prefix = format!("{name}/");
    Ok(context.state.read(move |view| view.records_with_prefix::<Part>(&prefix)).await?)
}

/// Replaces a copy.
pub async fn save(context: &ImportContext, name: &str, configuration: &Configuration) -> Result<()> {
    let version = context.view().await?.revision().0;
    let mut rest = serde_json::to_string(configuration).expect("the configuration serializes to JSON");
    while !rest.is_empty() {
        let offset = rest.floor_char_boundary(rest.len().saturating_sub(PART_BYTES));
        let part = Part { version, text: rest.split_off(offset) };
        let key = format!("{name}/{version:020}/{offset:010}");
        context.state.propose(RecordUpdate::default().put(&key, &part, Condition::Any)).await?;
    }
    delete_before(context, name, version).await
}

/// Returns the newest complete version of a copy.
pub async fn load(context: &ImportContext, name: &str) -> Result<Option<Configuration>> {
    let parts = parts(context, name).await?;
    let versions = parts.chunk_by(|one, next| one.value.version == next.value.version);
    let join = |parts: &[Stored<Part>]| String::from_iter(parts.iter().map(|part| part.value.text.as_str()));
    Ok(versions.rev().find_map(|parts| serde_json::from_str(&join(parts)).ok()))
}

/// Returns the primary's configuration from its copy, or else from the bucket if that answers.
pub async fn of_primary(context: &ImportContext, job: &Job) -> Result<Option<Configuration>> {
    let read = async {
        let repository = Grant::load(context, job.id).await?.open(job, context).await?;
        let mut saved = latest_configuration(&repository).await?;
        catch_up(&repository, &mut saved).await?;
        Ok::<_, ImportError>(saved)
    };
    Ok(match load(context, PRIMARY).await? {
        None => context.clock.timeout(SITE_TIMEOUT, Box::pin(read)).await.ok().and_then(Result::ok),
        kept => kept,
    })
}

/// Deletes a copy.
pub async fn delete(context: &ImportContext, name: &str) -> Result<()> {
    delete_before(context, name, u64::MAX).await
}

async fn delete_before(context: &ImportContext, name: &str, version: u64) -> Result<()> {
    for part in parts(context, name).await?.into_iter().filter(|part| part.value.version < version) {
        context.state.propose(RecordUpdate::default().delete::<Part>(&part.name, Condition::Any)).await?;
    }
    Ok(())
}
