use std::ffi::OsString;

use clap::Args;
use client::{FilePath, NamedLock};
use serde_json::{Value, json};
use types::{Lock, LockKind, LockRange};

use super::{for_each_path, resolve};
use crate::error::{CliError, Result};
use crate::invocation::Invocation;
use crate::ui::text;

/// Arguments of `fs locks`.
#[derive(Debug, Args)]
pub struct Arguments {
    /// Files or directories
    #[arg(required = true)]
    paths: Vec<OsString>,
}

pub async fn run(arguments: Arguments, invocation: &mut Invocation) -> Result<()> {
    let client = invocation.connect().await?;
    let mut rows = Vec::new();
    let done = for_each_path(&arguments.paths, invocation.output.format(), async |text| {
        let (path, lin) = resolve(&client, text, None).await?;
        let locks = client.locks(lin).await.map_err(CliError::at(&path))?;
        rows.extend(locks.iter().map(|lock| (cells(&path, lock), value(&path, lock))));
        Ok(())
    })
    .await;
    invocation.output.table(&["PATH", "KIND", "MODE", "RANGE", "SESSION", "OWNER", "CLIENT"], &rows)?;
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

fn cells(path: &FilePath, named: &NamedLock) -> Vec<String> {
    let Lock { kind: lock_kind, owner, range, mode } = named.held.lock;
    let last = end(range).map_or_else(String::new, |end| end.saturating_sub(1).to_string());
    vec![
        path.to_string(),
        kind(lock_kind).to_owned(),
        mode.to_string(),
        format!("{}-{last}", range.start),
        named.held.session.to_string(),
        owner.to_string(),
        named.label.clone(),
    ]
}

fn value(path: &FilePath, named: &NamedLock) -> Value {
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
        assert_eq!(cells(&path, &range), ["/a", "range", "shared", "10-19", "12", "7", "gateway"]);
        assert_eq!(value(&path, &range)["end"], 20);
        let whole = named(LockKind::Whole, LockRange::ALL);
        assert_eq!(cells(&path, &whole)[1..4], ["whole-file", "shared", "0-"]);
        assert_eq!(value(&path, &whole)["end"], Value::Null);
    }
}
