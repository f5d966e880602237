//! Streams large files to the cluster.

use std::path::PathBuf;

use client::{ClientError, FileWriter, Session};
use runtime::{Shutdown, Tasks};
use types::{Attributes, Create};

use crate::error::CliError;
use crate::transfer::local::source::{self, Pieces};
use crate::ui::progress::Progress;

/// Uploads a file. On error or shutdown, the partial file is discarded.
pub async fn copy(
    session: &Session,
    tasks: &Tasks,
    path: PathBuf,
    target: Create,
    progress: &Progress,
) -> Result<Attributes, CliError> {
    let size = target.inode.size;
    let mut writer = session.write_file(target);
    let mut pieces = source::read_large(tasks, path, size);
    let written = write_all(&mut writer, &mut pieces, &tasks.shutdown(), progress).await;
    if let Err(error) = written {
        writer.abandon().await;
        return Err(error);
    }
    writer.extend_to(size);
    Ok(writer.finish().await?)
}

/// Writes all pieces from the stream.
pub async fn write_all(
    writer: &mut FileWriter,
    pieces: &mut Pieces,
    shutdown: &Shutdown,
    progress: &Progress,
) -> Result<(), CliError> {
    while let Some(piece) = shutdown.unless_cancelled(pieces.recv()).await.ok_or(ClientError::Interrupted)? {
        let piece = piece?;
        writer.write(piece.offset, &piece.bytes).await?;
        progress.add_bytes(piece.bytes.len() as u64);
    }
    Ok(())
}
