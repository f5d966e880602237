//! What can still become of blocks that have been given up (docs/protocols/storage-data.md#lost-blocks).

use blockstore::volumes::Volumes;
use namespace::{Failure, View};
use serde::{Deserialize, Serialize};
use types::problem::Span;
use types::{BlockId, BlockLocation, Extent, Lin, Record, Revision, SiteId, Timestamp, VolumeId, text};
use wire::{AlertCode, v1};

use super::losses;
use crate::data::{BlockMover, StoredBlock};
use crate::{ClusterError, Result};

/// Backups expire, so what a site has is looked up again after this many seconds.
const EVIDENCE_SECONDS: u64 = 24 * 3600;

/// The result of the last search of the sites for the blocks of current files that have been given up.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restorable {
    /// The [`View::last_loss`] when the search began.
    pub last_loss: Revision,
    /// One block that it found.
    pub evidence: Option<Evidence>,
}

/// A block that has been given up, although a site has it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Evidence {
    /// The site.
    pub site: SiteId,
    /// A current file that uses the block.
    pub file: Lin,
    /// The position in that file, in bytes.
    pub offset: u64,
    /// The block.
    pub block: BlockId,
    /// The state time of the search.
    pub time: Timestamp,
}

impl Record for Restorable {
    const KIND: &'static str = "restorable files";
}

impl Restorable {
    /// The name of the only record.
    pub const NAME: &'static str = "cluster";

    fn read(view: &View) -> Result<Self> {
        Ok(view.record::<Self>(Self::NAME)?.map(|stored| stored.value).unwrap_or_default())
    }

    /// Returns whether the sites must be searched, because blocks have been given up or the evidence no longer holds. Blocks.
    ///
    /// # Errors
    /// The state cannot be read.
    pub fn is_outdated(view: &View) -> Result<bool> {
        let Self { last_loss, evidence } = Self::read(view)?;
        Ok(last_loss != view.last_loss() || evidence.map(|evidence| evidence.holds(view)).transpose()? == Some(false))
    }

    /// Returns the alert that lasts until a search has shown that no site can bring a current file's data back.
    pub(crate) fn alert(view: &View) -> Result<Option<v1::Alert>> {
        let Self { last_loss, evidence } = Self::read(view)?;
        if last_loss == view.last_loss() && evidence.is_none() {
            return Ok(None);
        }
        let sites = view.sites()?;
        let known = evidence.and_then(|evidence| sites.iter().find(|site| site.id == evidence.site));
        let verb = if known.is_some() { "have" } else { "may have" };
        Ok(known.or(sites.first()).map(|site| {
            let summary =
                text!("The backups at site {} {} data of files that was given up.", Span::site(&site.name), verb);
            AlertCode::FilesRestorable.alert(&site.name, summary)
        }))
    }
}

impl Evidence {
    fn holds(&self, view: &View) -> Result<bool> {
        let is_used = match view.extents(self.file, self.offset, 1) {
            Err(Failure::Rejected(_)) => false,
            found => found?.iter().any(|found| found.extent.block == self.block),
        };
        Ok(is_used
            && view.block_location(self.block)? == Some(BlockLocation::Lost)
            && view.sites()?.iter().any(|site| site.id == self.site)
            && view.state_time().seconds_after(self.time) < EVIDENCE_SECONDS)
    }
}

/// Stores again the blocks that were given up while `volume`, which has them, was away. Reads every extent.
///
/// # Errors
/// The volume has failed, or a pool accepts no writes.
pub async fn revive(mover: &BlockMover, volumes: &Volumes, volume: VolumeId) -> Result<()> {
    let mut after = Some(Lin(0));
    while after.is_some() {
        let page = mover.survey.state.read(move |view| GivenUp::read(&view, after)).await?;
        for Extent { block: id, digest, pg, .. } in page.extents {
            let Some(found) = volumes.get_from_volume(volume, id).await?.filter(|found| found.digest == digest) else {
                continue;
            };
            // Several files may share the block.
            if mover.survey.state.read(move |view| view.block_location(id)).await? == Some(BlockLocation::Lost) {
                let block = StoredBlock { id, digest, stored: found.stored };
                Box::pin(crate::erasure::heal(mover, BlockLocation::Lost, pg, block)).await?;
            }
        }
        after = page.next;
    }
    Ok(())
}

/// The blocks of a page of files that have been given up.
struct GivenUp {
    extents: Vec<Extent>,
    next: Option<Lin>,
}

impl GivenUp {
    fn read(view: &View, after: Option<Lin>) -> Result<Self, ClusterError> {
        let page = losses(view)?.files(after)?;
        let mut extents = Vec::new();
        for file in page.files {
            for lost in file.blocks.into_values().filter(|lost| lost.is_given_up) {
                extents.push(view.extent_to_heal(file.lin, lost.extent)?);
            }
        }
        Ok(Self { extents, next: page.next })
    }
}
