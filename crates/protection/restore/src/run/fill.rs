//! Fetches and writes a window's data.

use std::sync::Arc;

use repo::{Block, BlockRow, ExtentRecord};

use super::Restore;
use super::open_file::{OpenFile, OpenWindow, Sink};
use crate::{PathFailure, Result};

/// An extent of a window.
struct Piece {
    /// Index into the window's parts.
    part: usize,
    /// File offset in bytes.
    offset: u64,
    extent: ExtentRecord,
}

impl Restore {
    /// Fetches and writes the data of a window. Returns the files that end in it.
    pub(super) async fn fill(self: &Arc<Self>, window: OpenWindow) -> Result<Vec<OpenFile>> {
        let OpenWindow { parts, sinks, files, .. } = window;
        let mut pieces = Vec::new();
        for (part, planned) in parts.into_iter().enumerate() {
            pieces.extend(planned.extents.into_iter().map(|(offset, extent)| Piece { part, offset, extent }));
        }
        let blocks = pieces.iter().map(|piece| BlockRow::from(&piece.extent)).collect();
        let window = Arc::new((pieces, sinks));
        let shared = Arc::clone(&window);
        let restore = Arc::clone(self);
        let write = move |index: usize, block: &Block| {
            let (pieces, sinks) = &*shared;
            pieces.get(index).map_or(Ok(()), |piece| restore.write(sinks, piece, &block.plain))
        };
        let outcome = Box::pin(self.reader.read(blocks, write)).await?;
        let (pieces, sinks) = &*window;
        let mut report = self.report.lock();
        report.requests += outcome.requests;
        report.bytes_fetched += outcome.bytes_fetched;
        report.extents_recovered += outcome.recovered;
        for (error, indices) in outcome.lost {
            // The restore carries on, so that it finds every object to thaw.
            report.archived_objects.extend(error.archived_object().map(str::to_owned));
            let sinks = indices.into_iter().filter_map(|index| sinks.get(pieces.get(index)?.part));
            sinks.for_each(|sink| sink.fail(PathFailure::from(&error)));
        }
        drop(report);
        Ok(files)
    }

    fn write(&self, sinks: &[Sink], piece: &Piece, block: &[u8]) -> Result<()> {
        let Some(file) = sinks.get(piece.part) else { return Ok(()) };
        let from = piece.extent.block_offset as usize;
        let Some(bytes) = block.get(from..from.saturating_add(piece.extent.length as usize)) else {
            file.fail(PathFailure::tables("an extent ends past the end of its block"));
            return Ok(());
        };
        self.write_extent(file, bytes, piece.offset)
    }
}
