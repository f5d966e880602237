//! Building an upload object.
//!
//! Adding a block only copies it to its place in the object. [`ObjectWriter::finish`] encrypts the slots there and computes the
//! checksums, on several threads, so a caller can fill its next object meanwhile.

use std::collections::HashMap;

use bytes::Bytes;
use runtime::buffers::Buffer;
use runtime::{Seed, map_in_parallel};
use serde::{Deserialize, Serialize};
use types::{Digest, ObjectReport, RepositoryId};

use super::checksums::Checksums;
use super::footer::{Directory, FooterKey, PageWriter, SlotPlace};
use super::key::key_context;
use super::slot::{SlotCodec, SlotContext, UnsealedSlot};
use super::stored_block::{BlockIdentity, StoredBlock};
use super::trailer::Trailer;
use super::{CopiedSlot, OBJECT_VERSION, SlotKey};
use crate::format::keys::{Secret, WrappedKey, wrap_object_key};
use crate::names::{Name, Writer};
use crate::tables::rows::{
    BUNDLED_LENGTH_MAX, BlockRow, EntryRow, ExtentRow, InodeRecord, InodeRow, KeyedDigest, Location, MemberCodec,
    ObjectNumber, ObjectRow, Row, SLOT_LENGTH_MAX,
};
use crate::{RepoError, Result, WriterKeys};

const MAGIC: &[u8; 7] = b"HFobjct";
/// Estimated size of a row in bytes, excluding names, link targets and extended attributes.
const ROW_LENGTH: usize = 100;
/// An object that outgrows this many bytes gets a buffer for its whole capacity. Many stay smaller, and need no huge page.
const SMALL_OBJECT_LENGTH: usize = 1 << 20;
/// Slots wait until they amount to this fraction of the capacity, and are then compressed in parallel.
const COMPRESSION_BATCHES: usize = 8;

/// Target sizes of objects and bundles, and their compression.
#[derive(Clone, Copy, Debug)]
pub struct ObjectOptions {
    /// Size in bytes at which an object is full. It should fit in one request yet amortize the per-request price.
    pub capacity: usize,
    /// Size in bytes at which a bundle is closed. Reading one member fetches the entire bundle.
    pub bundle_length: usize,
    /// The zstd level for data that is added uncompressed.
    pub compression_level: u8,
}

impl Default for ObjectOptions {
    fn default() -> Self {
        Self { capacity: 64 << 20, bundle_length: 1 << 20, compression_level: 3 }
    }
}

impl ObjectOptions {
    /// Sets the compression level, if one is given.
    #[must_use]
    pub fn with_compression_level(self, level: Option<u8>) -> Self {
        Self { compression_level: level.unwrap_or(self.compression_level), ..self }
    }
}

/// Builds an upload object in memory, using at most its capacity plus one block.
#[derive(derive_more::Debug)]
#[debug("ObjectWriter({name}, {} bytes)", self.length())]
pub struct ObjectWriter {
    writer: Writer,
    name: String,
    repository: RepositoryId,
    keys: WriterKeys,
    key: Secret,
    wrapped_key: WrappedKey,
    salt: [u8; 16],
    options: ObjectOptions,
    /// The slots in `unsealed` are still in the clear.
    body: Buffer,
    slots: Vec<SlotPlace>,
    /// In the order of their places.
    unsealed: Vec<UnsealedSlot>,
    uncompressed: Uncompressed,
    frames: Bundle,
    inline: Bundle,
    members: HashMap<MemberKey, Location>,
    references: Vec<Writer>,
    rows: Rows,
    bytes_plain: u64,
}

/// Key for deduplication within the object; see [`BlockIdentity`].
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct MemberKey {
    digest: KeyedDigest,
    plain_length: u32,
    /// Slot and offset of a member that was copied without being decrypted. Such a member equals no other.
    copied: Option<(u32, u32)>,
    codec: MemberCodec,
}

/// Members that will be sealed as one slot. The slot number is reserved when the first one is added.
#[derive(Default)]
struct Bundle {
    slot: Option<u32>,
    bytes: Vec<u8>,
}

/// Slots that wait for compression, and so have no place yet.
#[derive(Default)]
struct Uncompressed {
    slots: Vec<(UnsealedSlot, Vec<u8>)>,
    /// The sum of their lengths in bytes.
    length: usize,
}

#[derive(Default)]
struct Rows {
    inodes: Vec<InodeRow>,
    entries: Vec<EntryRow>,
    extents: Vec<ExtentRow>,
    length: usize,
}

/// A finished upload object.
#[derive(Clone, Debug)]
pub struct SealedObject {
    /// The writer. The object is named `objects/<writer>`.
    pub writer: Writer,
    /// Object name.
    pub name: String,
    /// Object contents.
    pub bytes: Bytes,
    /// BLAKE3 of `bytes`.
    pub hash: [u8; 32],
    /// Uncompressed size of its blocks, in bytes.
    pub bytes_plain: u64,
    /// The offset in `bytes` of the footer, which the trailer follows.
    pub footer_offset: usize,
    row: ObjectRow,
    repository: RepositoryId,
    key: Secret,
    slots: Vec<SlotPlace>,
}

/// What a merge needs to know of an upload object. Journal entries store it, so its fields are part of their format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectSummary {
    /// The writer. The object is named `objects/<writer>`.
    pub writer: Writer,
    /// Size in bytes.
    pub size: u64,
    /// BLAKE3 of the entire object.
    pub hash: [u8; 32],
    /// Uncompressed size of its blocks, in bytes.
    pub bytes_plain: u64,
}

impl ObjectSummary {
    /// Returns `None` unless the report names an upload object.
    pub(crate) fn of(report: &ObjectReport) -> Option<Self> {
        let Ok(Name::Object(writer)) = report.name.parse() else { return None };
        Some(Self { writer, size: report.size, hash: report.hash, bytes_plain: report.bytes_plain })
    }

    /// Returns the object's name.
    pub const fn name(&self) -> Name {
        Name::Object(self.writer)
    }
}

impl ObjectWriter {
    /// Starts an object with a random key and salt.
    ///
    /// # Errors
    /// [`RepoError::WrongKey`] if the repository's public key is invalid.
    pub fn new(
        writer: Writer,
        id: RepositoryId,
        keys: &WriterKeys,
        seed: &Seed,
        options: ObjectOptions,
    ) -> Result<Self> {
        let name = Name::Object(writer).to_string();
        let key = Secret::random(seed);
        let salt = seed.bytes();
        let context = key_context(id, &salt, &name);
        let wrapped = wrap_object_key(&keys.data_public, &context, &key, seed);
        let wrapped_key = wrapped.map_err(|_| RepoError::WrongKey { name: name.clone() })?;
        let mut body = Buffer::copy_from_slice(&[OBJECT_VERSION]);
        body.extend_from_slice(MAGIC);
        Ok(Self {
            writer,
            name,
            repository: id,
            keys: keys.clone(),
            key,
            wrapped_key,
            salt,
            options,
            body,
            slots: Vec::new(),
            unsealed: Vec::new(),
            uncompressed: Uncompressed::default(),
            frames: Bundle::default(),
            inline: Bundle::default(),
            members: HashMap::new(),
            references: Vec::new(),
            rows: Rows::default(),
            bytes_plain: 0,
        })
    }

    /// Returns the writer that names the object.
    pub const fn writer(&self) -> Writer {
        self.writer
    }

    /// Returns the estimated size of the object if it were finished now, in bytes. Recent data counts as uncompressed.
    pub fn length(&self) -> usize {
        let bundles = self.frames.bytes.len() + self.inline.bytes.len();
        self.body.len() + self.uncompressed.length + bundles + self.rows.length
    }

    /// Returns whether the object has reached its capacity.
    pub fn is_full(&self) -> bool {
        self.length() >= self.options.capacity
    }

    /// Returns whether the object has reached its capacity or `length` bytes. It compresses the waiting slots if the answer
    /// depends on them.
    pub fn reaches(&mut self, length: usize) -> bool {
        let length = length.min(self.options.capacity);
        if self.length() >= length {
            self.compress();
        }
        self.length() >= length
    }

    /// Adds a block, unless the object already contains it. The block joins the open bundle if `is_bundled`, which suits
    /// small files, and otherwise gets a slot of its own.
    ///
    /// The returned location is valid in this object's rows. For rows of another object, see [`SealedObject::locate`].
    ///
    /// # Errors
    /// [`RepoError::Limit`] if the block exceeds the maximum slot size.
    pub fn add_block(&mut self, block: &StoredBlock<'_>, is_bundled: bool) -> Result<Location> {
        let member = self.member_key(block.identity, MemberCodec::Frames);
        if let Some(location) = self.members.get(&member) {
            return Ok(*location);
        }
        let stored_length = self.slot_length(block.stored.len())?;
        let (number, offset) = if is_bundled {
            self.append_to_bundle(MemberCodec::Frames, block.stored)
        } else {
            let number = self.reserve();
            self.place(UnsealedSlot { number, codec: SlotCodec::Plain, opened_length: stored_length }, block.stored);
            (number, 0)
        };
        Ok(self.record_member(member, number, offset, stored_length))
    }

    /// Like [`Self::add_plain`], for data whose digest is not known, such as inline file data or a tail.
    pub fn add_inline(&mut self, plain: &[u8]) -> Result<(KeyedDigest, Location)> {
        self.add_uncompressed(block::digest(plain), plain)
    }

    /// Adds uncompressed data, whose digest the caller must have verified. Small blocks are bundled and compressed together,
    /// and a large one is compressed as a whole.
    ///
    /// # Errors
    /// [`RepoError::Limit`] if the data exceeds the maximum slot size.
    pub fn add_plain(&mut self, digest: Digest, plain: &[u8]) -> Result<Location> {
        self.add_uncompressed(digest, plain).map(|(_, location)| location)
    }

    fn add_uncompressed(&mut self, digest: Digest, plain: &[u8]) -> Result<(KeyedDigest, Location)> {
        let identity = BlockIdentity { digest, plain_length: self.slot_length(plain.len())? };
        let member = self.member_key(identity, MemberCodec::Plain);
        if let Some(location) = self.members.get(&member) {
            return Ok((member.digest, *location));
        }
        let (number, offset) = if plain.len() <= BUNDLED_LENGTH_MAX {
            self.append_to_bundle(MemberCodec::Plain, plain)
        } else {
            let number = self.reserve();
            self.compress_later(number, plain.to_vec());
            (number, 0)
        };
        Ok((member.digest, self.record_member(member, number, offset, member.plain_length)))
    }

    /// Adds a slot copied from another object. Returns the new location of each of its members.
    pub(crate) fn add_copied_slot(&mut self, copied: &CopiedSlot, members: &[BlockRow]) -> Vec<Location> {
        let number = self.reserve();
        let encoded = copied.encode();
        self.append_slot(number, encoded.len(), |body| body.extend_from_slice(&encoded));
        let record = |BlockRow { location: old, digest }: &BlockRow| {
            let copied = Some((number, old.offset));
            let member = MemberKey { digest: *digest, plain_length: old.plain_length, copied, codec: old.codec };
            self.record_member(member, number, old.offset, old.stored_length)
        };
        members.iter().map(record).collect()
    }

    fn member_key(&self, BlockIdentity { digest, plain_length }: BlockIdentity, codec: MemberCodec) -> MemberKey {
        MemberKey { digest: self.keys.keyed(&digest), plain_length, copied: None, codec }
    }

    /// Returns the keyed form of a block digest, as stored in rows.
    pub fn keyed(&self, digest: &Digest) -> KeyedDigest {
        self.keys.keyed(digest)
    }

    /// Returns the local number by which this object's rows can reference another object of the same epoch, or a
    /// resumed one.
    pub fn reference(&mut self, object: Writer) -> ObjectNumber {
        let known = self.references.iter().rposition(|reference| *reference == object);
        let index = known.unwrap_or_else(|| {
            self.references.push(object);
            self.references.len() - 1
        });
        ObjectNumber(index as u64 + 1)
    }

    /// Adds a row of `inodes`.
    pub fn add_inode(&mut self, row: InodeRow) {
        self.rows.length += ROW_LENGTH + row.inode.as_ref().map_or(0, InodeRecord::variable_length);
        self.rows.inodes.push(row);
    }

    /// Adds a row of `entries`.
    pub fn add_entry(&mut self, row: EntryRow) {
        self.rows.length += ROW_LENGTH + row.name.as_bytes().len();
        self.rows.entries.push(row);
    }

    /// Adds a row of `extents`.
    pub fn add_extent(&mut self, row: ExtentRow) {
        self.rows.length += ROW_LENGTH;
        self.rows.extents.push(row);
    }

    /// Closes the open bundles and gives every slot its place, which [`Self::locate`] needs.
    pub fn flush(&mut self) {
        self.close_bundle(MemberCodec::Frames);
        self.close_bundle(MemberCodec::Plain);
        self.compress();
    }

    /// Fills in the slot's byte range of a location that this writer returned before the last [`Self::flush`].
    pub fn locate(&self, location: Location) -> Location {
        resolve(&self.slots, location)
    }

    /// Encrypts the slots, and appends footer and trailer. This is most of an object's CPU time, and blocks the calling thread.
    ///
    /// # Errors
    /// [`RepoError::Limit`] if two rows of a table have the same key or a row is too large.
    pub fn finish(mut self) -> Result<SealedObject> {
        self.flush();
        self.seal_slots();
        let footer_offset = self.body.len();
        let footer_key = FooterKey::new(&self.keys, self.repository, &self.salt, &self.name);
        let directory = self.write_rows(&footer_key)?;
        let directory_offset = self.body.len();
        let sealed = footer_key.seal_directory(&directory).map_err(|limit| RepoError::limit(&self.name, limit))?;
        self.body.extend_from_slice(&sealed);
        let checksums = Checksums::of(&self.body);
        let trailer = Trailer {
            wrapped_key: self.wrapped_key.clone(),
            salt: self.salt,
            repository: self.repository,
            length: (self.body.len() + Trailer::length_after(self.body.len())) as u64,
            footer_offset: footer_offset as u64,
            directory_offset: directory_offset as u64,
            directory_length: u32::try_from(self.body.len() - directory_offset).unwrap_or(u32::MAX),
            stripes: checksums.crcs.clone(),
        };
        self.body.extend_from_slice(&trailer.encode());
        let Self { writer, name, body, salt, wrapped_key, bytes_plain, repository, key, slots, .. } = self;
        let hash = checksums.hash(&body);
        let row = ObjectRow { number: ObjectNumber::OWN, writer, size: trailer.length, hash, salt, wrapped_key };
        let bytes = body.freeze();
        Ok(SealedObject { writer, name, bytes, hash, bytes_plain, footer_offset, row, repository, key, slots })
    }

    fn seal_slots(&mut self) {
        let mut parts = Vec::new();
        let mut rest: &mut [u8] = &mut self.body;
        let mut end = 0;
        for slot in &self.unsealed {
            let place = self.slots.get(slot.number as usize).expect("the slot was reserved");
            let (start, length) = (place.offset as usize, place.length as usize);
            let (bytes, after) = std::mem::take(&mut rest).split_at_mut(start - end).1.split_at_mut(length);
            parts.push((*slot, bytes));
            (rest, end) = (after, start + length);
        }
        let context = SlotContext { repository: self.repository, salt: self.salt };
        let key = &self.key;
        map_in_parallel(parts, |(slot, bytes)| context.seal(key, slot, bytes));
    }

    fn write_rows(&mut self, key: &FooterKey) -> Result<Directory> {
        let Rows { mut inodes, mut entries, mut extents, .. } = std::mem::take(&mut self.rows);
        let located = |location: &mut Location| *location = resolve(&self.slots, *location);
        extents.iter_mut().filter_map(|row| row.extent.as_mut()).for_each(|extent| located(&mut extent.location));
        let members = self.members.drain();
        let mut blocks: Vec<_> = members.map(|(key, location)| BlockRow { digest: key.digest, location }).collect();
        blocks.iter_mut().for_each(|row| located(&mut row.location));
        let mut pages = PageWriter { key, body: &mut self.body, pages: Vec::new() };
        let limit = |limit| RepoError::Limit { name: self.name.clone(), limit };
        pages.table(sorted(&mut inodes, &self.name)?).map_err(limit)?;
        pages.table(sorted(&mut entries, &self.name)?).map_err(limit)?;
        pages.table(sorted(&mut extents, &self.name)?).map_err(limit)?;
        pages.table(sorted(&mut blocks, &self.name)?).map_err(limit)?;
        Ok(Directory {
            slots: self.slots.clone(),
            pages: pages.pages,
            references: std::mem::take(&mut self.references),
        })
    }

    fn slot_length(&self, length: usize) -> Result<u32> {
        let valid = u32::try_from(length).ok().filter(|_| length <= SLOT_LENGTH_MAX);
        valid.ok_or_else(|| RepoError::limit(&self.name, "at most 8 MiB per slot"))
    }

    /// Reserves a slot number.
    fn reserve(&mut self) -> u32 {
        self.slots.push(SlotPlace::default());
        u32::try_from(self.slots.len() - 1).expect("an object has fewer than 2^32 slots")
    }

    fn compress_later(&mut self, number: u32, plain: Vec<u8>) {
        let opened_length = u32::try_from(plain.len()).expect("a slot is at most 8 MiB");
        self.uncompressed.length += plain.len();
        self.uncompressed.slots.push((UnsealedSlot { number, codec: SlotCodec::Zstd, opened_length }, plain));
        if self.uncompressed.length >= self.options.capacity / COMPRESSION_BATCHES {
            self.compress();
        }
    }

    /// Compresses the waiting slots, and places them.
    fn compress(&mut self) {
        let level = i32::from(self.options.compression_level);
        let waiting = std::mem::take(&mut self.uncompressed).slots;
        for (slot, payload) in map_in_parallel(waiting, |(slot, plain)| (slot, zstd::bulk::compress(&plain, level))) {
            self.place(slot, &payload.expect("in-memory zstd compression cannot fail"));
        }
    }

    fn place(&mut self, slot: UnsealedSlot, payload: &[u8]) {
        self.append_slot(slot.number, payload.len(), |body| slot.append(payload, body));
        self.unsealed.push(slot);
    }

    /// Records as the place of a slot what `append` adds to the body, which is about `length` bytes.
    fn append_slot(&mut self, number: u32, length: usize, append: impl FnOnce(&mut Buffer)) {
        let offset = self.body.len();
        if offset + length > SMALL_OBJECT_LENGTH {
            let length_max = self.options.capacity.saturating_add(self.options.capacity / 8);
            self.body.reserve(length_max.saturating_sub(offset));
        }
        append(&mut self.body);
        let length = u32::try_from(self.body.len() - offset).expect("a slot is at most 8 MiB");
        let place = self.slots.get_mut(number as usize).expect("the slot was reserved");
        *place = SlotPlace { offset: offset as u64, length };
    }

    /// Appends a member to the bundle for its codec, closing a full one first. Returns slot and offset.
    fn append_to_bundle(&mut self, codec: MemberCodec, member: &[u8]) -> (u32, u32) {
        let length_max = self.options.bundle_length.min(SLOT_LENGTH_MAX);
        let used = self.bundle_of(codec).bytes.len();
        if used > 0 && used + member.len() > length_max {
            self.close_bundle(codec);
        }
        let number = self.bundle_of(codec).slot.unwrap_or_else(|| self.reserve());
        let bundle = self.bundle_of(codec);
        if bundle.slot.replace(number).is_none() {
            bundle.bytes.reserve(length_max);
        }
        let offset = u32::try_from(bundle.bytes.len()).expect("a bundle is at most 8 MiB");
        bundle.bytes.extend_from_slice(member);
        (number, offset)
    }

    fn bundle_of(&mut self, codec: MemberCodec) -> &mut Bundle {
        match codec {
            MemberCodec::Frames => &mut self.frames,
            MemberCodec::Plain => &mut self.inline,
        }
    }

    fn close_bundle(&mut self, codec: MemberCodec) {
        let Bundle { slot, bytes } = std::mem::take(self.bundle_of(codec));
        let Some(number) = slot else { return };
        let opened_length = u32::try_from(bytes.len()).expect("a bundle is at most 8 MiB");
        match codec {
            MemberCodec::Frames => self.place(UnsealedSlot { number, codec: SlotCodec::Plain, opened_length }, &bytes),
            MemberCodec::Plain => self.compress_later(number, bytes),
        }
    }

    /// Records a member's location. The slot's byte range is filled in once the slot has its place.
    fn record_member(&mut self, member: MemberKey, slot: u32, offset: u32, stored_length: u32) -> Location {
        let MemberKey { plain_length, codec, .. } = member;
        let object = ObjectNumber::OWN;
        let location = Location { object, slot, offset, stored_length, plain_length, codec, ..Location::default() };
        self.members.insert(member, location);
        self.rows.length += ROW_LENGTH;
        self.bytes_plain += u64::from(member.plain_length);
        location
    }
}

/// Fills in the slot's byte range if `location` refers to this object.
fn resolve(slots: &[SlotPlace], location: Location) -> Location {
    let own = (location.object == ObjectNumber::OWN).then(|| slots.get(location.slot as usize)).flatten();
    own.map_or(location, |range| Location { slot_offset: range.offset, slot_length: range.length, ..location })
}

/// Sorts rows by key and rejects duplicate keys.
fn sorted<'a, R: Row>(rows: &'a mut [R], name: &str) -> Result<&'a [R]> {
    rows.sort_by_cached_key(Row::key);
    let has_duplicate = rows.windows(2).any(|pair| matches!(pair, [a, b] if a.key() == b.key()));
    if has_duplicate { Err(RepoError::limit(name, "one row per key in an object")) } else { Ok(rows) }
}

impl SealedObject {
    /// Returns the object's summary.
    pub fn summary(&self) -> ObjectSummary {
        ObjectSummary { writer: self.writer, size: self.row.size, hash: self.hash, bytes_plain: self.bytes_plain }
    }

    /// Wraps the object's key to a second recipient.
    pub fn wrap_key(&self, public: &[u8; 32], seed: &Seed) -> Result<SlotKey> {
        SlotKey::of(&self.row).wrap(self.repository, &self.key, public, seed)
    }

    /// Converts a location returned by this object's writer for use in another object, which references this one as
    /// `number` (see [`ObjectWriter::reference`]).
    pub fn locate(&self, location: Location, number: ObjectNumber) -> Location {
        Location { object: number, ..resolve(&self.slots, location) }
    }

    /// Returns the object's row in the `objects` table.
    pub fn row(&self, number: ObjectNumber) -> ObjectRow {
        ObjectRow { number, ..self.row.clone() }
    }
}

#[cfg(test)]
mod tests {
    use types::{Epoch, Fence, Generation, Incarnation, NodeId};

    use super::*;
    use crate::format::keys::{PrivateKey, Sealer, slot_nonce};
    use crate::{ReaderKeys, STRIPE_LENGTH};

    fn new_object(options: ObjectOptions) -> ObjectWriter {
        let seed = Seed::fixed(1);
        let keys = ReaderKeys::derive(PrivateKey::new(Secret::random(&seed)));
        let writer = Writer {
            generation: Generation(1),
            epoch: Epoch(1),
            fence: Fence(1),
            node: NodeId(1),
            incarnation: Incarnation(1),
            sequence: 1,
        };
        ObjectWriter::new(writer, RepositoryId(seed.uuid()), &keys.writer, &seed, options).unwrap()
    }

    fn noise(number: u8, length: usize) -> Vec<u8> {
        let mut bytes = vec![0; length];
        blake3::Hasher::new().update(&[number]).finalize_xof().fill(&mut bytes);
        bytes
    }

    /// Builds a slot field by field, as `FORMAT.md` specifies it.
    fn specified_slot(object: &SealedObject, number: u32, codec: MemberCodec, opened: &[u8]) -> Vec<u8> {
        let (code, mut payload) = match codec {
            MemberCodec::Frames => (0, opened.to_vec()),
            MemberCodec::Plain => (1, zstd::bulk::compress(opened, 3).unwrap()),
        };
        let nonce = slot_nonce(&object.key, number, blake3::hash(&payload).as_bytes());
        let opened_length = (opened.len() as u32).to_be_bytes();
        let mut context = vec![1_u8];
        context.extend(object.repository.0.as_bytes());
        context.extend(object.row.salt);
        context.extend(number.to_be_bytes());
        context.push(code);
        context.extend((payload.len() as u32).to_be_bytes());
        context.extend(opened_length);
        Sealer::new(&object.key).seal(nonce, &context, &mut payload);
        [&[code][..], &opened_length, &nonce, &payload].concat()
    }

    #[test]
    fn object_has_the_specified_slots_and_checksums() {
        let mut object = new_object(ObjectOptions { capacity: 4 << 20, bundle_length: 1, ..ObjectOptions::default() });
        let mut added = Vec::new();
        for number in 0..24 {
            let bytes = noise(number, if number % 4 < 2 { 300_000 } else { 1000 } + usize::from(number));
            let digest = block::digest(&bytes);
            let location = if number % 2 == 0 {
                object.add_block(&StoredBlock::new(digest, 1, &bytes), number % 4 == 2)
            } else {
                object.add_plain(digest, &bytes)
            };
            added.push((location.unwrap(), bytes));
        }
        object.flush();
        let places: Vec<_> = added.iter().map(|(location, _)| object.locate(*location)).collect();
        let object = object.finish().unwrap();

        let mut slots_length = 0;
        for (place, (location, bytes)) in places.into_iter().zip(added) {
            assert_eq!(place, object.locate(location, ObjectNumber::OWN));
            let slot = &object.bytes[place.slot_offset as usize..place.slot_range().end as usize];
            assert!(slot == specified_slot(&object, place.slot, place.codec, &bytes), "slot {}", place.slot);
            slots_length += slot.len();
        }
        assert_eq!(object.footer_offset, 1 + MAGIC.len() + slots_length);
        assert_eq!(object.hash, *blake3::hash(&object.bytes).as_bytes());
        let size = object.bytes.len();
        let (body, trailer) = object.bytes.split_at(size - Trailer::length_for(size as u64) as usize);
        let crcs: Vec<_> = body.chunks(STRIPE_LENGTH).map(crc32fast::hash).collect();
        assert_eq!(Trailer::parse(&object.name, size as u64, trailer).unwrap().stripes, crcs);
    }

    #[test]
    fn slots_that_wait_for_compression_do_not_fill_an_object() {
        let mut object = new_object(ObjectOptions::default());
        for number in 0..4 {
            object.add_inline(&vec![number; 1 << 20]).unwrap();
        }
        assert!(object.length() > 4 << 20);
        assert!(!object.reaches(1 << 20));
        object.add_inline(&noise(0, 1 << 20)).unwrap();
        assert!(object.reaches(1 << 20));
    }
}
