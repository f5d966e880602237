//! Streams large files and standard input to the cluster.

use client::{ClientError, Session};
use runtime::Tasks;
use types::{Attributes, Create};

use crate::error::{CliError, Result};
use crate::transfer::local::source::Pieces;
use crate::ui::progress::Progress;

/// Writes a file from a stream. On error or shutdown, the partial file is discarded.
pub async fn write_stream(
    session: &Session,
    tasks: &Tasks,
    mut pieces: Pieces,
    target: Create,
    progress: &Progress,
) -> Result<Attributes> {
    let size = target.inode.size;
    let mut writer = session.write_file(target);
    let shutdown = tasks.shutdown();
    let write_all = async {
        while let Some(piece) = shutdown.unless_cancelled(pieces.recv()).await.ok_or(ClientError::Interrupted)? {
            let piece = piece?;
            writer.write(piece.offset, &piece.bytes).await?;
            progress.add_bytes(piece.bytes.len() as u64);
        }
        Ok::<(), CliError>(())
    };
    let written = write_all.await;
    if let Err(error) = written {
        writer.abandon().await;
        return Err(error);
    }
    writer.extend_to(size);
    Ok(writer.finish().await?)
}
