//! `holdfast repo heal`: restores blocks that the cluster has lost on all replicas from a repository.
//!
//! A node finds the lost blocks, and this process fetches and decrypts them, so the private key never reaches a node.
//! No extent changes, so a block heals every file, clone and snapshot that shares it, even after it has been given up.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;

use bytes::Bytes;
use clap::Args;
use client::{Client, ClientError, printable};
use repo::{BlockSearch, Inventory};
use restore::Spool;
use serde_json::json;
use types::Extent;
use wire::v1;

use super::open::RepositoryOptions;
use crate::ui::{Output, text};
use crate::{CliError, Invocation, Result};

/// Lost blocks per pass over the repository's `blocks` table.
const BATCH: usize = 100_000;

/// Arguments of `repo heal`.
#[derive(Debug, Args)]
pub struct Arguments {
    #[command(flatten)]
    repository: RepositoryOptions,
    /// File or directory in the cluster whose blocks are read
    #[arg(default_value = "/")]
    path: OsString,
    /// Read the files of this snapshot; otherwise only those blocks of snapshots are healed that are known to be lost
    #[arg(long, value_name = "NAME")]
    snapshot: Option<String>,
    /// Read only the blocks that the cluster already knows to lack a replica
    #[arg(long)]
    quick: bool,
}

#[derive(Default)]
struct Totals {
    healed: u64,
    bytes: u64,
    lost: u64,
}

/// What became of a block. A file has the greatest outcome of its blocks.
#[derive(Clone, PartialEq, PartialOrd)]
enum Outcome {
    Healed,
    NoCopy,
    /// The cluster did not store it, for this reason.
    Refused(String),
}

pub async fn run(arguments: Arguments, invocation: &mut Invocation) -> Result<()> {
    let inventory = Inventory::of(&Box::pin(arguments.repository.list()).await?);
    let mut search = BlockSearch::new(inventory, Spool::for_replay());
    let client = invocation.connect().await?;
    let output = &mut invocation.output;
    let snapshot = match arguments.snapshot {
        Some(name) => {
            let found = client.snapshots().await?.into_iter().find(|snapshot| snapshot.name == name);
            Some(found.ok_or(CliError::NotFound { what: "snapshot", name })?.id.0)
        }
        None => None,
    };
    let path = arguments.path.into_encoded_bytes().into();
    let request = v1::FindLostBlocksRequest { path, snapshot, quick: arguments.quick };
    let mut found = client.lost_blocks(&request).await?;
    let mut batch = Vec::new();
    let mut totals = Totals::default();
    while let Some(block) = found.next().await? {
        batch.push(block);
        if batch.len() == BATCH {
            Box::pin(heal(&mut search, &client, std::mem::take(&mut batch), &mut totals, output)).await?;
        }
    }
    Box::pin(heal(&mut search, &client, batch, &mut totals, output)).await?;
    let Totals { healed, bytes, lost } = totals;
    // Nodes take some seconds to record a failed read.
    let scope = if arguments.quick { " among those known to be damaged; omit --quick to read all" } else { "" };
    let line = format!("healed {} ({}); {lost} still lost{scope}", text::plural(healed, "block"), text::bytes(bytes));
    output.result(line, &json!({ "blocks_healed": healed, "bytes_healed": bytes, "blocks_lost": lost }))?;
    // A disk that is still being filled reports its new replicas only in the next pass of repair.
    if healed > 0 {
        output.line("the status and the list of damaged files may take a minute to show this")?;
    }
    if lost == 0 {
        return output.line("this does not check every replica, shard and snapshot: `holdfast pool scrub` does");
    }
    output.line("`holdfast fs damaged` lists the files and snapshots, and can give up their lost blocks")?;
    Err(CliError::DamageFound { findings: lost })
}

/// Restores the blocks of some extents, and prints the outcome for each file.
async fn heal(
    search: &mut BlockSearch,
    client: &Client,
    extents: Vec<(Bytes, Extent)>,
    totals: &mut Totals,
    output: &mut Output,
) -> Result<()> {
    let digests: BTreeSet<_> = extents.iter().map(|(_, extent)| search.keys().keyed(&extent.digest)).collect();
    let mut found = BTreeMap::new();
    search.find(digests, &mut found).await?;
    let mut blocks = BTreeMap::new();
    let mut files = BTreeMap::new();
    for (path, extent) in extents {
        let file = files.entry(path).or_insert(Outcome::Healed);
        let outcome = match blocks.entry(extent.block) {
            Entry::Occupied(known) => known.into_mut(),
            // Each further block of the file would wait for the same pool.
            Entry::Vacant(unknown) if matches!(file, Outcome::Refused(_)) => {
                totals.lost += 1;
                unknown.insert(file.clone())
            }
            Entry::Vacant(unknown) => {
                let data = match found.get(&search.keys().keyed(&extent.digest)) {
                    Some(block) => block.read().await?,
                    None => None,
                };
                unknown.insert(restore(client, extent, data, totals).await?)
            }
        };
        if *outcome > *file {
            file.clone_from(outcome);
        }
    }
    for (path, outcome) in files {
        let problem = match &outcome {
            Outcome::Healed => None,
            Outcome::NoCopy => Some("the repository has no intact copy of some blocks"),
            Outcome::Refused(reason) => Some(reason.as_str()),
        };
        let state = problem.map_or_else(|| "healed".to_owned(), |problem| format!("not healed: {problem}"));
        let value = json!({ "path": text::name(&path), "healed": problem.is_none(), "problem": problem });
        output.result(format!("{}: {state}", printable(&path)), &value)?;
    }
    Ok(())
}

/// Writes a block back. Fails only if the cluster does not answer, so that one unwritable pool holds back no other.
async fn restore(client: &Client, extent: Extent, data: Option<Bytes>, totals: &mut Totals) -> Result<Outcome> {
    let Some(data) = data else {
        totals.lost += 1;
        return Ok(Outcome::NoCopy);
    };
    let bytes = data.len() as u64;
    match client.restore_block(v1::RestoreBlockRequest { extent: Some(extent.into()), data }).await {
        Ok(_) => {
            totals.healed += 1;
            totals.bytes += bytes;
            Ok(Outcome::Healed)
        }
        Err(ClientError::Rejected { failure, .. }) => {
            totals.lost += 1;
            Ok(Outcome::Refused(failure.to_string()))
        }
        Err(error) => Err(error.into()),
    }
}
