//! A repository's objects and blocks as of one commit, regardless of the backups that use them.
//!
//! Deduplication looks blocks up here, and healing in a [`search`] that includes the journals.
//! Verification compares the [`objects`] with the site, repairs the
//! [`metadata`], and names the [`files`] that lost data. Only [`Inventory::read_block`] needs the private key.

mod dates;
mod files;
mod journals;
mod metadata;
mod objects;
mod search;

pub use dates::{Rewrite, UploadDates, Watermark};
pub use files::{DamagedFile, DamagedFiles};
pub use journals::JournalFindings;
pub use metadata::MetadataRepair;
pub use objects::ObjectListing;
pub use search::{BlockSearch, FoundBlock};

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use site::Site;
use types::RepositoryId;

use crate::error::unless_damaged;
use crate::repository::Shared;
use crate::repository::backup::{Access, RunSet};
use crate::requests::try_all;
use crate::tables::merge::RowMerge;
use crate::{
    BackupInfo, BlockAddress, BlockRow, Head, KeyedDigest, Location, Opened, RepoError, Repository, Result, Row,
    RunReference, Table, WriterKeys,
};

/// The contents of a repository as of one commit.
pub struct Inventory {
    shared: Arc<Shared>,
    /// `None` before the first commit.
    head: Option<Arc<Head>>,
    runs: RunSet,
}

/// The rows of a table, in key order.
pub struct TableScan<R: Row>(RowMerge<R>);

impl<R: Row> TableScan<R> {
    /// Returns the next row.
    pub async fn next(&mut self) -> Result<Option<R>> {
        self.0.next().await
    }
}

impl Inventory {
    /// Reads the commit `head` with a node's keys.
    pub async fn open(site: &Site, id: RepositoryId, keys: &WriterKeys, head: Option<&str>) -> Result<Self> {
        let Some(name) = head else { return Ok(Self::at(Repository::with_keys(site, id, keys), None)) };
        let head = Head::read(&Repository::with_keys(site, id, keys), name).await?;
        Ok(Self::at(Repository::with_keys(site, id, keys), Some(head)))
    }

    /// Returns the inventory of a commit that has been read already.
    pub fn at(repository: Repository<Opened>, head: Option<Head>) -> Self {
        Self::new(repository.shared, head.map(Arc::new))
    }

    /// Returns the inventory of a repository's newest commit.
    pub fn of(repository: &Repository) -> Self {
        Self::new(Arc::clone(&repository.shared), repository.state.head.clone())
    }

    pub(crate) fn new(shared: Arc<Shared>, head: Option<Arc<Head>>) -> Self {
        let runs = RunSet::new(&shared, head.iter().flat_map(|head| &head.manifest.runs).copied().collect());
        Self { shared, head, runs }
    }

    /// Returns the writer keys.
    pub fn keys(&self) -> &WriterKeys {
        &self.shared.keys
    }

    /// Returns the backups, oldest first, including the deleted ones that are not purged yet.
    pub fn backups(&self) -> &[BackupInfo] {
        self.head.as_ref().map_or(&[], |head| &head.manifest.backups)
    }

    /// Returns the number of the last object that a prune wrote. It changes whenever blocks move.
    pub fn last_repacked(&self) -> Option<crate::ObjectNumber> {
        self.head.as_ref().map(|head| head.manifest.last_repacked)
    }

    /// Returns the runs of all tables.
    pub fn runs(&self) -> &[RunReference] {
        &self.runs.references
    }

    /// Scans a table. A run without an intact copy is recorded as damage and skipped, so that it hides no other rows.
    pub async fn scan<R: Row>(&self) -> Result<TableScan<R>> {
        let runs = self.runs().iter().filter(|run| run.table == R::TABLE).copied().collect();
        self.scan_runs(runs).await
    }

    /// Scans some runs of a table.
    pub async fn scan_runs<R: Row>(&self, runs: Vec<RunReference>) -> Result<TableScan<R>> {
        let open = |run| async move { unless_damaged(self.runs.reader(&run).await.map(|_| run)) };
        let intact = try_all(runs.into_iter().map(open).collect()).await?;
        let is_intact = |run: &RunReference| intact.contains(&Some(*run));
        Box::pin(self.runs.merge(&[], Access::Scan, &is_intact)).await.map(TableScan)
    }

    /// Returns all copies of some blocks, oldest first. Reads only the row groups of the `blocks` table that may list one.
    pub async fn find_blocks(&self, digests: &BTreeSet<KeyedDigest>) -> Result<BTreeMap<KeyedDigest, Vec<BlockRow>>> {
        let mut found = BTreeMap::<_, Vec<BlockRow>>::new();
        for run in self.runs() {
            if run.table != Table::Blocks || digests.is_empty() {
                continue;
            }
            let Some(reader) = unless_damaged(self.runs.reader(run).await)? else { continue };
            let groups: Vec<usize> = (0..reader.groups()).filter(|group| reader.may_list(*group, digests)).collect();
            let stretches: Vec<Vec<usize>> = groups.chunk_by(|one, next| one + 1 == *next).map(<[_]>::to_vec).collect();
            for stretch in stretches {
                let last = stretch.last().copied().unwrap_or_default();
                for group in stretch {
                    let mut rows = Box::pin(Arc::clone(&reader).group::<BlockRow>(group, last)).await?;
                    rows.retain(|row| digests.contains(&row.digest));
                    rows.into_iter().for_each(|row| found.entry(row.digest).or_default().push(row));
                }
            }
        }
        for copies in found.values_mut() {
            copies.sort_by_key(Row::key);
            copies.dedup();
        }
        Ok(found)
    }

    /// Returns the address of a block, or `None` if its object is not in the table.
    pub async fn address(&self, location: Location) -> Result<Option<BlockAddress>> {
        let object = Box::pin(self.runs.object(location.object)).await?;
        Ok(object.map(|object| BlockAddress { location, object }))
    }

    /// Returns the verified content of the newest intact copy of a block, if there is one.
    ///
    /// # Errors
    /// [`RepoError::NeedsPrivateKey`], or a site request failed.
    pub async fn read_block(&self, copies: &[BlockRow]) -> Result<Option<Bytes>> {
        for copy in copies.iter().rev() {
            if let Some(data) = unless_damaged(Box::pin(self.read_copy(copy)).await)?.flatten() {
                return Ok(Some(data));
            }
        }
        Ok(None)
    }

    async fn read_copy(&self, BlockRow { digest, location }: &BlockRow) -> Result<Option<Bytes>> {
        let Shared { site, id, keys, private, .. } = &*self.shared;
        let Some(address) = self.address(*location).await? else { return Ok(None) };
        let name = address.object.name();
        let private = private.as_ref().ok_or_else(|| RepoError::NeedsPrivateKey { name: name.clone() })?;
        let sealed = address.fetch_slot(site).await?;
        let id = *id;
        let private = private.clone();
        let slot = runtime::blocking(move || sealed.open(id, &sealed.key, &private)).await?;
        slot.member(location, digest, keys).map(Some).map_err(|reason| RepoError::damaged(name, reason))
    }
}
