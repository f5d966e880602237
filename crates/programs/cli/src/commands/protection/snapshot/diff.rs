//! `holdfast snapshot diff`.

use std::mem;
use std::pin::pin;

use client::Client;
use futures::TryStreamExt as _;
use serde_json::json;
use types::{FileKind, Snapshot};
use wire::{Numbered as _, v1};

use crate::error::CliError;
use crate::ui::output::Output;
use crate::ui::text;

/// Prints one line or JSON object for each path, as the cluster finds them.
pub async fn run(client: &Client, from: &Snapshot, to: &Snapshot, output: &mut Output) -> Result<(), CliError> {
    let is_reversed = from.revision > to.revision;
    let (older, newer) = if is_reversed { (to, from) } else { (from, to) };
    let mut pages = pin!(client.diff_snapshots(older.id, newer.id).await?);
    while let Some(changes) = pages.try_next().await? {
        for mut change in changes {
            if is_reversed {
                mem::swap(&mut change.old_path, &mut change.new_path);
            }
            print(&change, output)?;
        }
    }
    Ok(())
}

fn print(change: &v1::PathChange, output: &mut Output) -> Result<(), CliError> {
    let old = &change.old_path[..];
    let new = &change.new_path[..];
    let (symbol, verb, path, renamed_from) = match (old, new) {
        ([], _) => ('+', "added", new, None),
        (_, []) => ('-', "removed", old, None),
        _ if old == new => ('M', "modified", new, None),
        _ => ('R', "renamed", new, Some(old)),
    };
    let source = renamed_from.map(|old| format!("{} -> ", printable(old))).unwrap_or_default();
    let value = json!({
        "change": verb,
        "path": text::name(path),
        "old_path": renamed_from.map(text::name),
        "type": FileKind::from_number("kind", change.kind).ok().map(text::kind),
        "inode": change.lin,
    });
    output.result(format_args!("{symbol} {source}{}", printable(path)), &value)
}

fn printable(path: &[u8]) -> String {
    let escape = |c: char| if c.is_control() { c.escape_default().to_string() } else { c.to_string() };
    String::from_utf8_lossy(path).chars().map(escape).collect()
}
