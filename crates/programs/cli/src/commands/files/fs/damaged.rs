//! `holdfast fs damaged`: lists the files with lost blocks, and gives those blocks up.

use clap::Args;
use client::{Client, printable};
use serde::Serialize;
use serde_json::{Value, json};
use wire::v1;

use crate::ui::{Output, text};
use crate::{CliError, Invocation, Result};

/// Arguments of `fs damaged`.
#[derive(Debug, Args)]
pub struct Arguments {
    /// Give up all lost blocks, which ends their alert unless a backup has data of a current file
    #[arg(long)]
    accept_loss: bool,
    /// Also list the files that cannot be read while a disk has failed or a node is down
    #[arg(long, conflicts_with = "accept_loss")]
    offline: bool,
}

#[derive(Default, Serialize)]
struct Totals {
    files: u64,
    /// The files with blocks that have not been given up.
    unresolved_files: u64,
    given_up_blocks: u64,
    kept_blocks: u64,
}

pub async fn run(arguments: Arguments, invocation: &mut Invocation) -> Result<()> {
    let client = invocation.connect().await?;
    let output = &mut invocation.output;
    let mut totals = Totals::default();
    if arguments.accept_loss {
        Box::pin(give_up(&client, &mut totals)).await?;
    }
    Box::pin(list(&client, arguments.offline, &mut totals, output)).await?;
    output.result(totals.summary(arguments.offline), &json!(totals))?;
    if totals.unresolved_files == 0 { Ok(()) } else { Err(CliError::DamageFound { findings: totals.unresolved_files }) }
}

async fn give_up(client: &Client, totals: &mut Totals) -> Result<()> {
    let mut page_token = String::new();
    loop {
        let page = client.accept_loss(v1::AcceptLossRequest { page_token }).await?;
        totals.given_up_blocks += page.given_up_blocks;
        totals.kept_blocks += page.kept_blocks;
        page_token = page.next_page_token;
        if page_token.is_empty() {
            return Ok(());
        }
    }
}

async fn list(client: &Client, offline: bool, totals: &mut Totals, output: &mut Output) -> Result<()> {
    let mut page_token = String::new();
    loop {
        let page = client.lost_files(v1::ListLostFilesRequest { page_token, offline }).await?;
        for file in &page.files {
            totals.files += 1;
            totals.unresolved_files += u64::from(file.lost_blocks > 0);
            output.result(line(file), &value(file))?;
        }
        page_token = page.next_page_token;
        if page_token.is_empty() {
            return Ok(());
        }
    }
}

impl Totals {
    fn summary(&self, offline: bool) -> String {
        let advice = match (self.files, self.unresolved_files, self.kept_blocks) {
            (0, ..) => {
                return "no file is known to have lost blocks; `holdfast pool scrub` checks all blocks".to_owned();
            }
            (_, 0, _) => "their lost blocks have been given up: `holdfast repo heal` restores those that a backup has",
            _ if offline => "bring back the nodes or disks that are down, or restore these files from a backup",
            (_, _, 0) => {
                "first bring back any node or disk that may have their blocks, or heal them with `holdfast repo heal`; \
                 --accept-loss gives up the rest, of which a disk that returns later may bring back only a part"
            }
            _ => "some blocks were kept because a node has them after all: wait for their repair",
        };
        format!("{}; {advice}", text::plural(self.files, "damaged file"))
    }
}

fn line(file: &v1::LostFile) -> String {
    let blocks = |count: u64, state: &str| (count > 0).then(|| format!("{} {state}", text::plural(count, "block")));
    let counts: Vec<_> =
        blocks(file.lost_blocks, "lost").into_iter().chain(blocks(file.given_up_blocks, "given up")).collect();
    format!("{}: {} in {}; {}", printable(&file.path), counts.join(" and "), versions(file), backups(file))
}

fn versions(file: &v1::LostFile) -> String {
    let current = file.current.then(|| "the current version".to_owned());
    let named = file.snapshots.iter().map(|name| format!("snapshot {}", printable(name.as_bytes())));
    let unnamed = file.snapshots_total.saturating_sub(file.snapshots.len() as u64);
    let unnamed = (unnamed > 0).then(|| text::plural(unnamed, "older snapshot"));
    current.into_iter().chain(named).chain(unnamed).collect::<Vec<_>>().join(", ")
}

fn backups(file: &v1::LostFile) -> String {
    let copy = |copy: &v1::LostFileCopy| match copy.backup {
        Some(number) => format!("backup {number} of policy {} at site {} has the data", copy.policy, copy.site),
        None => format!("an older backup or a journal at site {} has the data", copy.site),
    };
    let unchecked = file.unchecked_sites.iter().map(|site| format!("site {site} cannot be read"));
    let parts: Vec<_> = file.copies.iter().map(copy).chain(unchecked).collect();
    if parts.is_empty() { "no backup has all the data".to_owned() } else { parts.join("; ") }
}

fn value(file: &v1::LostFile) -> Value {
    let copy = |copy: &v1::LostFileCopy| {
        let policy = copy.backup.is_some().then_some(&copy.policy);
        json!({ "site": copy.site, "policy": policy, "backup": copy.backup })
    };
    json!({
        "path": text::name(&file.path),
        "lin": file.lin,
        "current": file.current,
        "snapshots": file.snapshots,
        "snapshots_total": file.snapshots_total,
        "lost_blocks": file.lost_blocks,
        "given_up_blocks": file.given_up_blocks,
        "backups": file.copies.iter().map(copy).collect::<Vec<_>>(),
        "unchecked_sites": file.unchecked_sites,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_puts_returning_disks_before_giving_up() {
        let summary = Totals { files: 2, unresolved_files: 2, ..Totals::default() }.summary(false);
        let (before, after) = summary.split_once("--accept-loss").unwrap();
        assert!(before.contains("bring back any node or disk"), "{summary}");
        assert!(after.contains("only a part"), "{summary}");
    }
}
