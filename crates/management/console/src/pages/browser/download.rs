//! Downloads a live file or its version in a snapshot.

use std::ops::Range;

use axum::http::{HeaderMap, Method};
use bytes::Bytes;
use client::{ClientError, FileReader, Parts};
use futures::{Stream, stream};
use types::{Attributes, SnapshotId};

use super::listing;
use super::location::{Location, Source};
use crate::{Page, PageError, PageResult};

/// A hole is sent in chunks of this many bytes.
const ZEROS_LENGTH: u64 = 1 << 20;

pub async fn download(page: Page, method: Method, headers: HeaderMap) -> PageResult {
    let location = Location::of(&page)?;
    let snapshot = snapshot_of(&location)?;
    let client = page.client().await?;
    let lin = listing::existing(&client, &location, snapshot).await?.lin;
    let inode = client.describe(lin, Parts { xattrs: false, content: true }, snapshot).await?;
    let Attributes { size, ctime, .. } = inode.attributes;
    let reader = client.read_inode(inode, snapshot)?;
    let name = location.path.components().last().unwrap_or_default();
    let version = format!("{}-{}.{}", lin.0, ctime.seconds, ctime.nanoseconds);
    Ok(web::Download { name, size, version: &version }.respond(&method, &headers, |range| bytes(reader, range)))
}

/// Returns the snapshot to read from, or `None` for the live files. The nodes cannot decrypt a backup.
pub fn snapshot_of(location: &Location) -> Result<Option<SnapshotId>, PageError> {
    match location.source {
        Source::Live => Ok(None),
        Source::Snapshot(snapshot) => Ok(Some(snapshot)),
        Source::Backup(..) => Err(PageError::invalid("Restore the file, then download it.")),
    }
}

/// Returns a range of a file.
pub fn bytes(reader: FileReader, range: Range<u64>) -> impl Stream<Item = Result<Bytes, ClientError>> {
    stream::try_unfold(Chunks { offset: range.start, hole: 0, data: None, reader: reader.within(range) }, Chunks::next)
}

/// A file's bytes, with zeros for its holes.
struct Chunks {
    reader: FileReader,
    /// Where `data`, or else `hole`, ends.
    offset: u64,
    /// The zeros that are still to be sent before `data`.
    hole: u64,
    data: Option<Bytes>,
}

impl Chunks {
    async fn next(mut self) -> Result<Option<(Bytes, Self)>, ClientError> {
        if self.hole == 0 && self.data.is_none() {
            let piece = self.reader.next().await?;
            let start = piece.as_ref().map_or(self.reader.size(), |piece| piece.offset);
            (self.hole, self.data) = (start.saturating_sub(self.offset), piece.map(|piece| piece.bytes));
            self.offset = start + self.data.as_ref().map_or(0, |data| data.len() as u64);
        }
        let zeros = self.hole.min(ZEROS_LENGTH);
        self.hole -= zeros;
        let chunk = if zeros > 0 { Some(Bytes::from(vec![0; zeros as usize])) } else { self.data.take() };
        Ok(chunk.map(|chunk| (chunk, self)))
    }
}
