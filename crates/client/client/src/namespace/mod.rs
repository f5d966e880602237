//! Namespace operations: lookups, directory listings, path resolution, locks and snapshot pins.
//!
//! Reads take an optional snapshot; without one, they read the live file system.

pub(crate) mod export;
pub(crate) mod inheritance;
pub(crate) mod inode;
pub(crate) mod locks;
pub(crate) mod metadata;
pub(crate) mod path;

use bytes::Bytes;
use types::{Attributes, Lin, Name, Revision, SnapshotId};
use wire::{Failure, each, v1};

use crate::error::{check_count, checked, served};
use crate::namespace::inode::{Described, described, entry};
use crate::rpc::{Pages, pages};
use crate::{Client, ClientError, Entry, ExtentPage, Inode, Result, StatFs};

/// Directory entries per RPC, at about 100 bytes each.
const DIRECTORY_PAGE: u32 = 1024;
/// Extents per RPC.
const EXTENT_PAGE: u32 = 2048;

/// Selects the optional parts of an [`Inode`] to read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Parts {
    /// Extended attributes.
    pub xattrs: bool,
    /// The inline content or the first page of extents.
    pub content: bool,
}

impl Client {
    /// Resolves names starting at a directory. Returns the attributes of `start` and of each name, stopping at the
    /// first non-directory.
    ///
    /// # Errors
    /// `NotFound` if an entry does not exist.
    #[runtime::boxed]
    pub async fn lookup(&self, start: Lin, names: &[Name], snapshot: Option<SnapshotId>) -> Result<Vec<Attributes>> {
        let action = "look up";
        let names = names.iter().map(Name::to_bytes).collect();
        let request = v1::LookupRequest { start: start.0, names, snapshot: snapshot.map(SnapshotId::get) };
        checked(action, each(call!(self, action, namespace.lookup(request)).await?.steps))
    }

    /// Reads one inode.
    ///
    /// # Errors
    /// `NotFound` if it does not exist.
    #[runtime::boxed]
    pub async fn describe(&self, lin: Lin, parts: Parts, at: Option<SnapshotId>) -> Result<Inode> {
        only_inode(self.describe_all(&[lin], parts, at).await?)
    }

    /// Reads an inode of the head with its extended attributes. A directory's lease is not recalled for that, so its
    /// attributes may lack what another client has not committed yet.
    ///
    /// # Errors
    /// `NotFound` if the inode does not exist.
    pub async fn describe_committed(&self, lin: Lin) -> Result<Inode> {
        let lins = vec![lin.get()];
        let request = v1::DescribeRequest { lins, with_xattrs: true, directories_may_lag: true, ..Default::default() };
        only_inode(self.describe_each(request).await?)
    }

    /// Reads up to 1024 inodes, in order, each with its own result.
    ///
    /// Large results take several RPCs, so they are only mutually consistent when read from a snapshot.
    pub async fn describe_all(
        &self,
        lins: &[Lin],
        parts: Parts,
        snapshot: Option<SnapshotId>,
    ) -> Result<Vec<Result<Inode, Failure>>> {
        let request = v1::DescribeRequest {
            lins: lins.iter().map(|lin| lin.get()).collect(),
            snapshot: snapshot.map(SnapshotId::get),
            with_xattrs: parts.xattrs,
            with_content: parts.content,
            ..Default::default()
        };
        self.describe_each(request).await
    }

    async fn describe_each(&self, mut rest: v1::DescribeRequest) -> Result<Vec<Result<Inode, Failure>>> {
        let mut inodes = Vec::with_capacity(rest.lins.len());
        while !rest.lins.is_empty() {
            let page = self.describe_page(&rest).await?;
            rest.lins.drain(..page.len());
            for described in page {
                inodes.push(match described {
                    Ok(described) => self.with_all_xattrs(described, rest.snapshot).await?,
                    Err(failure) => Err(failure),
                });
            }
        }
        Ok(inodes)
    }

    /// Reads a non-empty prefix of the requested inodes.
    #[runtime::boxed]
    async fn describe_page(&self, request: &v1::DescribeRequest) -> Result<Vec<Result<Described, Failure>>> {
        let action = "stat";
        let response = call!(self, action, namespace.describe(request.clone())).await?;
        check_count(action, response.results.len(), served(action, &request.lins, response.remaining)?.len())?;
        checked(action, response.results.into_iter().map(described).collect())
    }

    /// Fetches any extended attributes that did not fit in the first response.
    async fn with_all_xattrs(&self, first: Described, snapshot: Option<u64>) -> Result<Result<Inode, Failure>> {
        let Described { mut inode, mut more_xattrs } = first;
        while more_xattrs {
            let after = inode.xattrs.last().map(|(name, _)| name.clone()).unwrap_or_default();
            let request = v1::DescribeRequest {
                lins: vec![inode.attributes.lin.get()],
                snapshot,
                with_xattrs: true,
                xattrs_after: after.clone(),
                ..Default::default()
            };
            let page = match self.describe_page(&request).await?.pop() {
                Some(Ok(page)) => page,
                Some(Err(failure)) => return Ok(Err(failure)),
                None => break,
            };
            // Require progress, so that a faulty node cannot cause an infinite loop.
            let advanced = page.inode.xattrs.first().is_some_and(|(name, _)| *name > after);
            more_xattrs = page.more_xattrs && advanced;
            inode.xattrs.extend(page.inode.xattrs);
        }
        Ok(Ok(inode))
    }

    /// Returns the page of directory entries that follows `after`, with attributes, and whether more follow.
    ///
    /// # Errors
    /// `NotFound` if the inode does not exist; `InvalidRequest` if it is not a directory.
    pub async fn read_directory(
        &self,
        lin: Lin,
        after: Option<&Name>,
        snapshot: Option<SnapshotId>,
    ) -> Result<(Vec<Entry>, bool)> {
        self.read_entries(lin, after, DIRECTORY_PAGE, snapshot).await
    }

    /// Like [`Self::read_directory`], with pages of at most `limit` entries.
    ///
    /// # Errors
    /// As for [`Self::read_directory`].
    pub async fn read_entries(
        &self,
        lin: Lin,
        after: Option<&Name>,
        limit: u32,
        snapshot: Option<SnapshotId>,
    ) -> Result<(Vec<Entry>, bool)> {
        let action = "list the directory";
        let after = after.map(Name::to_bytes).unwrap_or_default();
        let snapshot = snapshot.map(SnapshotId::get);
        let request = v1::ReadDirectoryRequest { lin: lin.0, after, limit, snapshot, with_attributes: true };
        let page = call!(self, action, namespace.read_directory(request)).await?;
        if page.more && page.entries.is_empty() {
            return Err(ClientError::ResponseCount { action, found: 0, expected: limit as usize });
        }
        Ok((checked(action, page.entries.into_iter().map(entry).collect())?, page.more))
    }

    /// Returns a page of a file's extents, starting at `offset`.
    ///
    /// # Errors
    /// `NotFound` if the file does not exist.
    pub async fn list_extents(&self, lin: Lin, offset: u64, snapshot: Option<SnapshotId>) -> Result<ExtentPage> {
        self.list_extents_up_to(lin, offset, EXTENT_PAGE, snapshot).await
    }

    /// Like [`Client::list_extents`], with a page of at most `limit` extents.
    ///
    /// # Errors
    /// As for [`Client::list_extents`].
    #[runtime::boxed]
    pub async fn list_extents_up_to(
        &self,
        lin: Lin,
        offset: u64,
        limit: u32,
        snapshot: Option<SnapshotId>,
    ) -> Result<ExtentPage> {
        let action = "list the extents";
        let request = v1::ListExtentsRequest { lin: lin.0, offset, limit, snapshot: snapshot.map(SnapshotId::get) };
        let v1::ListExtentsResponse { extents, next_offset, changed, size, since, modified, .. } =
            call!(self, action, namespace.list_extents(request)).await?;
        let extents = checked(action, each(extents))?;
        Ok(ExtentPage {
            extents,
            next_offset,
            changed: Revision(changed),
            modified: Revision(modified),
            size,
            since: Revision(since),
        })
    }

    /// Returns the links to an inode, each as its directory and its name.
    ///
    /// # Errors
    /// `NotFound` if the inode does not exist.
    pub async fn links(&self, lin: Lin, snapshot: Option<SnapshotId>) -> Result<Vec<(Lin, Bytes)>> {
        let request = v1::ListLinksRequest { lin: lin.0, snapshot: snapshot.map(SnapshotId::get) };
        let links = call!(self, "list the links", namespace.list_links(request)).await?.links;
        Ok(links.into_iter().map(|link| (Lin(link.parent), link.name)).collect())
    }

    /// Returns the usage of each entry of a directory, in pages, as the cluster sums it.
    pub async fn disk_usage(&self, directory: Lin, snapshot: Option<SnapshotId>) -> Result<Pages<v1::EntryUsage>> {
        let action = "sum the usage";
        let request = v1::DiskUsageRequest { directory: directory.0, snapshot: snapshot.map(SnapshotId::get) };
        Ok(pages(action, call!(self, action, namespace.disk_usage(request)).await?, |page| page.entries))
    }

    /// Returns the capacity and usage of the file system, or of the tightest quota that covers `directory`.
    pub async fn stat_fs(&self, directory: Option<Lin>) -> Result<StatFs> {
        let request = v1::StatFsRequest { directory: directory.map(Lin::get) };
        let v1::StatFsResponse { capacity_bytes, available_bytes, used_bytes, inodes, quota, .. } =
            call!(self, "get file system usage", namespace.stat_fs(request)).await?;
        Ok(StatFs { capacity_bytes, available_bytes, used_bytes, inodes, quota: quota.map(Lin) })
    }
}

fn only_inode(mut results: Vec<Result<Inode, Failure>>) -> Result<Inode> {
    let action = "stat";
    let result = results.pop().ok_or(ClientError::missing(action, "results"))?;
    result.map_err(|failure| ClientError::Rejected { action, failure })
}
