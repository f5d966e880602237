//! Streaming creation of a file of any size.
//!
//! Data is chunked as it arrives and stored in batches of about 8 MiB, several at a time. The file appears atomically
//! under its name: in one change if it has few extents, otherwise by building it under a temporary name and renaming
//! it. A crash leaves only orphaned blocks or a `.holdfast-put-*` file.
//!
//! If a placement group changes before its extents are published, the source data is no longer in memory, so the blocks
//! are read back from the cluster and stored again.

use std::collections::VecDeque;
use std::mem;

use block::{Chunker, ChunkerOptions};
use bytes::Bytes;
use types::{Attributes, Change, Content, Create, INLINE_LENGTH_MAX};

use crate::blocks::publish::Unpublished;
use crate::blocks::put::PlainBlock;
use crate::file::small::{SMALL_FILE_LENGTH_MAX, inline_content};
use crate::file::temporary::TemporaryFile;
use crate::{Pending, Piece, PlacementKey, Result, Session, attributes_of};

/// The uncompressed bytes per batch.
const PUT_LENGTH: usize = 8 << 20;
/// The maximum number of chunks per batch. Sparse files can produce many tiny chunks.
const PUT_PIECES: usize = 1024;
/// Each batch in flight holds both its uncompressed and its encoded bytes in memory.
const PUTS_IN_FLIGHT: usize = 4;
/// The number of extents published per change, at about 100 bytes each.
const EXTENTS_PER_CHANGE: usize = 2048;

const WRITE: &str = "write the file";

/// Creates a file from a stream. Call [`FileWriter::write`] repeatedly, then [`FileWriter::finish`] or
/// [`FileWriter::abandon`].
pub struct FileWriter {
    session: Session,
    target: Create,
    /// The end of the last write.
    position: u64,
    size: u64,
    /// Boxed because it contains a 4 KiB table.
    chunker: Box<Chunker>,
    /// The file offset of the next chunk.
    chunk_offset: u64,
    pieces: Vec<Piece>,
    pieces_length: usize,
    puts: VecDeque<Pending<Result<Vec<Unpublished>>>>,
    extents: Vec<Unpublished>,
    /// The temporary file, once one is needed.
    temporary: Option<TemporaryFile>,
    /// Whether the whole file turned out to be small before any block was stored, so it is placed with its directory.
    is_small: bool,
}

impl Session {
    /// Starts writing a new file. The content and size in `target` are replaced by what is written.
    pub fn write_file(&self, target: Create) -> FileWriter {
        FileWriter {
            session: self.clone(),
            target,
            position: 0,
            size: 0,
            chunker: new_chunker(self),
            chunk_offset: 0,
            pieces: Vec::new(),
            pieces_length: 0,
            puts: VecDeque::new(),
            extents: Vec::new(),
            temporary: None,
            is_small: false,
        }
    }
}

impl FileWriter {
    /// Writes bytes at or after the end of the previous write. A gap becomes a hole.
    ///
    /// # Errors
    /// Fails if earlier data could not be stored.
    pub async fn write(&mut self, offset: u64, bytes: &[u8]) -> Result<()> {
        if offset != self.position {
            self.flush_chunker();
            (self.position, self.chunk_offset) = (offset, offset);
        }
        self.position += bytes.len() as u64;
        self.size = self.size.max(self.position);
        let chunks = self.chunker.push(bytes);
        self.buffer(chunks);
        if self.pieces_length >= PUT_LENGTH || self.pieces.len() >= PUT_PIECES {
            self.put().await?;
        }
        Ok(())
    }

    /// Extends the file to at least `size` bytes, which allows it to end with a hole.
    pub fn extend_to(&mut self, size: u64) {
        self.size = self.size.max(size);
    }

    /// Publishes the file under its name.
    ///
    /// # Errors
    /// Fails if blocks could not be stored or the cluster rejects the file, in which case it is not created.
    pub async fn finish(mut self) -> Result<Attributes> {
        let finished = self.finish_inner().await;
        if finished.is_err() {
            self.abandon().await;
        }
        finished
    }

    /// Discards the file, including any temporary file.
    pub async fn abandon(mut self) {
        if let Some(temporary) = self.temporary.take() {
            temporary.remove().await;
        }
        let session = self.session.clone();
        // This abandons the unpublished blocks.
        drop(self);
        session.release_abandoned();
        session.report_published().await;
    }

    async fn finish_inner(&mut self) -> Result<Attributes> {
        self.flush_chunker();
        let untouched = self.puts.is_empty() && self.extents.is_empty() && self.temporary.is_none();
        if untouched && self.size <= INLINE_LENGTH_MAX as u64 {
            let content = inline_content(&self.pieces, self.size);
            return attributes_of(WRITE, self.session.execute_one(WRITE, self.create(content)).await?);
        }
        self.is_small = untouched && self.size < SMALL_FILE_LENGTH_MAX;
        if !self.pieces.is_empty() {
            self.put().await?;
        }
        while !self.puts.is_empty() {
            self.collect().await?;
        }
        if self.temporary.is_some() {
            self.publish_step().await?;
        }
        if let Some(temporary) = &self.temporary {
            let attributes = temporary.commit(self.size).await?;
            self.temporary = None;
            return Ok(attributes);
        }
        let extents = mem::take(&mut self.extents);
        let create = |new: Vec<_>| self.create(if new.is_empty() { Content::Empty } else { Content::Extents(new) });
        attributes_of(WRITE, self.session.publish(WRITE, extents, create, |offset| self.key(offset)).await?)
    }

    /// Flushes the chunker at a hole or at the end of the file.
    fn flush_chunker(&mut self) {
        let fresh = new_chunker(&self.session);
        let chunks = mem::replace(&mut self.chunker, fresh).finish();
        self.buffer(chunks);
    }

    fn buffer(&mut self, chunks: Vec<Bytes>) {
        for bytes in chunks {
            self.pieces_length += bytes.len();
            let offset = self.chunk_offset;
            self.chunk_offset += bytes.len() as u64;
            self.pieces.push(Piece { offset, bytes });
        }
    }

    /// Starts storing the buffered chunks, first waiting for a batch if too many are in flight.
    async fn put(&mut self) -> Result<()> {
        if self.puts.len() >= PUTS_IN_FLIGHT {
            self.collect().await?;
        }
        self.pieces_length = 0;
        let pieces = mem::take(&mut self.pieces);
        let block = |Piece { offset, bytes }| PlainBlock { offset, key: self.key(offset), plain: bytes };
        let blocks = pieces.into_iter().map(block).collect();
        let session = self.session.clone();
        let put = async move { session.put_blocks(blocks).await };
        self.puts.push_back(Pending::start(&self.session.client().shared.tasks, "put blocks", put));
        Ok(())
    }

    fn key(&self, offset: u64) -> PlacementKey {
        match self.is_small {
            true => PlacementKey::of_directory(self.target.parent),
            false => PlacementKey::of_range(self.target.parent, &self.target.name, offset),
        }
    }

    /// Waits for the oldest batch, and publishes to the temporary file once enough extents have accumulated.
    async fn collect(&mut self) -> Result<()> {
        let Some(put) = self.puts.pop_front() else { return Ok(()) };
        self.extents.extend(put.finish().await??);
        if self.extents.len() >= EXTENTS_PER_CHANGE {
            self.publish_step().await?;
        }
        Ok(())
    }

    fn create(&self, content: Content) -> Change {
        let mut target = self.target.clone();
        (target.inode.content, target.inode.size) = (content, self.size);
        Change::Create(target)
    }

    /// Publishes the accumulated extents to the temporary file, creating it if necessary.
    async fn publish_step(&mut self) -> Result<()> {
        let lin = match &self.temporary {
            Some(temporary) => temporary.lin,
            None => self.temporary.insert(TemporaryFile::create(&self.session, &self.target).await?).lin,
        };
        let extents = mem::take(&mut self.extents);
        if !extents.is_empty() {
            let write = |new| Change::Write { lin, content: Content::Extents(new), mtime: None };
            self.session.publish(WRITE, extents, write, |offset| self.key(offset)).await?;
        }
        Ok(())
    }
}

fn new_chunker(session: &Session) -> Box<Chunker> {
    Box::new(Chunker::new(ChunkerOptions { seed: session.gear_seed() }))
}
