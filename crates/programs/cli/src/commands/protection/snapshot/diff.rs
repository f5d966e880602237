//! `holdfast snapshot diff`.

use std::mem;
use std::pin::pin;

use client::{Client, printable};
use futures::TryStreamExt as _;
use serde_json::json;
use types::{FileKind, Snapshot};
use wire::{Numbered as _, v1};

use crate::error::Result;
use crate::ui::output::Output;
use crate::ui::text;

/// Prints one line or JSON object for each path, as the cluster finds them.
pub async fn run(client: &Client, from: &Snapshot, to: &Snapshot, output: &mut Output) -> Result<()> {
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

fn print(change: &v1::PathChange, output: &mut Output) -> Result<()> {
    let old = &change.old_path[..];
    let new = &change.new_path[..];
    let (symbol, verb, path, renamed_from) = match (old, new) {
        ([], _) => ('+', "added", new, None),
        (_, []) => ('-', "removed", old, None),
        _ if old == new => ('M', "modified", new, None),
        _ => ('R', "renamed", new, Some(old)),
    };
    let value = json!({
        "change": verb,
        "path": text::name(path),
        "old_path": renamed_from.map(text::name),
        "type": FileKind::from_number("kind", change.kind).ok().map(text::kind),
        "inode": change.lin,
    });
    output.result(line(symbol, renamed_from, path), &value)
}

/// Formats a change as a line of text. Any user can choose the names, so they are escaped.
fn line(symbol: char, renamed_from: Option<&[u8]>, path: &[u8]) -> String {
    let source = renamed_from.map(|old| format!("{} -> ", printable(old))).unwrap_or_default();
    format!("{symbol} {source}{}", printable(path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bidirectional_and_control_characters_are_escaped() {
        assert_eq!(line('+', None, "/caf\u{e9}".as_bytes()), "+ /caf\u{e9}");
        let renamed = line('R', Some("/a\u{202e}b\n".as_bytes()), "/c\u{2066}".as_bytes());
        assert_eq!(renamed, r"R /a\xe2\x80\xaeb\n -> /c\xe2\x81\xa6");
    }
}
