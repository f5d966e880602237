//! Repacking: uploads the live blocks of the selected objects into new ones.
//!
//! A block is read from the cluster if a file still has it. Otherwise its ciphertext is downloaded and copied as an
//! [`CopiedSlot`]. A block that is available neither way stays where it is, and keeps its object alive.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures::future::BoxFuture;
use runtime::blocking;
use serde::{Deserialize, Serialize};
use types::{ErrorKind, Lin};

use super::mark::{LiveBlock, Marked, next_slot};
use super::{Input, PruneReport};
use crate::format::object::CopiedSlot;
use crate::requests::try_all;
use crate::sort::{Sortable, Sorted, Sorter};
use crate::tables::rows::{BUNDLED_LENGTH_MAX, KeyedDigest, Location, MemberCodec, ObjectNumber, ObjectRow};
use crate::{ObjectReader, ObjectWriter, RepoError, SlotKey, StoredBlock, Writer, WriterKeys};

/// Reads file data from the cluster.
pub trait LocalBlocks: Sync {
    /// Returns the block with this digest, if the file has it at `offset` now or in a snapshot and a replica is
    /// readable. The caller verifies the content.
    fn read(&self, lin: Lin, offset: u64, digest: KeyedDigest) -> BoxFuture<'_, Option<LocalBlock>>;
}

/// File data as the cluster stores it.
#[derive(Clone, Debug)]
pub enum LocalBlock {
    /// Inline data or a tail.
    Inline(Bytes),
    /// A block in the block store's encoding.
    Stored(Bytes),
}

/// Someone who can decrypt some objects without the private key (docs/protocols/protection-backups.md#tiering-keys).
/// Their blocks are repacked apart from the others, so that this recipient neither loses nor gains access.
#[derive(Clone, Debug)]
pub struct SecondRecipient {
    /// The public key.
    pub public: [u8; 32],
    /// The keys that are wrapped to it, by [`SlotKey::holder`].
    pub keys: BTreeMap<[u8; 16], Vec<SlotKey>>,
    /// Its keys of the new objects.
    pub added: Vec<SlotKey>,
}

/// A block's old and new location.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Relocation {
    pub(super) old: (Location, KeyedDigest),
    pub(super) new: Location,
}

impl Sortable for Relocation {}

/// The result of repacking.
pub(super) struct Repacked {
    pub(super) relocations: Sorted<Relocation>,
    /// The new objects, in order.
    pub(super) objects: Vec<ObjectRow>,
}

/// A local block whose content matches its digest.
struct Verified {
    /// The uncompressed data, or the block store's encoding of it, as `codec` says.
    bytes: Bytes,
    codec: MemberCodec,
    digest: types::Digest,
}

impl Verified {
    fn add_to(&self, object: &mut ObjectWriter, plain_length: u32) -> Result<Location, RepoError> {
        let stored = StoredBlock::new(self.digest, plain_length, &self.bytes);
        match self.codec {
            MemberCodec::Plain => object.add_plain(self.digest, &self.bytes),
            MemberCodec::Frames => object.add_block(&stored, self.bytes.len() <= BUNDLED_LENGTH_MAX),
        }
    }
}

struct Repacker<'a> {
    input: &'a Input<'a>,
    local: &'a dyn LocalBlocks,
    on_upload: &'a (dyn Fn(u64) + Sync),
    report: &'a mut PruneReport,
    /// Set while the objects of a second recipient are repacked.
    second: Option<&'a mut SecondRecipient>,
    /// Its keys of the copied slots in `open`, by salt.
    copied_keys: BTreeMap<[u8; 16], SlotKey>,
    /// The name of the next object.
    writer: Writer,
    open: Option<ObjectWriter>,
    /// The blocks in `open`, whose new locations are still incomplete.
    pending: Vec<Relocation>,
    relocations: Sorter<Relocation>,
    objects: Vec<ObjectRow>,
    /// The object last downloaded from; without a reader if it is unreadable.
    source: Option<(ObjectRow, Option<ObjectReader>)>,
}

pub(super) async fn repack(
    input: &Input<'_>,
    marked: &Marked,
    writer: Writer,
    local: &dyn LocalBlocks,
    second: Option<&mut SecondRecipient>,
    on_upload: &(dyn Fn(u64) + Sync),
    report: &mut PruneReport,
) -> Result<Repacked, RepoError> {
    let mut shared = BTreeSet::new();
    if let Some(second) = &second {
        for &number in &marked.selected {
            let row = input.runs.object(&input.repository.shared, number).await?;
            shared.extend(row.filter(|row| second.keys.contains_key(&row.salt)).map(|_| number));
        }
    }
    let mut repacker = Repacker {
        input,
        local,
        on_upload,
        report,
        second: None,
        copied_keys: BTreeMap::new(),
        writer,
        open: None,
        pending: Vec::new(),
        relocations: input.sorter(),
        objects: Vec::new(),
        source: None,
    };
    Box::pin(repacker.move_objects(marked, &(&marked.selected - &shared))).await?;
    repacker.second = second;
    Box::pin(repacker.move_objects(marked, &shared)).await?;
    Ok(Repacked { relocations: repacker.relocations.finish(), objects: repacker.objects })
}

impl Repacker<'_> {
    async fn move_objects(&mut self, marked: &Marked, objects: &BTreeSet<ObjectNumber>) -> Result<(), RepoError> {
        if objects.is_empty() {
            return Ok(());
        }
        let mut references = marked.references.read().await?;
        while let Some((slot, blocks)) = next_slot(&mut references).await? {
            if objects.contains(&slot.object) {
                self.move_slot(&slot, &blocks).await?;
            }
        }
        self.flush().await
    }

    async fn move_slot(&mut self, slot: &Location, blocks: &[LiveBlock]) -> Result<(), RepoError> {
        let local = self.local;
        let keys = self.input.context.keys;
        let found = try_all(blocks.iter().map(|block| read_local(local, keys, block)).collect()).await?;
        // Members that are compressed together can only be copied together.
        let copies_all = slot.codec == MemberCodec::Plain && found.iter().any(Option::is_none);
        let to_copy = blocks.iter().zip(&found).filter(|(_, found)| copies_all || found.is_none());
        let to_copy: Vec<_> = to_copy.map(|(block, _)| (block.location, block.digest)).collect();
        let is_copied = !to_copy.is_empty() && self.copy(slot, &to_copy).await?;
        if !(is_copied && copies_all) {
            let mut verified = Vec::new();
            for (block, found) in blocks.iter().zip(found) {
                verified.extend(found.map(|found| (block.location, block.digest, found)));
            }
            self.add(verified).await?;
        }
        if self.open.as_ref().is_some_and(ObjectWriter::is_full) {
            self.flush().await?;
        }
        Ok(())
    }

    /// Adds blocks, given with their old rows. Compressing them can take seconds, so that runs on a blocking thread.
    async fn add(&mut self, blocks: Vec<(Location, KeyedDigest, Verified)>) -> Result<(), RepoError> {
        if blocks.is_empty() {
            return Ok(());
        }
        let mut object = self.take_open()?;
        let added = blocking(move || {
            let mut moved = Vec::new();
            for (old, digest, block) in blocks {
                moved.push(Relocation { old: (old, digest), new: block.add_to(&mut object, old.plain_length)? });
            }
            Ok::<_, RepoError>((object, moved))
        });
        let (object, moved) = added.await?;
        self.open = Some(object);
        self.pending.extend(moved);
        Ok(())
    }

    /// Copies members of a slot without decrypting them. Returns `false` if the slot cannot be read.
    async fn copy(&mut self, slot: &Location, members: &[(Location, KeyedDigest)]) -> Result<bool, RepoError> {
        let Some((object, Some(reader))) = self.source(slot.object).await? else { return Ok(false) };
        let range = slot.slot_range();
        let Some((sealed, downloaded)) = unless_unreadable(reader.read_checked(range).await)? else { return Ok(false) };
        self.report.bytes_downloaded += downloaded;
        let locations: Vec<_> = members.iter().map(|(location, _)| *location).collect();
        let Some(copied) = CopiedSlot::of(&object, &sealed, &locations) else { return Ok(false) };
        let held = self.second.as_ref().and_then(|second| second.keys.get(&object.salt));
        if let Some(key) = held.into_iter().flatten().find(|key| key.salt == copied.salt()) {
            self.copied_keys.insert(key.salt, key.clone());
        }
        let object = self.take_open()?;
        let moved = self.open.insert(object).add_copied_slot(&copied, members);
        self.pending.extend(members.iter().zip(moved).map(|(old, new)| Relocation { old: *old, new }));
        Ok(true)
    }

    async fn source(&mut self, number: ObjectNumber) -> Result<Option<(ObjectRow, Option<ObjectReader>)>, RepoError> {
        if self.source.as_ref().is_none_or(|(row, _)| row.number != number) {
            let shared = &self.input.repository.shared;
            let Some(row) = self.input.runs.object(shared, number).await? else { return Ok(None) };
            let reader = ObjectReader::open_sized(&shared.site, row.writer, shared.id, row.size, 0).await;
            self.source = Some((row, unless_unreadable(reader)?));
        }
        Ok(self.source.clone())
    }

    /// Takes the open object, or starts one. The caller puts it back.
    fn take_open(&mut self) -> Result<ObjectWriter, RepoError> {
        let context = &self.input.context;
        let options = self.input.options.objects;
        match self.open.take() {
            Some(object) => Ok(object),
            None => ObjectWriter::new(self.writer, context.repository, context.keys, context.seed, options),
        }
    }

    /// Uploads the open object, if any, and records where its blocks are.
    async fn flush(&mut self) -> Result<(), RepoError> {
        let Some(open) = self.open.take() else { return Ok(()) };
        let object = blocking(move || open.finish()).await?;
        self.writer.sequence += 1;
        let previous = self.objects.last().map_or(self.input.manifest.last_repacked, |row| row.number);
        let limit =
            || RepoError::Limit { name: object.name.clone(), limit: "at most 2^23 objects repacked per backup" };
        let number = previous.next_repacked(self.writer.epoch).ok_or_else(limit)?;
        self.input.context.site.put_same(&object.name, object.bytes.clone()).await?;
        self.report.bytes_uploaded += object.bytes.len() as u64;
        (self.on_upload)(self.report.bytes_uploaded);
        if let Some(second) = &mut self.second {
            let own = object.wrap_key(&second.public, self.input.context.seed)?;
            for mut key in std::mem::take(&mut self.copied_keys).into_values() {
                key.holder = own.holder;
                second.added.push(key);
            }
            second.added.push(own);
        }
        self.objects.push(object.row(number));
        for Relocation { old, new } in std::mem::take(&mut self.pending) {
            self.relocations.push(Relocation { old, new: object.locate(new, number) }).await?;
        }
        Ok(())
    }
}

async fn read_local(
    local: &dyn LocalBlocks,
    keys: &WriterKeys,
    block: &LiveBlock,
) -> Result<Option<Verified>, RepoError> {
    for (lin, offset) in &block.extents {
        let Some(found) = local.read(*lin, *offset, block.digest).await else { continue };
        let location = block.location;
        let verified = blocking(move || verify(found, &location)).await;
        if let Some(verified) = verified.filter(|verified| keys.keyed(&verified.digest) == block.digest) {
            return Ok(Some(verified));
        }
    }
    Ok(None)
}

/// Computes the digest from the content, because the one in the cluster is only a client's claim.
///
/// A block that a backup has compressed again is repacked in that form too. As it is stored, it could be several times larger.
fn verify(block: LocalBlock, old: &Location) -> Option<Verified> {
    let plain = match &block {
        LocalBlock::Inline(plain) => plain.clone(),
        LocalBlock::Stored(stored) => block::decode_range(stored, 0, block::plain_length(stored).ok()?).ok()?,
    };
    let digest = block::digest(&plain);
    (plain.len() == old.plain_length as usize).then(|| match block {
        LocalBlock::Stored(bytes) if old.codec == MemberCodec::Frames => Verified { bytes, codec: old.codec, digest },
        _ => Verified { bytes: plain, codec: MemberCodec::Plain, digest },
    })
}

/// Turns the error for a damaged, missing or archived object into `None`. An outage of the site remains an error.
fn unless_unreadable<T>(result: Result<T, RepoError>) -> Result<Option<T>, RepoError> {
    match result {
        Err(error) if error.kind() != ErrorKind::Unavailable => Ok(None),
        result => result.map(Some),
    }
}
