//! Decides which snapshots keep a version of a row (docs/protocols/storage-data.md#directory-snapshots).
//!
//! A snapshot of the cluster keeps every version that it sees. A directory snapshot keeps those of the inodes that had a path to its
//! root. Of the directories above the root it keeps what a lookup of the root reads: the inode, the link, the extended attributes
//! and one entry.
//!
//! Snapshots are indexed by what they keep, so a decision costs one walk up from the inode, however many snapshots there are. The walk
//! follows every link that the inode and the directories above it have had. A link that is no longer stored was kept by no
//! snapshot, and thus led to no root.

#![deny(clippy::wildcard_enum_match_arm, reason = "this module decides what is deleted")]

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Range;

use types::{Lin, Revision, Snapshot, SnapshotId, SnapshotState};

use crate::error::Result;
use crate::schema::family::Family;
use crate::schema::keys::{EntryKey, Key as _, KeyRange, LinkKey};
use crate::schema::tables::{Links, Table as _, Versioned as _};
use crate::storage::database::Rows;
use crate::storage::history::{ReadPoint, revision_of, split_history_key};
use crate::storage::read::decode_key;
use crate::storage::tree;

/// The most links that one walk reads. Beyond it, every snapshot that sees a row counts as keeping it.
const LINKS_MAX: usize = 1024;
/// The most inodes whose walks are remembered.
const WALKS_MAX: usize = 4096;

/// The revisions from a version's birth until just before its death.
pub type Lifetime = Range<Revision>;

/// The end of a lifetime that has not ended.
pub const NEVER: Revision = Revision(u64::MAX);

/// One version of a row.
pub struct RowVersion<'a> {
    /// The history family of its table.
    pub family: Family,
    /// The head key, which starts with the inode that the row belongs to.
    pub key: &'a [u8],
    pub lifetime: Lifetime,
}

/// Something that a snapshot keeps.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Claim {
    /// All rows of a directory and of everything below it.
    Tree(Lin),
    /// The inode, the link and the extended attributes of a directory.
    Ancestor(Lin),
    /// The directory entry with this key.
    Entry(Vec<u8>),
}

/// The live snapshots. Each list starts with the oldest.
#[derive(Debug, Default)]
pub struct LiveSnapshots {
    all: Vec<SnapshotId>,
    of_cluster: Vec<SnapshotId>,
    /// The directory snapshots.
    by_claim: BTreeMap<Claim, Vec<SnapshotId>>,
}

/// A period in which an inode was at or below the root of some snapshots.
struct Stay {
    root: Lin,
    period: Lifetime,
}

/// The only link that a file has had in any directory snapshot. The file was below a root whenever its directory was.
#[derive(Clone, Copy)]
pub struct SoleLink {
    pub file: Lin,
    pub parent: Lin,
}

/// The results of recent walks. They hold until a snapshot is taken or deleted.
#[derive(Default)]
pub struct Walks {
    /// `None` if the walk exceeded [`LINKS_MAX`].
    stays: BTreeMap<Lin, Option<Vec<Stay>>>,
    sole_link: Option<SoleLink>,
    /// The links that they have read, for the caller to take. It depends on the rows alone, and on no cache.
    pub cost: usize,
}

/// The snapshots that keep a version.
pub struct Keepers<'a> {
    /// Each starts with its oldest snapshot. A snapshot may be in several.
    pub lists: Vec<&'a [SnapshotId]>,
    /// `false` if that was too expensive to find out. The lists then have every snapshot that sees the version.
    pub is_exact: bool,
}

impl Keepers<'_> {
    pub fn newest(&self) -> Option<SnapshotId> {
        self.lists.iter().filter_map(|list| list.last()).max().copied()
    }

    /// Returns all of them, oldest first.
    pub fn sorted(&self) -> Vec<SnapshotId> {
        let mut all = self.lists.concat();
        all.sort();
        all.dedup();
        all
    }
}

impl LiveSnapshots {
    pub fn all(&self) -> &[SnapshotId] {
        &self.all
    }

    /// Returns those that cover the whole cluster.
    pub fn of_cluster(&self) -> &[SnapshotId] {
        &self.of_cluster
    }

    /// Adds or removes a snapshot according to its state.
    pub fn update(&mut self, snapshot: &Snapshot) {
        let is_live = snapshot.state == SnapshotState::Live;
        let update = |list: &mut Vec<SnapshotId>| match list.binary_search(&snapshot.id) {
            Ok(index) if !is_live => _ = list.remove(index),
            Err(index) if is_live => list.insert(index, snapshot.id),
            Ok(_) | Err(_) => {}
        };
        update(&mut self.all);
        let Some(root) = &snapshot.root else { return update(&mut self.of_cluster) };
        let path = root.ancestors.iter().zip(root.path.names());
        let path = path
            .flat_map(|(&parent, name)| [Claim::Ancestor(parent), Claim::Entry(EntryKey { parent, name }.encode())]);
        for claim in path.chain([Claim::Tree(root.lin)]) {
            let list = self.by_claim.entry(claim.clone()).or_default();
            update(list);
            if list.is_empty() {
                self.by_claim.remove(&claim);
            }
        }
    }

    /// Returns the newest snapshot that keeps a version. It reads nothing if the newest that sees it covers the cluster.
    pub fn newest_keeper(
        &self,
        rows: &dyn Rows,
        walks: &mut Walks,
        row: &RowVersion<'_>,
    ) -> Result<Option<SnapshotId>> {
        let newest = within(&self.all, &row.lifetime).last();
        if newest == within(&self.of_cluster, &row.lifetime).last() {
            return Ok(newest.copied());
        }
        Ok(self.keepers(rows, walks, row)?.newest())
    }

    /// Returns the snapshots that keep a version.
    pub fn keepers(&self, rows: &dyn Rows, walks: &mut Walks, row: &RowVersion<'_>) -> Result<Keepers<'_>> {
        let mut lists = vec![within(&self.of_cluster, &row.lifetime)];
        if self.with_directory_snapshot(row.lifetime.clone()).is_none() {
            return Ok(Keepers { lists, is_exact: true });
        }
        let lin: Lin = decode_key(row.family, row.key.get(..size_of::<Lin>()).unwrap_or_default())?;
        let Some(stays) = self.stays(rows, walks, lin)? else {
            return Ok(Keepers { lists: vec![within(&self.all, &row.lifetime)], is_exact: false });
        };
        let claiming = |claim: Claim, period: &Lifetime| self.by_claim.get(&claim).map(|list| within(list, period));
        lists.extend(
            stays.iter().filter_map(|stay| claiming(Claim::Tree(stay.root), &overlap(&stay.period, &row.lifetime))),
        );
        if row.family == Family::DentryHistory {
            lists.extend(claiming(Claim::Entry(row.key.to_vec()), &row.lifetime));
        } else if row.family != Family::ExtentHistory {
            lists.extend(claiming(Claim::Ancestor(lin), &row.lifetime));
        }
        Ok(Keepers { lists, is_exact: true })
    }

    /// Returns the roots of the directory snapshots that may cover an inode. It returns none if that is too expensive to find out.
    pub fn roots_above(&self, rows: &dyn Rows, walks: &mut Walks, lin: Lin) -> Result<Vec<Lin>> {
        Ok(self.stays(rows, walks, lin)?.unwrap_or_default().iter().map(|stay| stay.root).collect())
    }

    /// Shortens a period to start at its first snapshot. Returns `None` unless it has a directory snapshot.
    fn with_directory_snapshot(&self, period: Lifetime) -> Option<Lifetime> {
        let seeing = within(&self.all, &period);
        let first = seeing.first().filter(|_| seeing.len() > within(&self.of_cluster, &period).len())?;
        Some(Revision(first.0)..period.end)
    }

    /// Spares a file that is about to lose its only link a walk of its own, if no directory snapshot can have seen another link.
    ///
    /// Each change of a link writes the inode, and a LIN is at most the revision of its creation. So all other links have lived
    /// between that revision and `written`, the revision of the inode's row.
    pub fn note_last_link(&self, walks: &mut Walks, link: SoleLink, written: Revision) {
        if self.with_directory_snapshot(Revision(link.file.0)..written).is_none() {
            walks.sole_link = Some(link);
        }
    }

    fn stays<'w>(&self, rows: &dyn Rows, walks: &'w mut Walks, lin: Lin) -> Result<Option<&'w [Stay]>> {
        if walks.stays.len() >= WALKS_MAX {
            walks.stays.clear();
        }
        let lin = walks.sole_link.filter(|link| link.file == lin).map_or(lin, |link| link.parent);
        let stays = match walks.stays.entry(lin) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(unknown) => {
                let mut walk = Walk { rows, links: 0 };
                let stays = self.walk(&mut walk, lin)?;
                walks.cost += walk.links;
                unknown.insert(stays)
            }
        };
        Ok(stays.as_deref())
    }

    /// Each step up narrows the period to the lifetime of a link. So it ends, although two directories may each have been below
    /// the other.
    fn walk(&self, walk: &mut Walk<'_>, lin: Lin) -> Result<Option<Vec<Stay>>> {
        let mut stays = Vec::new();
        let mut pending = vec![(lin, Revision(0)..NEVER)];
        while let Some((below, period)) = pending.pop() {
            let Some(period) = self.with_directory_snapshot(period).filter(|_| below != Lin::ROOT) else { continue };
            if self.by_claim.contains_key(&Claim::Tree(below)) {
                stays.push(Stay { root: below, period: period.clone() });
            }
            let links = if below == lin { walk.links(below)? } else { walk.links_of_directory(below, period.start)? };
            if walk.links > LINKS_MAX {
                return Ok(None);
            }
            pending.extend(links.into_iter().map(|link| (link.parent, overlap(&link.lifetime, &period))));
        }
        Ok(Some(stays))
    }
}

struct LinkVersion {
    parent: Lin,
    lifetime: Lifetime,
}

/// Reads links, and counts them.
struct Walk<'a> {
    rows: &'a dyn Rows,
    links: usize,
}

impl Walk<'_> {
    /// Returns the stored versions of an inode's links, or enough of them to exceed [`LINKS_MAX`].
    fn links(&mut self, lin: Lin) -> Result<Vec<LinkVersion>> {
        let mut found = Vec::new();
        for family in [Links::FAMILY, Links::HISTORY] {
            for pair in self.rows.scan(family, KeyRange::of(lin)).take((LINKS_MAX + 1).saturating_sub(self.links)) {
                let (key, value) = pair?;
                let revision = revision_of(family, &key, &value)?;
                let (link, lifetime) = if family == Links::HISTORY {
                    split_history_key::<Links>(&key).map(|(link, birth)| (link, birth..revision))?
                } else {
                    (&key[..], revision..NEVER)
                };
                found.push(LinkVersion { parent: decode_key::<LinkKey>(family, link)?.parent, lifetime });
                self.links += 1;
            }
        }
        Ok(found)
    }

    /// Like [`Self::links`], but may leave out those that ended by `since`. It takes one lookup if the directory has not moved.
    fn links_of_directory(&mut self, lin: Lin, since: Revision) -> Result<Vec<LinkVersion>> {
        match tree::link_of_directory(self.rows, ReadPoint::Head, lin)? {
            Some(link) if link.revision <= since => {
                self.links += 1;
                Ok(vec![LinkVersion { parent: link.row, lifetime: link.revision..NEVER }])
            }
            Some(_) | None => self.links(lin),
        }
    }
}

/// Returns the part of a sorted list that was taken in a period.
pub fn within<'a>(snapshots: &'a [SnapshotId], period: &Lifetime) -> &'a [SnapshotId] {
    let position = |revision: Revision| snapshots.partition_point(|id| id.0 < revision.0);
    snapshots.get(position(period.start)..position(period.end)).unwrap_or_default()
}

fn overlap(first: &Lifetime, second: &Lifetime) -> Lifetime {
    first.start.max(second.start)..first.end.min(second.end)
}
