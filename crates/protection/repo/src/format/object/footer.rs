//! Object footers. Rows are stored in separately encrypted pages, so a merge holds only one page per object.

use std::collections::VecDeque;

use bytes::Bytes;
use runtime::buffers::Buffer;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use types::{RepositoryId, XATTR_NAME_LENGTH_MAX, XATTR_VALUE_LENGTH_MAX, XATTRS_MAX, encoding};

use super::reader::ObjectReader;
use crate::format::keys::{Sealer, WriterKeys, derive};
use crate::names::Writer;
use crate::requests::slice_of_tail;
use crate::tables::rows::Row;
use crate::{Decoded, RepoError, Result, Table};

/// A page is closed once its plaintext reaches this many bytes.
const PAGE_LENGTH: usize = 64 << 10;
/// Maximum encoded size of one inode's extended attributes, including length prefixes.
const XATTRS_LENGTH_MAX: usize = XATTRS_MAX * (XATTR_NAME_LENGTH_MAX + XATTR_VALUE_LENGTH_MAX + 2 + 3);
/// Maximum plaintext size of a page or directory: an almost full page plus the largest row. That is an inode with
/// maximal extended attributes, whose other fields fit in one page.
const PAGE_LENGTH_MAX: usize = XATTRS_LENGTH_MAX + 2 * PAGE_LENGTH;
/// Every row takes at least one byte.
const PAGE_ROWS_MAX: usize = PAGE_LENGTH;
const ZSTD_LEVEL: i32 = 3;
/// Nonce index of the directory. Pages count from 0.
pub const DIRECTORY_NONCE: u32 = u32::MAX;

/// Encrypts and decrypts one object's footer. The key is derived from the metadata key, the object name and a random
/// salt, so nonces need only be unique within the footer.
pub struct FooterKey {
    sealer: Sealer,
    repository: RepositoryId,
}

impl FooterKey {
    pub fn new(keys: &WriterKeys, repository: RepositoryId, salt: &[u8; 16], name: &str) -> Self {
        let key = derive(&keys.metadata, salt, "holdfast repository object footer v1", name);
        Self { sealer: Sealer::new(&key), repository }
    }

    fn nonce(index: u32) -> [u8; 12] {
        let [a, b, c, d] = index.to_be_bytes();
        [0, 0, 0, 0, 0, 0, 0, 0, a, b, c, d]
    }

    pub fn seal(&self, index: u32, plain: &[u8]) -> Vec<u8> {
        let mut bytes = zstd::bulk::compress(plain, ZSTD_LEVEL).expect("in-memory zstd compression cannot fail");
        self.sealer.seal(Self::nonce(index), self.repository.0.as_bytes(), &mut bytes);
        bytes
    }

    fn open(&self, index: u32, sealed: &[u8], length_max: usize) -> Decoded<Vec<u8>> {
        let mut bytes = sealed.to_vec();
        let opened = self.sealer.open(Self::nonce(index), self.repository.0.as_bytes(), &mut bytes);
        opened.map_err(|_| "footer authentication failed (modified data or wrong metadata key)")?;
        if length_max > PAGE_LENGTH_MAX {
            return Err("footer page is larger than the format allows");
        }
        zstd::bulk::decompress(&bytes, length_max).map_err(|_| "footer decompression failed")
    }

    /// Seals the directory, prefixed with its plaintext length in the clear. The error names the exceeded limit.
    pub fn seal_directory(&self, directory: &Directory) -> Result<Vec<u8>, &'static str> {
        let plain = encoding::encode(directory);
        let length = plain_length(&plain)?.to_be_bytes();
        Ok([&length[..], &self.seal(DIRECTORY_NONCE, &plain)].concat())
    }

    pub fn open_directory(&self, sealed: &[u8]) -> Decoded<Directory> {
        let (length, sealed) = sealed.split_first_chunk().ok_or("footer directory is truncated")?;
        let length = usize::try_from(u32::from_be_bytes(*length)).map_err(|_| "footer directory is too large")?;
        let plain = self.open(DIRECTORY_NONCE, sealed, length)?;
        encoding::decode(&plain).map_err(|_| "footer directory is malformed")
    }

    pub fn open_page<R: DeserializeOwned>(&self, index: u32, page: &PagePlace, sealed: &[u8]) -> Decoded<Vec<R>> {
        let length = usize::try_from(page.plain_length).map_err(|_| "footer page is too large")?;
        let count = usize::try_from(page.rows).ok().filter(|count| *count <= PAGE_ROWS_MAX);
        let count = count.ok_or("footer page has more rows than the format allows")?;
        let plain = self.open(index, sealed, length)?;
        let mut rest = &plain[..];
        let mut rows = Vec::new();
        while rows.len() < count {
            let (row, after) = encoding::take(rest).map_err(|_| "footer row is malformed")?;
            rows.push(row);
            rest = after;
        }
        if rest.is_empty() { Ok(rows) } else { Err("footer page has more rows than the directory records") }
    }
}

/// Returns the length of a page or directory, or an error if readers would reject it.
fn plain_length(plain: &[u8]) -> Result<u32, &'static str> {
    let length = u32::try_from(plain.len()).ok().filter(|_| plain.len() <= PAGE_LENGTH_MAX);
    length.ok_or("a row cannot be larger than an inode with maximal extended attributes")
}

/// Appends sealed pages of rows to an object.
pub struct PageWriter<'a> {
    pub key: &'a FooterKey,
    pub body: &'a mut Buffer,
    pub pages: Vec<PagePlace>,
}

impl PageWriter<'_> {
    /// Writes one table's sorted rows as pages. The error names the exceeded limit.
    pub fn table<R: Row>(&mut self, rows: &[R]) -> Result<(), &'static str> {
        let mut plain = Vec::new();
        let mut count = 0;
        for row in rows {
            plain = encoding::append(row, plain);
            count += 1;
            if plain.len() >= PAGE_LENGTH {
                self.page(R::TABLE, &plain, count)?;
                (plain, count) = (Vec::new(), 0);
            }
        }
        if count > 0 { self.page(R::TABLE, &plain, count) } else { Ok(()) }
    }

    fn page(&mut self, table: Table, plain: &[u8], rows: u32) -> Result<(), &'static str> {
        let plain_length = plain_length(plain)?;
        let index = u32::try_from(self.pages.len()).expect("an object has fewer than 2^32 pages");
        let sealed = self.key.seal(index, plain);
        let sealed_length = u32::try_from(sealed.len()).expect("a sealed page is smaller than 4 GiB");
        self.pages.push(PagePlace { table, offset: self.body.len() as u64, sealed_length, plain_length, rows });
        self.body.extend_from_slice(&sealed);
        Ok(())
    }
}

/// Iterates over one table's rows in an object's footer, in key order.
pub struct FooterCursor<R> {
    pub reader: ObjectReader,
    key: FooterKey,
    pages: VecDeque<(u32, PagePlace)>,
    /// Read-ahead buffer of sealed pages, starting at object offset `buffer_offset`.
    buffer: Bytes,
    buffer_offset: u64,
    read_ahead: u64,
    rows: std::vec::IntoIter<R>,
}

impl<R: Row> FooterCursor<R> {
    /// Creates a cursor. Each read fetches as many pages as fit in `read_ahead` bytes, and at least one.
    pub fn new(reader: ObjectReader, keys: &WriterKeys, directory: &Directory, read_ahead: u64) -> Self {
        let pages = (0..).zip(&directory.pages).filter(|(_, page)| page.table == R::TABLE);
        let pages = pages.map(|(index, page)| (index, *page)).collect();
        let key = reader.footer_key(keys);
        Self { reader, key, pages, buffer: Bytes::new(), buffer_offset: 0, read_ahead, rows: Vec::new().into_iter() }
    }

    pub async fn next(&mut self) -> Result<Option<R>> {
        loop {
            if let Some(row) = self.rows.next() {
                return Ok(Some(row));
            }
            let Some((index, page)) = self.pages.pop_front() else { return Ok(None) };
            let mut rows = self.rows_of(index, &page).await;
            if rows.as_ref().is_err_and(RepoError::is_damage) {
                (self.reader, self.buffer) = (self.reader.reconnected(), Bytes::new());
                rows = self.rows_of(index, &page).await;
            }
            self.rows = rows?.into_iter();
        }
    }

    async fn rows_of(&mut self, index: u32, page: &PagePlace) -> Result<Vec<R>> {
        let sealed = self.sealed(page).await?;
        self.key.open_page(index, page, &sealed).map_err(|reason| RepoError::damaged(&self.reader.name, reason))
    }

    async fn sealed(&mut self, page: &PagePlace) -> Result<Bytes> {
        if self.buffered(page).is_none() {
            let end_of = |page: &PagePlace| page.offset.saturating_add(u64::from(page.sealed_length));
            let limit = page.offset.saturating_add(self.read_ahead);
            let following = self.pages.iter().map(|(_, page)| end_of(page)).take_while(|end| *end <= limit);
            let end = following.last().unwrap_or(0).max(end_of(page));
            self.buffer = self.reader.read(page.offset..end).await?;
            self.buffer_offset = page.offset;
        }
        self.buffered(page).ok_or_else(|| RepoError::damaged(&self.reader.name, "footer page is out of bounds"))
    }

    fn buffered(&self, page: &PagePlace) -> Option<Bytes> {
        let range = page.offset..page.offset.checked_add(page.sealed_length.into())?;
        slice_of_tail(&self.buffer, self.buffer_offset + self.buffer.len() as u64, &range)
    }
}

/// The footer directory: an index of an object's slots, pages and references.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Directory {
    /// Indexed by slot number.
    pub slots: Vec<SlotPlace>,
    /// Ordered by table (as in [`Table::ALL`]), then by key.
    pub pages: Vec<PagePlace>,
    /// Other objects that rows reference by the local numbers 1, 2, …
    pub references: Vec<Writer>,
}

impl Directory {
    /// Hides the rows that describe files, and the references that only they use.
    pub fn keep_only_blocks(&mut self) {
        // A page's position is its nonce, so the others must stay in place. No cursor reads `objects` from a footer.
        for page in self.pages.iter_mut().filter(|page| page.table != Table::Blocks) {
            page.table = Table::Objects;
        }
        self.references.clear();
    }
}

/// Byte range of a sealed slot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotPlace {
    pub offset: u64,
    pub length: u32,
}

/// Location and size of a page of rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PagePlace {
    pub table: Table,
    /// Offset in the object.
    pub offset: u64,
    /// Length of the sealed page.
    pub sealed_length: u32,
    /// Length after decryption and decompression.
    pub plain_length: u32,
    pub rows: u32,
}
