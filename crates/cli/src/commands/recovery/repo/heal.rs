//! `holdfast repo heal`: restores blocks that the cluster has lost on all replicas from a repository.
//!
//! A node finds the lost blocks, and this process fetches and decrypts them, so the private key never reaches a node.
//! Blocks return under their own IDs, which heals every file, clone and snapshot that shares them and changes no metadata.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;

use bytes::Bytes;
use clap::Args;
use client::{Client, printable};
use repo::Inventory;
use serde_json::json;
use types::Extent;
use wire::v1;

use super::open::RepositoryOptions;
use crate::error::CliError;
use crate::invocation::Invocation;
use crate::ui::output::Output;
use crate::ui::text;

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
    /// Read the files of this snapshot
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

impl Arguments {
    pub async fn run(self, invocation: &mut Invocation) -> Result<(), CliError> {
        let inventory = Inventory::of(&Box::pin(self.repository.list()).await?);
        let client = invocation.connect().await?;
        let output = &mut invocation.output;
        let snapshot = match self.snapshot {
            Some(name) => {
                let found = client.snapshots().await?.into_iter().find(|snapshot| snapshot.name == name);
                Some(found.ok_or(CliError::NotFound { what: "snapshot", name })?.id.0)
            }
            None => None,
        };
        let request =
            v1::FindLostBlocksRequest { path: self.path.into_encoded_bytes().into(), snapshot, quick: self.quick };
        let mut found = client.lost_blocks(&request).await?;
        let mut batch = Vec::new();
        let mut totals = Totals::default();
        while let Some(block) = found.next().await? {
            batch.push(block);
            if batch.len() == BATCH {
                Box::pin(heal(&inventory, &client, std::mem::take(&mut batch), &mut totals, output)).await?;
            }
        }
        Box::pin(heal(&inventory, &client, batch, &mut totals, output)).await?;
        let Totals { healed, bytes, lost } = totals;
        // Nodes take some seconds to record a failed read.
        let scope = if self.quick { " among those known to be damaged; omit --quick to read all" } else { "" };
        let line = format!(
            "healed {} ({}); {lost} still lost{scope}",
            text::count(healed, "block", "blocks"),
            text::bytes(bytes)
        );
        output.result(line, &json!({ "blocks_healed": healed, "bytes_healed": bytes, "blocks_lost": lost }))?;
        if lost == 0 { Ok(()) } else { Err(CliError::DamageFound { findings: lost }) }
    }
}

/// Restores the blocks of some extents, and prints the outcome for each file.
async fn heal(
    inventory: &Inventory,
    client: &Client,
    extents: Vec<(Bytes, Extent)>,
    totals: &mut Totals,
    output: &mut Output,
) -> Result<(), CliError> {
    let digests: BTreeSet<_> = extents.iter().map(|(_, extent)| inventory.keys().keyed(&extent.digest)).collect();
    let copies = inventory.find_blocks(&digests).await?;
    let mut blocks = BTreeMap::new();
    let mut files = BTreeMap::new();
    for (path, extent) in extents {
        let id = extent.block;
        if let Entry::Vacant(outcome) = blocks.entry(id) {
            let rows = copies.get(&inventory.keys().keyed(&extent.digest)).map_or(&[][..], Vec::as_slice);
            let data = inventory.read_block(rows).await?;
            outcome.insert(data.is_some());
            match data {
                Some(data) => {
                    (totals.healed, totals.bytes) = (totals.healed + 1, totals.bytes + data.len() as u64);
                    client.restore_block(extent, data).await?;
                }
                None => totals.lost += 1,
            }
        }
        *files.entry(path).or_insert(true) &= blocks.get(&id) == Some(&true);
    }
    for (path, healed) in files {
        let outcome = if healed { "healed" } else { "not healed: the repository has no intact copy of some blocks" };
        output.result(
            format!("{}: {outcome}", printable(&path)),
            &json!({ "path": text::name(&path), "healed": healed }),
        )?;
    }
    Ok(())
}
