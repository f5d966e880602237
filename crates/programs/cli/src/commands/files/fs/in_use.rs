//! `holdfast fs open`, `leases` and `locks`: who is using which files.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use clap::Args;
use client::{FilePath, NamedLock, printable};
use serde_json::{Value, json};
use types::{Lock, LockKind, LockRange};
use wire::v1;

use super::{for_each_path, path, resolve};
use crate::commands::cluster::file_audit::{actor_cells, actor_value};
use crate::ui::{Row, row, text};
use crate::{CliError, Invocation, Result};

/// Arguments of `fs open`.
#[derive(Debug, Args)]
pub struct OpenArguments {
    /// Only this file, or those beneath this directory, by its path from the cluster's root
    path: Option<OsString>,
    /// End the session or SMB connection with this ID, which closes all of its files and releases its locks
    #[arg(long, value_name = "ID")]
    close: Option<String>,
}

pub async fn open(arguments: OpenArguments, invocation: &mut Invocation) -> Result<()> {
    let top = path(&arguments.path.unwrap_or_else(|| "/".into()))?;
    let client = invocation.connect().await?;
    if let Some(id) = arguments.close {
        client.close_open_file(v1::CloseOpenFileRequest { id: id.clone() }).await?;
        return invocation.output.summary(format!("ended {id}, and closed its files"), &json!({ "id": id }));
    }
    let request = v1::ListOpenFilesRequest { path: top.as_bytes().to_vec().into(), local: false };
    let listing = client.open_files(request).await.map_err(CliError::at(&top))?;
    let rows = listing.files.iter().map(open_row);
    let output = &mut invocation.output;
    output.table(&["ID", "USER", "ADDRESS", "PROTOCOL", "MODE", "LOCKED", "PATH", "CLIENT"], rows)?;
    if listing.files.iter().any(|file| file.mode == "lease") {
        output.line("a mount with a lease may have files open that are not listed: name a file to be sure")?;
    }
    if listing.truncated {
        output.warn(format!("only {} files are listed: name a directory", listing.files.len()));
    }
    for node in &listing.unreachable_nodes {
        output.warn(format!("left out the SMB clients of node {node}, which did not list them"));
    }
    Ok(())
}

fn open_row(file: &v1::OpenFile) -> Row {
    let actor = file.actor.clone().unwrap_or_default();
    let [user, address, protocol] = actor_cells(&actor);
    let v1::OpenFile { id, path, mode, locked, label, .. } = file;
    let cells =
        row![id, user, address, protocol, mode, text::yes_no(*locked), printable(path), printable(label.as_bytes())];
    let fields = json!({ "id": id, "path": text::name(path), "mode": mode, "locked": locked, "label": label });
    (cells, text::merged(fields, actor_value(&actor)))
}

/// Arguments of `fs leases`.
#[derive(Debug, Args)]
pub struct LeasesArguments {
    /// Only this directory and those beneath it, by its path from the cluster's root
    path: Option<OsString>,
}

pub async fn leases(arguments: LeasesArguments, invocation: &mut Invocation) -> Result<()> {
    let mut leases = invocation.connect().await?.leases().await?;
    if let Some(path) = arguments.path {
        // Resolving the path would recall the leases along it.
        let path = Path::new("/").join(path);
        leases.retain(|lease| Path::new(OsStr::from_bytes(&lease.path)).starts_with(&path));
    }
    leases.sort_by(|one, other| one.path.cmp(&other.path));
    let rows = leases.iter().map(lease_row);
    invocation.output.table(&["PATH", "MODE", "RECALLED", "SESSION", "USER", "ADDRESS", "CLIENT"], rows)
}

fn lease_row(lease: &v1::Lease) -> Row {
    let mode = if lease.mode() == v1::LeaseMode::Exclusive { "exclusive" } else { "shared" };
    let [user, address, label] = [&lease.user, &lease.address, &lease.label].map(|text| printable(text.as_bytes()));
    let address = text::or_dash(text::non_empty(&address));
    let cells = row![printable(&lease.path), mode, text::yes_no(lease.recalled), lease.session, user, address, label];
    let value = json!({
        "path": text::name(&lease.path),
        "lin": lease.directory,
        "mode": mode,
        "recalled": lease.recalled,
        "session": lease.session,
        "user": lease.user,
        "address": text::non_empty(&lease.address),
        "label": lease.label,
    });
    (cells, value)
}

/// Arguments of `fs locks`.
#[derive(Debug, Args)]
pub struct LocksArguments {
    /// Files or directories
    #[arg(required = true)]
    paths: Vec<OsString>,
}

pub async fn locks(arguments: LocksArguments, invocation: &mut Invocation) -> Result<()> {
    let client = invocation.connect().await?;
    let mut rows = Vec::new();
    let done = for_each_path(&arguments.paths, invocation.output.format(), async |text| {
        let (path, lin) = resolve(&client, text, None).await?;
        let locks = client.locks(lin).await.map_err(CliError::at(&path))?;
        rows.extend(locks.iter().map(|lock| (lock_cells(&path, lock), lock_value(&path, lock))));
        Ok(())
    })
    .await;
    invocation.output.table(&["PATH", "KIND", "MODE", "RANGE", "SESSION", "OWNER", "CLIENT"], rows)?;
    done
}

const fn kind(kind: LockKind) -> &'static str {
    match kind {
        LockKind::Range => "range",
        LockKind::Whole => "whole-file",
    }
}

/// Returns the exclusive end offset, or `None` if the lock extends to the end of the file.
fn end(range: LockRange) -> Option<u64> {
    (range.end < LockRange::ALL.end).then_some(range.end)
}

fn lock_cells(path: &FilePath, named: &NamedLock) -> Vec<String> {
    let Lock { kind: lock_kind, owner, range, mode } = named.held.lock;
    let last = end(range).map_or_else(String::new, |end| end.saturating_sub(1).to_string());
    row![path, kind(lock_kind), mode, format!("{}-{last}", range.start), named.held.session, owner, named.label]
}

fn lock_value(path: &FilePath, named: &NamedLock) -> Value {
    let Lock { kind: lock_kind, owner, range, mode } = named.held.lock;
    json!({
        "path": text::name(path.as_bytes()),
        "kind": kind(lock_kind),
        "mode": mode.to_string(),
        "start": range.start,
        "end": end(range),
        "session": named.held.session,
        "owner": owner,
        "label": named.label,
    })
}

#[cfg(test)]
mod tests {
    use types::{HeldLock, LockMode, SessionId};

    use super::*;

    fn named(kind: LockKind, range: LockRange) -> NamedLock {
        let lock = Lock { kind, owner: 7, range, mode: LockMode::Shared };
        NamedLock { held: HeldLock { session: SessionId(12), lock }, label: "gateway".into() }
    }

    #[test]
    fn lock_range_is_inclusive_or_open_ended() {
        let path = FilePath::new("/a").unwrap();
        let range = named(LockKind::Range, LockRange { start: 10, end: 20 });
        assert_eq!(lock_cells(&path, &range), ["/a", "range", "shared", "10-19", "12", "7", "gateway"]);
        assert_eq!(lock_value(&path, &range)["end"], 20);
        let whole = named(LockKind::Whole, LockRange::ALL);
        assert_eq!(lock_cells(&path, &whole)[1..4], ["whole-file", "shared", "0-"]);
        assert_eq!(lock_value(&path, &whole)["end"], Value::Null);
    }
}
