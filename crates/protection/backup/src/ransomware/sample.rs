//! Reads the start of a file, from the namespace or from its blocks.

use control::optional;
use namespace::{StoredContent, View};
use types::{FileExtent, Lin, SnapshotId, Tail};

use super::Result;
use super::signature::{Compressibility, HEAD_LENGTH, Profile, SAMPLE_LENGTH_MIN};
use crate::{BlockExcerpt, BlockSource};

/// The most extents from which the start of a file is assembled.
const EXTENTS_MAX: usize = 4;

/// Identifies the start of a file.
pub type Fingerprint = [u8; 32];

/// Stands for the data of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sample {
    /// Its start is in the namespace.
    Known(Profile),
    /// Blocks must be read.
    Stored(Fingerprint),
}

impl Sample {
    /// Returns `None` if there is no such file, or too little data at its start.
    pub fn of(view: &View, lin: Lin) -> Result<Option<Self>> {
        let extents = first_extents(view, lin)?;
        if extents.last().is_none_or(|last| last.end() < SAMPLE_LENGTH_MIN as u64) {
            return Ok(None);
        }
        let mut head = Head::default();
        for extent in &extents {
            let FileExtent::Tail(tail) = extent else { return Ok(Some(Self::Stored(fingerprint(&extents)))) };
            head.add_tail(tail);
        }
        Ok(Some(Self::Known(head.profile())))
    }
}

/// Returns whether any of `files` has a sample in the snapshot `with`, but none in `without`.
pub async fn has_data_only_in(view: &View, with: SnapshotId, without: SnapshotId, files: Vec<Lin>) -> Result<bool> {
    let view = view.clone();
    runtime::blocking(move || {
        let (with, without) = (view.at_covered(with)?, view.at_covered(without)?);
        for lin in files {
            if Sample::of(&without, lin)?.is_none() && Sample::of(&with, lin)?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    })
    .await
}

/// Returns the extents that hold the start of a file. Inline data becomes a tail.
pub fn first_extents(view: &View, lin: Lin) -> Result<Vec<FileExtent>> {
    let mut extents = match optional(view.content(lin))? {
        Some(StoredContent::Inline(bytes)) => vec![FileExtent::Tail(Tail { offset: 0, bytes })],
        Some(StoredContent::Extents) => view.list_extents(lin, 0, EXTENTS_MAX)?.extents,
        _ => Vec::new(),
    };
    extents.retain(|extent| extent.offset() < HEAD_LENGTH as u64);
    Ok(extents)
}

fn fingerprint(extents: &[FileExtent]) -> Fingerprint {
    let mut hasher = blake3::Hasher::new();
    for extent in extents {
        hasher.update(&extent.offset().to_le_bytes()).update(&extent.end().min(HEAD_LENGTH as u64).to_le_bytes());
        match extent {
            FileExtent::Block(extent) => hasher.update(format!("{} {}", extent.block, extent.block_offset).as_bytes()),
            FileExtent::Tail(tail) => hasher.update(&tail.bytes),
        };
    }
    hasher.finalize().into()
}

/// Reads the result of [`first_extents`]. Returns `None` if a block cannot be read.
pub async fn read_profile(blocks: &dyn BlockSource, extents: &[FileExtent]) -> Option<Profile> {
    let mut head = Head::default();
    for extent in extents {
        match extent {
            FileExtent::Tail(tail) => head.add_tail(tail),
            FileExtent::Block(extent) => {
                let length = extent.length.min(HEAD_LENGTH as u32);
                let BlockExcerpt { bytes, stored_length } = blocks.excerpt(extent, length).await?;
                head.add(extent.offset, &bytes, || Compressibility::of(stored_length, extent.block_length));
            }
        }
    }
    Some(head.profile())
}

/// The start of a file, while it is assembled.
#[derive(Default)]
struct Head {
    bytes: Vec<u8>,
    /// That of the first extent that is long enough to judge.
    compressibility: Option<Compressibility>,
}

impl Head {
    fn add(&mut self, offset: u64, bytes: &[u8], compressibility: impl FnOnce() -> Compressibility) {
        self.bytes.resize(offset.min(HEAD_LENGTH as u64) as usize, 0);
        self.bytes.extend_from_slice(bytes);
        self.bytes.truncate(HEAD_LENGTH);
        if bytes.len() >= SAMPLE_LENGTH_MIN {
            self.compressibility.get_or_insert_with(compressibility);
        }
    }

    fn add_tail(&mut self, tail: &Tail) {
        self.add(tail.offset, &tail.bytes, || Compressibility::measure(&tail.bytes));
    }

    fn profile(&self) -> Profile {
        Profile::new(&self.bytes, self.compressibility.unwrap_or(Compressibility::Unclear))
    }
}
