//! Repacking: uploads the live blocks of the selected objects into new ones.
//!
//! Each [`Batch`] of whole objects becomes one [`Replacement`], independently of the others. Its footer says where the blocks
//! have gone, so a small record is enough to keep it across an interruption.
//!
//! A block is read from the cluster if a file still has it. Otherwise its ciphertext is downloaded and copied as an
//! [`CopiedSlot`]. A block that is available neither way stays where it is, and keeps its object alive.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use runtime::blocking;
use serde::{Deserialize, Serialize};
use types::{ErrorKind, Lin};

use super::mark::{LiveBlock, Reference, next_slot};
use super::{Input, Prune};
use crate::format::object::CopiedSlot;
use crate::requests::try_all;
use crate::sort::SortedReader;
use crate::tables::rows::{BUNDLED_LENGTH_MAX, KeyedDigest, Location, MemberCodec, ObjectNumber, ObjectRow};
use crate::{BlockRow, ObjectReader, ObjectWriter, Result, SlotKey, StoredBlock, Writer, WriterKeys};

/// The most objects in a batch, which bounds the size of its record.
const SOURCES_MAX: usize = 1000;
/// Slots of a batch that are read concurrently.
const READS_MAX: usize = 8;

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
}

impl SecondRecipient {
    /// Returns a hash of the keys that it has for some objects, given by their salts; `None` if it has none.
    fn fingerprint(&self, holders: &[[u8; 16]]) -> Option<[u8; 32]> {
        let keys: Vec<_> = holders.iter().filter_map(|holder| self.keys.get(holder)).collect();
        (!keys.is_empty()).then(|| *blake3::keyed_hash(&self.public, &types::encoding::encode(&keys)).as_bytes())
    }
}

/// An uploaded object that no commit references yet, with copies of the blocks that were live in some others.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Replacement {
    /// The object. It gets its number when the tables are written.
    pub object: ObjectRow,
    /// The objects that it replaces, in order.
    pub(super) sources: Vec<ObjectNumber>,
    source_salts: Vec<[u8; 16]>,
    /// The [`SecondRecipient::fingerprint`] of the sources when they were repacked.
    fingerprint: Option<[u8; 32]>,
    /// The second recipient's keys of this object.
    pub(super) keys: Vec<SlotKey>,
    /// The copied slots that none of those keys opens, if there are keys.
    pub(super) keyless_slots: BTreeSet<u32>,
    pub(super) bytes_downloaded: u64,
}

impl Replacement {
    /// Returns whether the second recipient has the same access to it as to its sources.
    pub(super) fn has_current_keys(&self, second: Option<&SecondRecipient>) -> bool {
        self.fingerprint == second.and_then(|second| second.fingerprint(&self.source_salts))
    }
}

/// Objects whose live blocks fit into one.
#[derive(Default)]
pub struct Batch {
    sources: Vec<Source>,
    live_bytes: u64,
}

/// An object to repack, and the live blocks of each of its slots.
struct Source {
    row: ObjectRow,
    slots: Vec<(Location, Vec<LiveBlock>)>,
}

/// Divides the selected objects into batches.
pub struct Batches<'a> {
    prune: &'a Prune<'a>,
    references: SortedReader<Reference>,
    /// The batches being filled, by whether the second recipient has keys of their objects.
    open: BTreeMap<bool, Batch>,
}

/// A local block whose content matches its digest.
struct Verified {
    /// The uncompressed data, or the block store's encoding of it, as `codec` says.
    bytes: Bytes,
    codec: MemberCodec,
    digest: types::Digest,
    plain_length: u32,
}

impl Verified {
    fn add_to(&self, object: &mut ObjectWriter) -> Result<Location> {
        let stored = StoredBlock::new(self.digest, self.plain_length, &self.bytes);
        match self.codec {
            MemberCodec::Plain => object.add_plain(self.digest, &self.bytes),
            MemberCodec::Frames => object.add_block(&stored, self.bytes.len() <= BUNDLED_LENGTH_MAX),
        }
    }
}

/// The live blocks of one slot, as far as they could be read.
#[derive(Default)]
struct SlotContents {
    /// The blocks that the cluster has.
    local: Vec<Verified>,
    /// The ciphertext of `copied_members`.
    copied: Option<CopiedSlot>,
    copied_members: Vec<BlockRow>,
    /// The second recipient's key of `copied`.
    key: Option<SlotKey>,
    bytes_downloaded: u64,
}

/// A replacement under construction.
struct Output {
    object: ObjectWriter,
    is_empty: bool,
    /// The second recipient's keys of the copied slots, by salt.
    keys: BTreeMap<[u8; 16], SlotKey>,
    keyless_slots: BTreeSet<u32>,
    bytes_downloaded: u64,
}

impl Batches<'_> {
    /// Returns the next batch.
    pub async fn next(&mut self) -> Result<Option<Batch>> {
        let Prune { input, marked } = self.prune;
        while let Some(number) = self.next_object().filter(|next| marked.selected.range(*next..).next().is_some()) {
            let mut slots = Vec::new();
            while self.next_object() == Some(number) {
                slots.extend(next_slot(&mut self.references).await?);
            }
            let Some(&live) = marked.selected.get(&number) else { continue };
            let Some(row) = Box::pin(input.runs.object(number)).await? else { continue };
            let is_shared = input.options.second.as_ref().is_some_and(|second| second.keys.contains_key(&row.salt));
            let batch = self.open.entry(is_shared).or_default();
            let is_full =
                batch.sources.len() == SOURCES_MAX || batch.live_bytes + live > input.options.objects.capacity as u64;
            let full = (is_full && !batch.sources.is_empty()).then(|| std::mem::take(batch));
            batch.sources.push(Source { row, slots });
            batch.live_bytes += live;
            if full.is_some() {
                return Ok(full);
            }
        }
        Ok(self.open.pop_first().map(|(_, batch)| batch))
    }

    fn next_object(&self) -> Option<ObjectNumber> {
        self.references.peek().map(|reference| reference.location.object)
    }
}

impl Prune<'_> {
    /// Returns what remains to be repacked.
    pub async fn batches(&self) -> Result<Batches<'_>> {
        Ok(Batches { prune: self, references: self.marked.references.read().await?, open: BTreeMap::new() })
    }

    /// Uploads the blocks of a batch as the object `writer`. Returns `None` if none of them can be read.
    pub async fn repack(&self, batch: &Batch, writer: Writer, local: &dyn LocalBlocks) -> Result<Option<Replacement>> {
        let input @ Input { context, options, .. } = &self.input;
        let opened = try_all(batch.sources.iter().map(|source| source.open(input).boxed()).collect()).await?;
        let sources: Vec<OpenSource<'_>> = opened.into_iter().flatten().collect();
        let mut reads = Vec::new();
        for open in &sources {
            reads.extend(open.source.slots.iter().map(|(slot, blocks)| open.read(local, slot, blocks).boxed()));
        }
        let mut reads = stream::iter(reads).buffered(READS_MAX);
        let object = ObjectWriter::new(writer, context.repository, context.keys, context.seed, options.objects)?;
        let mut output = Output {
            object,
            is_empty: true,
            keys: BTreeMap::new(),
            keyless_slots: BTreeSet::new(),
            bytes_downloaded: 0,
        };
        while let Some(contents) = reads.try_next().await? {
            // Compression can take seconds.
            output = blocking(move || output.with(contents)).await?;
        }
        if output.is_empty { Ok(None) } else { Box::pin(output.upload(input, &sources)).await.map(Some) }
    }
}

/// A source, with a reader unless it is unreadable.
struct OpenSource<'a> {
    input: &'a Input<'a>,
    source: &'a Source,
    reader: Option<ObjectReader>,
}

impl Source {
    /// Returns `None` for an archived object that needs no healing. Listings do not show all archive tiers.
    async fn open<'a>(&'a self, input: &'a Input<'a>) -> Result<Option<OpenSource<'a>>> {
        let ObjectRow { number, writer, size, .. } = self.row;
        match ObjectReader::open_sized(input.context.site, writer, input.context.repository, size, 0).await {
            Err(error) if error.archived_object().is_some() && !input.options.damaged.contains(&number) => Ok(None),
            reader => Ok(Some(OpenSource { input, source: self, reader: unless_unreadable(reader)? })),
        }
    }
}

impl OpenSource<'_> {
    async fn read(&self, local: &dyn LocalBlocks, slot: &Location, blocks: &[LiveBlock]) -> Result<SlotContents> {
        let keys = self.input.context.keys;
        let found = try_all(blocks.iter().map(|block| read_local(local, keys, block)).collect()).await?;
        // Members that are compressed together can only be copied together.
        let copies_all = slot.codec == MemberCodec::Plain && found.iter().any(Option::is_none);
        let to_copy = blocks.iter().zip(&found).filter(|(_, found)| copies_all || found.is_none());
        let to_copy = to_copy.map(|(block, _)| BlockRow { digest: block.digest, location: block.location }).collect();
        let mut contents = self.copy(slot, to_copy).await?.unwrap_or_default();
        if !(contents.copied.is_some() && copies_all) {
            contents.local.extend(found.into_iter().flatten());
        }
        Ok(contents)
    }

    /// Downloads members of a slot without decrypting them. Returns `None` if there are none, or the slot cannot be read.
    async fn copy(&self, slot: &Location, copied_members: Vec<BlockRow>) -> Result<Option<SlotContents>> {
        let Some(reader) = self.reader.as_ref().filter(|_| !copied_members.is_empty()) else { return Ok(None) };
        let read = unless_unreadable(reader.read_checked(slot.slot_range()).await)?;
        let Some((sealed, bytes_downloaded)) = read else { return Ok(None) };
        let locations: Vec<_> = copied_members.iter().map(|member| member.location).collect();
        let Some(copied) = CopiedSlot::of(&self.source.row, &sealed, &locations) else { return Ok(None) };
        let held = self.input.options.second.as_ref().and_then(|second| second.keys.get(&self.source.row.salt));
        let key = held.into_iter().flatten().find(|key| key.salt == copied.salt).cloned();
        Ok(Some(SlotContents { local: Vec::new(), copied: Some(copied), copied_members, key, bytes_downloaded }))
    }
}

impl Output {
    fn with(mut self, contents: SlotContents) -> Result<Self> {
        self.is_empty &= contents.copied.is_none() && contents.local.is_empty();
        self.bytes_downloaded += contents.bytes_downloaded;
        if let Some(copied) = &contents.copied {
            let moved = self.object.add_copied_slot(copied, &contents.copied_members);
            match contents.key {
                Some(key) => self.keys.extend([(key.salt, key)]),
                None => self.keyless_slots.extend(moved.first().map(|location| location.slot)),
            }
        }
        for block in contents.local {
            block.add_to(&mut self.object)?;
        }
        Ok(self)
    }

    async fn upload(self, input: &Input<'_>, sources: &[OpenSource<'_>]) -> Result<Replacement> {
        let object = blocking(move || self.object.finish()).await?;
        input.context.site.put_same(&object.name, object.bytes.clone()).await?;
        let second = input.options.second.as_ref();
        let source_salts: Vec<_> = sources.iter().map(|open| open.source.row.salt).collect();
        let mut replacement = Replacement {
            object: object.row(ObjectNumber::OWN),
            sources: sources.iter().map(|open| open.source.row.number).collect(),
            fingerprint: second.and_then(|second| second.fingerprint(&source_salts)),
            source_salts,
            keys: Vec::new(),
            keyless_slots: BTreeSet::new(),
            bytes_downloaded: self.bytes_downloaded,
        };
        if let Some(second) = second.filter(|_| replacement.fingerprint.is_some()) {
            let own = object.wrap_key(&second.public, input.context.seed)?;
            replacement.keys.extend(self.keys.into_values());
            replacement.keys.iter_mut().for_each(|key| key.holder = own.holder);
            replacement.keys.push(own);
            replacement.keyless_slots = self.keyless_slots;
        }
        Ok(replacement)
    }
}

async fn read_local(local: &dyn LocalBlocks, keys: &WriterKeys, block: &LiveBlock) -> Result<Option<Verified>> {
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
fn verify(block: LocalBlock, &Location { plain_length, codec, .. }: &Location) -> Option<Verified> {
    let plain = match &block {
        LocalBlock::Inline(plain) => plain.clone(),
        LocalBlock::Stored(stored) => block::decode_range(stored, 0, block::plain_length(stored).ok()?).ok()?,
    };
    let digest = block::digest(&plain);
    (plain.len() == plain_length as usize).then(|| match block {
        LocalBlock::Stored(bytes) if codec == MemberCodec::Frames => Verified { bytes, codec, digest, plain_length },
        LocalBlock::Stored(_) | LocalBlock::Inline(_) => {
            Verified { bytes: plain, codec: MemberCodec::Plain, digest, plain_length }
        }
    })
}

/// Turns the error for a damaged, missing or archived object into `None`. An outage of the site remains an error.
fn unless_unreadable<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if error.kind() != ErrorKind::Unavailable => Ok(None),
        result => result.map(Some),
    }
}
