//! Positioned writes, for callers that do their own buffering.
//!
//! An update takes two steps. *Staging* stores its blocks, and may run concurrently for many updates. *Publishing* sends
//! one change, and the caller decides in which order. A small update needs no block: its bytes travel in the change.

use std::iter::once;

use bytes::Bytes;
use runtime::blocking_unless;
use types::{
    AttributeChanges, Attributes, Change, Content, FileExtent, INLINE_LENGTH_MAX, Lin, NewExtent, Outcome, Revision,
    Tail, Timestamp,
};
use wire::{ErrorCode, Failure};

use crate::blocks::pack::{Layout, chunk_ends, chunk_pieces, cut, pack, runs};
use crate::blocks::publish::{PublishRetries, Remedy, Unpublished};
use crate::blocks::put::encode;
use crate::{ClientError, Piece, PlacementKey, Result, SMALL_FILE_LENGTH_MAX, Session, attributes_of};

/// The maximum number of ranges in one update. One change may replace 65,536 extents, and each range may trim a tail that
/// counts as 17 of them.
pub const UPDATE_RANGES_MAX: usize = 2048;
/// Up to this many bytes are cheaper to write twice, first as a patch, than to wait for a block.
pub const PATCH_LENGTH_MAX: usize = 32 << 10;
/// Up to this many bytes are encoded without a change of thread.
const BRIEF_LENGTH_MAX: usize = 32 << 10;
/// An update absorbs others up to this many bytes. A rejection for its placement stores all of them again.
const ABSORBED_LENGTH_MAX: usize = 128 << 20;

const WRITE: &str = "write the file";

/// Changes to one file that commit together.
#[derive(Clone, Debug)]
pub struct FileUpdate {
    /// The file.
    pub lin: Lin,
    /// The directory in which the caller created the file, if this is its first update. A small new file is then stored
    /// inline or with its neighbours, and never as a patch.
    pub created_in: Option<Lin>,
    /// The data: at most [`UPDATE_RANGES_MAX`] sorted, disjoint and non-empty ranges.
    pub ranges: Vec<Piece>,
    /// The modification time after the write.
    pub mtime: Timestamp,
    /// Attributes to set in the same request. Their effect must not depend on whether they precede or follow the write.
    pub attributes: Option<AttributeChanges>,
}

/// An update whose blocks are stored. Dropping it unpublished abandons them.
#[derive(Debug)]
pub struct StagedUpdate {
    update: FileUpdate,
    form: Form,
    retries: PublishRetries,
}

/// Where the bytes of a staged update are.
#[derive(Debug)]
enum Form {
    /// In the change, as the whole content of a new file.
    Inline(Bytes),
    /// In the change.
    Patch,
    Blocks(Vec<Unpublished>, Layout),
}

/// The result of an update.
#[derive(Clone, Debug)]
pub struct Published {
    /// The file's attributes afterwards.
    pub attributes: Attributes,
    /// See [`StagedUpdate::extents`].
    pub extents: Vec<FileExtent>,
    /// The revision of the file's last change before the update, apart from rewrites, if the cluster has reported it.
    pub previous: Option<Revision>,
}

/// Whether the boundaries of an update's chunks are known already.
enum Chunking {
    Needed,
    /// The file offsets at which the chunks end.
    Done(Vec<u64>),
}

impl FileUpdate {
    /// Returns the number of bytes in its ranges.
    pub fn length(&self) -> usize {
        self.ranges.iter().map(|range| range.bytes.len()).sum()
    }

    fn form_without_blocks(&self) -> Option<Form> {
        let length = self.length();
        match (&self.ranges[..], self.created_in) {
            ([Piece { offset: 0, bytes }], Some(_)) if length <= INLINE_LENGTH_MAX => Some(Form::Inline(bytes.clone())),
            ([], _) => Some(Form::Patch),
            (_, None) if length <= PATCH_LENGTH_MAX => Some(Form::Patch),
            _ => None,
        }
    }

    fn placement_key(&self, offset: u64) -> PlacementKey {
        let is_small = self.ranges.last().is_some_and(|last| last.range().end < SMALL_FILE_LENGTH_MAX);
        match self.created_in {
            Some(directory) if is_small => PlacementKey::of_directory(directory),
            Some(directory) => PlacementKey::of_file(self.lin, offset).owned_by(directory),
            None => PlacementKey::of_file(self.lin, offset),
        }
    }
}

impl StagedUpdate {
    /// Returns the change that publishes the data. It does not set the update's attributes.
    pub fn change(&self) -> Change {
        let lin = self.update.lin;
        let mtime = Some(self.update.mtime);
        match &self.form {
            Form::Inline(bytes) => Change::WriteInline { lin, bytes: bytes.clone(), mtime },
            Form::Patch => Change::Patch { lin, pieces: self.tails().collect(), mtime },
            Form::Blocks(blocks, layout) => {
                Change::Write { lin, content: Content::Extents(new_extents(blocks, layout)), mtime }
            }
        }
    }

    /// Returns what the written ranges map to once the change is applied, sorted by offset. Bytes that travel in the
    /// change appear as tails.
    pub fn extents(&self) -> Vec<FileExtent> {
        match &self.form {
            Form::Inline(_) | Form::Patch => self.tails().map(FileExtent::Tail).collect(),
            Form::Blocks(blocks, layout) => {
                new_extents(blocks, layout).into_iter().map(|new| FileExtent::Block(new.extent)).collect()
            }
        }
    }

    /// Describes the effect of the update, given the outcome of its last change.
    ///
    /// # Errors
    /// The outcome has no attributes.
    pub fn published(&self, outcome: Outcome) -> Result<Published> {
        let previous = if let Outcome::Written { previous, .. } = outcome { Some(previous) } else { None };
        Ok(Published { attributes: attributes_of(WRITE, outcome)?, extents: self.extents(), previous })
    }

    /// Returns the update that it publishes.
    pub const fn update(&self) -> &FileUpdate {
        &self.update
    }

    /// Takes over the data of the same session's next update of the file, so that one change publishes both. Returns whether it
    /// did, which requires that both are stored in blocks, and that `next` begins where this one ends.
    pub fn absorb(&mut self, next: &mut Self) -> bool {
        let (Form::Blocks(blocks, layout), Form::Blocks(next_blocks, next_layout)) = (&mut self.form, &mut next.form)
        else {
            return false;
        };
        let (update, later) = (&mut self.update, &mut next.update);
        let end = update.ranges.last().map(|last| last.range().end);
        let can_absorb = end == later.ranges.first().map(|first| first.offset)
            && update.attributes.is_none()
            && update.ranges.len() + later.ranges.len() <= UPDATE_RANGES_MAX
            && update.length() + later.length() <= ABSORBED_LENGTH_MAX;
        if can_absorb {
            blocks.append(next_blocks);
            layout.append(next_layout);
            update.ranges.append(&mut later.ranges);
            update.mtime = later.mtime;
            update.attributes = later.attributes.take();
        }
        can_absorb
    }

    fn tails(&self) -> impl Iterator<Item = Tail> {
        self.update.ranges.iter().map(|range| Tail { offset: range.offset, bytes: range.bytes.clone() })
    }
}

fn new_extents(blocks: &[Unpublished], layout: &Layout) -> Vec<NewExtent> {
    layout.extents(blocks.iter().map(|block| &block.new))
}

impl Session {
    /// Stores the blocks of updates, with about one request for each placement group. Returns the updates in order.
    ///
    /// # Errors
    /// `NoSpace`, or no placement group has a quorum.
    pub async fn stage(&self, updates: Vec<FileUpdate>) -> Result<Vec<StagedUpdate>> {
        self.stage_with(updates, Chunking::Needed).await
    }

    /// Returns the file offsets at which the chunks of a sequential write end, as far as they do not depend on what follows. The
    /// pieces must touch each other. A writer that carries the remainder into its next update stores the same blocks as any other
    /// writer of that content.
    ///
    /// This reads every byte, so call it on a blocking thread.
    pub fn chunk_ends(&self, pieces: &[Piece]) -> Vec<u64> {
        chunk_ends(pieces, self.gear_seed())
    }

    /// Like [`Session::stage`], for an update that consists of the chunks that [`Session::chunk_ends`] has found.
    ///
    /// # Errors
    /// As for [`Session::stage`].
    ///
    /// # Panics
    /// Panics if `ends` leave a chunk longer than a block can be.
    pub async fn stage_chunks(&self, update: FileUpdate, ends: Vec<u64>) -> Result<StagedUpdate> {
        let staged = self.stage_with(vec![update], Chunking::Done(ends)).await?.pop();
        staged.ok_or(ClientError::ResponseCount { action: WRITE, found: 0, expected: 1 })
    }

    async fn stage_with(&self, updates: Vec<FileUpdate>, chunking: Chunking) -> Result<Vec<StagedUpdate>> {
        let forms: Vec<_> = updates.iter().map(|update| self.form_in_change(update)).collect();
        let in_blocks = updates.iter().zip(&forms).filter(|(_, form)| form.is_none());
        let in_blocks = in_blocks.map(|(update, _)| update.clone()).collect();
        let mut stored = self.store(in_blocks, chunking, 0).await?.into_iter();
        let staged = |(update, form): (FileUpdate, Option<Form>)| {
            let form = form.or_else(|| stored.next())?;
            Some(StagedUpdate { update, form, retries: PublishRetries::default() })
        };
        Ok(updates.into_iter().zip(forms).filter_map(staged).collect())
    }

    /// Returns the form in which an update's bytes travel in its change, unless they need blocks.
    fn form_in_change(&self, update: &FileUpdate) -> Option<Form> {
        let is_full = || self.full_tails().lock().contains(update.lin, self.client().shared.clock.now());
        update
            .form_without_blocks()
            .filter(|form| !matches!(form, Form::Patch) || update.ranges.is_empty() || !is_full())
    }

    /// Stores each update in blocks, starting `first` groups after its preferred placement group.
    #[runtime::boxed]
    async fn store(&self, updates: Vec<FileUpdate>, chunking: Chunking, first: u32) -> Result<Vec<Form>> {
        if updates.is_empty() {
            return Ok(Vec::new());
        }
        let gear_seed = self.gear_seed();
        let encode_update = move |update: FileUpdate| {
            let chunks = match &chunking {
                Chunking::Needed => chunk_pieces(&update.ranges, gear_seed),
                Chunking::Done(ends) => runs(&update.ranges).flat_map(|run| cut(run, ends)).collect(),
            };
            let (blocks, layout) = pack(chunks, |offset| update.placement_key(offset));
            (encode(blocks), layout)
        };
        let length: usize = updates.iter().map(FileUpdate::length).sum();
        let (blocks, layouts): (Vec<_>, Vec<_>) =
            blocking_unless(length <= BRIEF_LENGTH_MAX, move || updates.into_iter().map(encode_update).unzip()).await;
        let mut stored = self.put_encoded(blocks.into_iter().flatten().collect(), first).await?.into_iter();
        let form = |layout: Layout| Form::Blocks(stored.by_ref().take(layout.blocks()).collect(), layout);
        Ok(layouts.into_iter().map(form).collect())
    }

    /// Prepares an update for another attempt after its change was rejected, without publishing anything. Returns
    /// `false` if the rejection is final.
    ///
    /// # Errors
    /// As for [`Session::stage`]. The update keeps its data.
    pub async fn repair(&self, staged: &mut StagedUpdate, failure: &Failure) -> Result<bool> {
        let first = match staged.form {
            // Another client has already made the file longer.
            Form::Inline(_) if failure.code == ErrorCode::RangeChanged => 0,
            Form::Patch if failure.code == ErrorCode::TailFull => {
                self.full_tails().lock().record_refusal(staged.update.lin, self.client().shared.clock.now());
                0
            }
            Form::Inline(_) | Form::Patch => return Ok(false),
            Form::Blocks(..) => {
                let Some(remedy) = staged.retries.remedy(self, failure) else { return Ok(false) };
                staged.retries.prepare(self, remedy).await;
                if remedy == Remedy::WaitForOlder {
                    return Ok(true);
                }
                // Retry the same group if only its version changed; use the next group if it lacks a quorum.
                if failure.code == ErrorCode::TooFewReplicas { staged.retries.puts_again } else { 0 }
            }
        };
        if failure.code == ErrorCode::WrongPool && staged.retries.puts_again > 1 {
            // The file has left the directory in which it was created.
            staged.update.created_in = None;
        }
        if let Some(form) = self.store(vec![staged.update.clone()], Chunking::Needed, first).await?.pop() {
            staged.form = form;
        }
        Ok(true)
    }

    /// Publishes a staged update and sets its attributes, in one request unless it needs repair.
    ///
    /// # Errors
    /// `NotFound`, `OverQuota` or `NoSpace`; no data is written then.
    pub async fn publish_update(&self, mut staged: StagedUpdate) -> Result<Published> {
        let published = self.publish_staged(&mut staged).await;
        drop(staged);
        self.report_published().await;
        published
    }

    async fn publish_staged(&self, staged: &mut StagedUpdate) -> Result<Published> {
        let lin = staged.update.lin;
        let set_attributes = staged.update.attributes.clone().map(|changes| Change::SetAttributes { lin, changes });
        loop {
            let results = self.execute(once(staged.change()).chain(set_attributes.clone()).collect()).await?;
            if let Some(Err(failure)) = results.first()
                && self.repair(staged, failure).await?
            {
                continue;
            }
            let outcomes: Result<Vec<_>, _> = results.into_iter().collect();
            let last = outcomes.map_err(|failure| ClientError::rejected(WRITE, failure))?.pop();
            return staged.published(last.ok_or(ClientError::missing(WRITE, "inode"))?);
        }
    }
}
