//! Reading one upload object. Damage is reported only if a second read finds it too.

use std::ops::Range;

use bytes::Bytes;
use site::Site;
use types::RepositoryId;

use super::footer::{Directory, FooterKey};
use super::trailer::{STRIPE_LENGTH, Trailer};
use crate::names::{Name, Writer};
use crate::requests::{confirming_damage, slice_of_tail};
use crate::tables::rows::{ObjectNumber, ObjectRow};
use crate::{RepoError, Result, WriterKeys};

/// Stripes fetched per request by [`ObjectReader::check`].
const STRIPES_PER_READ: usize = 8;

/// An upload object whose trailer has been read and verified.
#[derive(Clone, Debug)]
pub struct ObjectReader {
    site: Site,
    writer: Writer,
    pub name: String,
    pub trailer: Trailer,
    /// The last bytes of the object, fetched together with the trailer.
    tail: Bytes,
    /// The offset in bytes from which the object is read from the copy of its footer, if any.
    copy: Option<u64>,
}

/// Reads a range of an object. From the offset `copy` on, it reads the copy of the footer instead.
async fn fetch(site: &Site, writer: Writer, copy: Option<u64>, range: Range<u64>) -> Result<Bytes> {
    let bytes = match copy.and_then(|copy| Some(range.start.checked_sub(copy)?..range.end.checked_sub(copy)?)) {
        Some(range) => site.get_range(&Name::Footer(writer).to_string(), range).await,
        None => site.get_range(&Name::Object(writer).to_string(), range).await,
    };
    bytes.map_err(|error| RepoError::missing(error, "a commit"))
}

impl ObjectReader {
    /// Reads an object's trailer. Needs no key.
    pub async fn open(site: &Site, writer: Writer, repository: RepositoryId) -> Result<Self> {
        let open = || async move {
            let size = site.size(&Name::Object(writer).to_string()).await;
            let size = size.map_err(|error| RepoError::missing(error, "a commit"))?;
            Self::open_once(site, writer, repository, size, 0, None).await
        };
        Box::pin(confirming_damage(site, open)).await
    }

    /// Opens an object of known size with one request, which also fetches `read_ahead` bytes of the footer.
    pub async fn open_sized(site: &Site, writer: Writer, id: RepositoryId, size: u64, read_ahead: u64) -> Result<Self> {
        Box::pin(confirming_damage(site, || Self::open_once(site, writer, id, size, read_ahead, None))).await
    }

    /// Like [`Self::open_sized`], without a second read. `copy` is the offset of the footer, to read it from its copy.
    pub async fn open_once(
        site: &Site,
        writer: Writer,
        repository: RepositoryId,
        size: u64,
        read_ahead: u64,
        copy: Option<u64>,
    ) -> Result<Self> {
        let name = Name::Object(writer).to_string();
        let short = || RepoError::damaged(&name, "too short to hold a trailer");
        let trailer_start = size.checked_sub(Trailer::length_for(size)).ok_or_else(short)?;
        let start = trailer_start.saturating_sub(read_ahead).max(copy.unwrap_or(0));
        let tail = fetch(site, writer, copy, start.min(trailer_start)..size).await?;
        let trailer =
            Trailer::parse(&name, size, &slice_of_tail(&tail, size, &(trailer_start..size)).ok_or_else(short)?)?;
        if trailer.repository != repository {
            return Err(RepoError::Foreign { name, found: trailer.repository, expected: repository });
        }
        Ok(Self { site: site.clone(), writer, name, trailer, tail, copy })
    }

    /// Returns the object's row in the `objects` table.
    pub fn row(&self, number: ObjectNumber, hash: [u8; 32]) -> ObjectRow {
        let Trailer { length: size, salt, ref wrapped_key, .. } = self.trailer;
        ObjectRow { number, writer: self.writer, size, hash, salt, wrapped_key: wrapped_key.clone() }
    }

    /// Verifies the CRC of every stripe and returns the object's BLAKE3. Needs no key.
    pub async fn check(&self) -> Result<[u8; 32]> {
        let mut hasher = blake3::Hasher::new();
        let body = self.trailer.body_length();
        let mut offset = 0;
        for crcs in self.trailer.stripes.chunks(STRIPES_PER_READ) {
            let end = body.min(offset + (crcs.len() * STRIPE_LENGTH) as u64);
            hasher.update(&self.read_checked(offset..end).await?.0);
            offset = end;
        }
        hasher.update(&self.trailer.encode());
        Ok(*hasher.finalize().as_bytes())
    }

    /// Like [`Self::check`], but also verifies the object's BLAKE3.
    pub async fn check_hash(&self, expected: [u8; 32]) -> Result<()> {
        if self.check().await? == expected { Ok(()) } else { Err(RepoError::damaged(&self.name, "hash mismatch")) }
    }

    /// Reads a range and verifies the CRCs of the stripes that it touches. Also returns the number of bytes fetched.
    pub async fn read_checked(&self, range: Range<u64>) -> Result<(Bytes, u64)> {
        let stripe = STRIPE_LENGTH as u64;
        let start = range.start - range.start % stripe;
        let end = range.end.div_ceil(stripe).saturating_mul(stripe).min(self.trailer.body_length()).max(start);
        let verify = |bytes: Bytes| {
            let expected = self.trailer.stripes.iter().skip(usize::try_from(start / stripe).unwrap_or(usize::MAX));
            let is_intact =
                bytes.chunks(STRIPE_LENGTH).zip(expected).all(|(bytes, crc)| crc32fast::hash(bytes) == *crc);
            if is_intact { Ok(bytes) } else { Err(RepoError::damaged(&self.name, "stripe CRC mismatch")) }
        };
        let bytes = self.read_verified(start..end, verify).await?;
        let slice = slice_of_tail(&bytes, end, &range)
            .ok_or_else(|| RepoError::damaged(&self.name, "slot is out of bounds"))?;
        Ok((slice, end - start))
    }

    /// Reads the directory of the footer.
    pub async fn directory(&self, keys: &WriterKeys) -> Result<Directory> {
        let start = self.trailer.directory_offset;
        let open = |sealed: Bytes| {
            self.footer_key(keys).open_directory(&sealed).map_err(|reason| RepoError::damaged(&self.name, reason))
        };
        self.read_verified(start..start.saturating_add(u64::from(self.trailer.directory_length)), open).await
    }

    pub(super) fn footer_key(&self, keys: &WriterKeys) -> FooterKey {
        FooterKey::new(keys, self.trailer.repository, &self.trailer.salt, &self.name)
    }

    /// Reads a range and returns what `verify` makes of it. If that is damage, reads it again.
    pub async fn read_verified<T>(&self, range: Range<u64>, verify: impl Fn(Bytes) -> Result<T>) -> Result<T> {
        match self.read(range.clone()).await.and_then(&verify) {
            Err(error) if error.is_damage() => {}
            result => return result,
        }
        self.reconnected().read(range).await.and_then(verify)
    }

    /// Returns a reader that has nothing cached, and reads the object itself on a new connection.
    pub(super) fn reconnected(&self) -> Self {
        self.site.reconnect();
        Self { tail: Bytes::new(), copy: None, ..self.clone() }
    }

    /// Reads a range of the object.
    pub(super) async fn read(&self, range: Range<u64>) -> Result<Bytes> {
        if let Some(bytes) = slice_of_tail(&self.tail, self.trailer.length, &range) {
            return Ok(bytes);
        }
        fetch(&self.site, self.writer, self.copy, range).await
    }

    /// Returns the footer and the trailer as they are stored, and keeps them for later reads.
    pub async fn load_footer(&mut self) -> Result<Bytes> {
        self.tail = self.read(self.trailer.footer_offset..self.trailer.length).await?;
        Ok(self.tail.clone())
    }
}
