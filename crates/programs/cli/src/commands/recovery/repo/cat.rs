//! `holdfast repo cat`: writes files of a backup to standard output.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

use clap::Args;
use client::printable;
use repo::Backup;
use restore::browse::{BlockCache, FileReader};
use types::{FileKind, Lin};

use super::ls::lookup;
use super::open::BackupOptions;
use crate::commands::recovery::thaw::ArchivedJournal;
use crate::error::{CliError, Result};
use crate::invocation::Invocation;
use crate::ui::text;

/// Bytes per read.
const READ_LENGTH: u64 = 1 << 20;

/// Arguments of `repo cat`.
#[derive(Debug, Args)]
pub struct Arguments {
    #[command(flatten)]
    source: BackupOptions,
    /// Files to print, by their paths in the cluster
    #[arg(required = true)]
    paths: Vec<OsString>,
    /// Start at this offset in each file, such as 4096 or 1MiB
    #[arg(long, value_name = "BYTES", default_value_t = 0, value_parser = text::parse_bytes)]
    offset: u64,
    /// Print at most this many bytes of each file
    #[arg(long, value_name = "BYTES", value_parser = text::parse_bytes)]
    length: Option<u64>,
}

impl Arguments {
    pub async fn run(self, invocation: &mut Invocation) -> Result<()> {
        let backup = self.source.open(ArchivedJournal::Fail, &invocation.output).await?.backup;
        let cache = BlockCache::new(invocation.tasks.clone());
        for path in &self.paths {
            let at = |source: CliError| CliError::At { path: printable(path.as_bytes()), source: Box::new(source) };
            let (lin, size) = find_file(&backup, path.as_bytes()).await?;
            // Ending the file at the end of the range keeps the read-ahead within it.
            let end = self.offset.saturating_add(self.length.unwrap_or(u64::MAX)).min(size);
            let reader = FileReader::open(&backup, lin, end, &cache).map_err(|error| at(error.into()))?;
            for offset in (self.offset..end).step_by(READ_LENGTH as usize) {
                let bytes = reader.read(offset, READ_LENGTH as u32).await.map_err(|error| at(error.into()))?;
                invocation.output.bytes(&bytes)?;
            }
        }
        Ok(())
    }
}

/// Returns the LIN and size of a regular file.
async fn find_file(backup: &Backup, path: &[u8]) -> Result<(Lin, u64)> {
    let lin = lookup(backup, path).await?;
    let damaged = || repo::RepoError::Damaged { name: printable(path), reason: "its inode is missing" };
    let inode = backup.inode(lin).await?.and_then(|row| row.inode).ok_or_else(damaged)?;
    let kind = match inode.kind {
        FileKind::File => return Ok((lin, inode.size)),
        FileKind::Symlink => format!("symbolic link to {}", printable(&inode.target)),
        kind => text::kind(kind).to_owned(),
    };
    Err(CliError::usage(format!("{} is a {kind}", printable(path))))
}
