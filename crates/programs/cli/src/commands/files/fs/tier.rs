//! `holdfast fs tier`, `recall`, `pin` and `unpin`: whether a file's data is in the cluster or only at a site.

use std::ffi::OsString;

use clap::Args;
use client::{Client, FilePath, printable};
use serde_json::json;
use types::{Lin, SiteId, SnapshotId};
use wire::v1;

use super::{At, for_each_path, resolve};
use crate::commands::cluster::job;
use crate::commands::protection::tiering_keys::{Needed, TieringKeyOptions};
use crate::ui::{Output, text};
use crate::{CliError, Invocation, Result};

/// Arguments of `fs tier` and `fs recall`.
#[derive(Debug, Args)]
pub struct MoveArguments {
    /// Files, or directories with everything below them
    #[arg(required = true)]
    paths: Vec<OsString>,
    #[command(flatten)]
    at: At,
    #[command(flatten)]
    key: TieringKeyOptions,
    /// Start a job for each path, and return
    #[arg(long)]
    detach: bool,
}

/// Arguments of `fs pin` and `fs unpin`.
#[derive(Debug, Args)]
pub struct PinArguments {
    /// Files, or directories with everything below them
    #[arg(required = true)]
    paths: Vec<OsString>,
}

pub async fn tier(arguments: MoveArguments, invocation: &mut Invocation) -> Result<()> {
    let client = &invocation.connect().await?;
    let snapshot = arguments.at.find(client).await?;
    let output = &mut invocation.output;
    for_each_path(&arguments.paths, output.format(), async |text| {
        let (path, lin) = resolve(client, text, snapshot).await?;
        let needed = Needed { roots: vec![lin], snapshot, tiered_only: false };
        arguments.key.grant(&sites_for(client, &path).await?, &needed, client, output.format()).await?;
        let started = client.tier(request(lin, snapshot)).await.map_err(CliError::at(&path))?;
        Box::pin(job::follow(&started, arguments.detach, client, output)).await
    })
    .await
}

pub async fn recall(arguments: MoveArguments, invocation: &mut Invocation) -> Result<()> {
    let client = &invocation.connect().await?;
    let snapshot = arguments.at.find(client).await?;
    let output = &mut invocation.output;
    let sites = client.tiering_status().await?.sites;
    let tiered = sites.iter().filter(|site| site.tiered_blocks > 0 && !site.has_private_key);
    let mut sites: Vec<_> = tiered.map(|site| SiteId(site.site)).collect();
    // Any site may have a copy of what another has lost.
    sites.extend(arguments.key.sites_of_kits(client).await?);
    for_each_path(&arguments.paths, output.format(), async |text| {
        let (path, lin) = resolve(client, text, snapshot).await?;
        let needed = Needed { roots: vec![lin], snapshot, tiered_only: true };
        arguments.key.grant(&sites, &needed, client, output.format()).await?;
        let started = client.recall(request(lin, snapshot)).await.map_err(CliError::at(&path))?;
        Box::pin(job::follow(&started, arguments.detach, client, output)).await
    })
    .await
}

pub async fn set_pin(arguments: PinArguments, pin: bool, invocation: &mut Invocation) -> Result<()> {
    let client = &invocation.connect().await?;
    let output = &mut invocation.output;
    for_each_path(&arguments.paths, output.format(), async |text| {
        let (path, lin) = resolve(client, text, None).await?;
        let request = v1::SetPinRequest { lin: lin.0, pinned: pin };
        let pinned = client.set_pin(request).await.map_err(CliError::at(&path))?.pinned;
        let bytes = if pin { recall_pinned(client, lin, output).await? } else { 0 };
        let line = match (pin, pinned) {
            (true, _) => format!("{path}: pinned, recalled {}", text::bytes(bytes)),
            (false, true) => format!("{path}: still pinned through a directory above it"),
            (false, false) => format!("{path}: not pinned any more"),
        };
        let value = json!({ "path": text::name(path.as_bytes()), "pinned": pinned, "recalled_bytes": bytes });
        output.summary(line, &value)
    })
    .await
}

fn request(lin: Lin, snapshot: Option<SnapshotId>) -> v1::MoveFilesRequest {
    v1::MoveFilesRequest { lin: lin.0, snapshot: snapshot.map(SnapshotId::get) }
}

/// Returns the sites of the policies that back up something at, above or below `path`.
async fn sites_for(client: &Client, path: &FilePath) -> Result<Vec<SiteId>> {
    let overlaps = |root: &String| types::paths_overlap(root.as_bytes(), path.as_bytes());
    let policies = client.policies().await?.into_iter().map(|policy| policy.spec);
    let sites: Vec<_> =
        policies.filter(|spec| spec.definition.paths.iter().any(overlaps)).flat_map(|spec| spec.sites).collect();
    if sites.is_empty() {
        return Err(CliError::NotTiered { path: path.to_string(), reason: "no policy backs it up".to_owned() });
    }
    Ok(sites)
}

/// Recalls a file or tree that has been pinned, and returns the bytes that this took.
async fn recall_pinned(client: &Client, lin: Lin, output: &Output) -> Result<u64> {
    let started = client.recall(request(lin, None)).await?;
    let ended = job::watch(&job::name(&started)?, client, output).await?;
    job::check_outcome(&ended)?;
    Ok(ended.unpack::<v1::MoveReport>().unwrap_or_default().moved_bytes)
}

/// Prints what a job has tiered or recalled, and fails if data without a pin has kept its replicas.
pub fn print_moved(job: &v1::Job, moved: &v1::MoveReport, output: &mut Output) -> Result<()> {
    let path = printable(job.subject.as_bytes());
    if job.kind == "recall" {
        let value = json!({ "job": job.name, "path": job.subject, "recalled_bytes": moved.moved_bytes });
        return output.summary(format!("{path}: recalled {}", text::bytes(moved.moved_bytes)), &value);
    }
    let value = json!({
        "job": job.name,
        "path": job.subject,
        "tiered_bytes": moved.moved_bytes,
        "pinned_bytes": moved.pinned_bytes,
        "skipped_bytes": moved.skipped_bytes,
    });
    output.summary(format!("{path}: tiered {}", text::bytes(moved.moved_bytes)), &value)?;
    output.flush()?;
    if moved.pinned_bytes > 0 {
        let pinned = text::bytes(moved.pinned_bytes);
        output.warn(format!("{path}: {pinned} stay in the cluster because of a pin or a snapshot lock"));
    }
    let kept = text::bytes(moved.skipped_bytes);
    let reason = match (moved.skipped_bytes, moved.damage.as_str()) {
        (0, _) => return Ok(()),
        _ if moved.lacks_keys => format!("the nodes lack the keys of some of the {kept} that are left: run this again"),
        (_, "") => format!("{kept} are not in a backup yet: run `holdfast backup run` first"),
        (_, damage) => format!("{kept} have no intact backup ({damage}): run `holdfast repo verify` first"),
    };
    Err(CliError::NotTiered { path, reason })
}
