//! `snapshot restore`: puts a file or tree of a snapshot back into the file system.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;

use clap::Args;
use client::FilePath;

use crate::commands::cluster::job;
use crate::error::Result;
use crate::invocation::Invocation;

/// Arguments of `snapshot restore`.
#[derive(Debug, Args)]
pub struct Arguments {
    /// Snapshot name
    name: String,
    /// File or directory in the snapshot
    path: OsString,
    /// Restore as this path, which must not exist [default: the original path]
    #[arg(long, value_name = "PATH")]
    to: Option<OsString>,
    /// Return as soon as the job has started
    #[arg(long)]
    detach: bool,
}

pub async fn run(Arguments { name, path, to, detach }: Arguments, invocation: &mut Invocation) -> Result<()> {
    let parse = |path: &OsStr| FilePath::new(path.as_bytes().to_vec());
    let source = parse(&path)?;
    let destination = parse(to.as_ref().unwrap_or(&path))?;
    let client = invocation.connect().await?;
    let snapshot = client.get_snapshot(&name).await?.id;
    let started = Box::pin(client.start_snapshot_restore(snapshot, &source, &destination)).await?;
    Box::pin(job::follow(&started, detach, &client, &mut invocation.output)).await
}
