//! Tells which data in the cluster cannot be read, so that no restore keeps, reuses or clones it as if it were intact
//! (docs/protocols/protection-backups.md#unreadable-files).

use std::collections::BTreeSet;

use backup::sites::Verification;
use backup::{Item, Piece, Pieces};
use cluster::ClusterError;
use namespace::{Failure, GivenUpSearch, Losses, StoreError, View};
use repo::{BlockAddress, ObjectNumber};
use types::{BlockLocation, Lin, SiteId, VolumeId};

use crate::ImportContext;

/// The repairs of each replica that [`Unreadable::exists`] examines. Those of lost blocks are the most urgent.
const REPAIRS_CHECKED: usize = 100;

/// The blocks that are known to be unreadable: lost, given up, only on failed disks, or tiered to a lost object. It reads no
/// block, so it misses damage that no read or scrub has met yet. Its synchronous methods perform blocking I/O.
pub struct Unreadable {
    head: View,
    losses: Losses,
    lost_objects: BTreeSet<(SiteId, ObjectNumber)>,
}

impl Unreadable {
    /// Uses only the replicated state, which records the failure of a disk or node after the down timeout.
    ///
    /// # Errors
    /// The state cannot be read.
    pub fn recorded(head: &View) -> Result<Self, ClusterError> {
        Self::without(head, &BTreeSet::new())
    }

    /// Also asks the nodes which of their disks work at this moment.
    pub(crate) async fn observed(context: &ImportContext) -> crate::Result<Self> {
        let volumes = context.host.topology().await?.volumes.into_values();
        let offline: BTreeSet<_> = volumes.filter(|volume| volume.space.is_none()).map(|volume| volume.id).collect();
        Ok(context.state.read(move |head| Self::without(&head, &offline)).await?)
    }

    fn without(head: &View, offline: &BTreeSet<VolumeId>) -> Result<Self, ClusterError> {
        let mut lost_objects = BTreeSet::new();
        for site in head.sites()? {
            lost_objects.extend(Verification::of(head, &site)?.lost.into_iter().map(|object| (site.id, object)));
        }
        Ok(Self { head: head.clone(), losses: cluster::repair::losses_without(head, offline)?, lost_objects })
    }

    /// Returns whether there is any such block, apart from tiered ones.
    pub(crate) fn exists(&self, search: &GivenUpSearch) -> Result<bool, StoreError> {
        Ok(self.losses.count(|_| true, REPAIRS_CHECKED)?.blocks > 0 || self.losses.has_given_up(search)?)
    }

    /// Returns whether a piece of a file, in the head or in a snapshot, cannot be read.
    pub(crate) fn contains(&self, piece: &Piece) -> Result<bool, StoreError> {
        let Piece::Block(extent) = piece else { return Ok(false) };
        match self.head.block_location(extent.block)? {
            Some(BlockLocation::Cloud(copy)) => Ok(BlockAddress::decode(&copy.address)
                .is_some_and(|address| self.lost_objects.contains(&(copy.site, address.object.number)))),
            Some(location) => self.losses.is_lost_at(&location),
            // The file has been changed or deleted since the caller's view.
            None => Ok(false),
        }
    }

    /// Returns whether any part of the inode `lin` in `view` cannot be read. Only regular files have such parts.
    ///
    /// # Errors
    /// The state cannot be read, or `view` lacks the inode.
    pub fn affects(&self, view: &View, lin: Lin) -> Result<bool, Failure> {
        let mut pieces = Pieces::new(view, Item::whole(lin))?;
        while let Some(piece) = pieces.take()? {
            if self.contains(&piece)? {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
