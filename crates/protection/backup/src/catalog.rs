//! The `Catalog` service: lists the backups at a site and the directories in them, with the metadata key alone.
//!
//! The backup that was browsed last stays open, so that paging through it reuses its runs and row groups.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use parking_lot::Mutex;
use repo::{Backup, BackupInfo, InodeRecord, RepoError, Repository};
use site::Retry;
use tonic::{Request, Response, Status};
use types::{Epoch, ErrorKind, FileKind, Lin, RepositoryId, SiteId};
use wire::{ErrorCode, Failure, v1};

use crate::sites::maintenance::Result;
use crate::sites::{OpenError, Repositories};
use crate::{BackupContext, MaintenanceError, Options};

const PAGE_MAX: u32 = 1024;
/// Concurrent lookups of inodes.
const LOOKUPS_MAX: usize = 16;
/// Inodes this close probably share a row group, so they are looked up in sequence, and it is decoded once.
const NEARBY_LINS: u64 = 2048;
/// Somebody is waiting, so a site that is down is reported within seconds.
const DEADLINE: Duration = Duration::from_secs(10);

/// A repository, the number of its newest commit, and one of its backups.
type BackupKey = (RepositoryId, Option<u64>, Epoch);

/// Serves `Catalog`.
pub struct CatalogService {
    context: Box<dyn Fn() -> Option<BackupContext> + Send + Sync>,
    latest: Mutex<Option<(BackupKey, Backup)>>,
}

impl CatalogService {
    /// Creates the service. It returns a transient error while `context` returns `None`.
    pub fn new(context: impl Fn() -> Option<BackupContext> + Send + Sync + 'static) -> Self {
        Self { context: Box::new(context), latest: Mutex::default() }
    }

    fn context(&self) -> Result<BackupContext, Failure> {
        let starting = || Failure::new(ErrorKind::Unavailable, ErrorCode::Starting, "the node is still starting");
        (self.context)().ok_or_else(starting)
    }

    async fn open(&self, context: &BackupContext, site: SiteId, epoch: Epoch) -> Result<Backup> {
        let site = context.state.read(move |view| view.site(site)).await?;
        let key = (site.repository, site.state.head.as_ref().map(|head| head.number), epoch);
        let latest = self.latest.lock().clone();
        if let Some((_, backup)) = latest.filter(|(known, _)| *known == key) {
            return Ok(backup);
        }
        let repository = Box::pin(open_repository(context, &site)).await?;
        let info = repository.backups().iter().find(|info| info.epoch == epoch);
        let set = info.ok_or(MaintenanceError::NoBackup { site: site.name, epoch })?.set;
        let backup = repository.at(set, epoch)?;
        *self.latest.lock() = Some((key, backup.clone()));
        Ok(backup)
    }
}

#[tonic::async_trait]
impl v1::catalog_server::Catalog for CatalogService {
    async fn list_retained(
        &self,
        request: Request<v1::ListRetainedRequest>,
    ) -> Result<Response<v1::ListRetainedResponse>, Status> {
        let context = self.context()?;
        let site = SiteId(request.into_inner().site);
        let site = context.state.read(move |view| view.site(site)).await.map_err(failure)?;
        let repository = Box::pin(open_repository(&context, &site)).await.map_err(failure)?;
        let backups = repository.backups().iter().map(describe).collect();
        let manifest = repository.manifest();
        let describe_deleted = |info: &BackupInfo| {
            let purge_time = Some(manifest.deletion(info.epoch)?.purge_time().into());
            Some(v1::RetainedBackup { purge_time, ..describe(info) })
        };
        let deleted = manifest.backups.iter().rev().filter_map(describe_deleted).collect();
        let lost = repository.lost().iter().map(|lost| lost.error().to_string()).collect();
        Ok(Response::new(v1::ListRetainedResponse { backups, lost, deleted }))
    }

    async fn browse(&self, request: Request<v1::BrowseRequest>) -> Result<Response<v1::BrowseResponse>, Status> {
        let context = self.context()?;
        let request = request.into_inner();
        let backup = self.open(&context, SiteId(request.site), Epoch(request.backup)).await.map_err(failure)?;
        // The next request opens the site again: it may have been remounted, or pruned by another cluster.
        let page = Box::pin(page(&backup, &request)).await.inspect_err(|_| *self.latest.lock() = None);
        let missing = || {
            let message = format!("{} is not in backup {}", String::from_utf8_lossy(&request.path), request.backup);
            Failure::new(ErrorKind::NotFound, ErrorCode::NoEntry, message)
        };
        Ok(Response::new(page.map_err(failure)?.ok_or_else(missing)?))
    }
}

/// Clients do not retry the code `site`, since the node has done so.
fn failure(error: impl Into<MaintenanceError>) -> Failure {
    let error = error.into();
    let is_site = matches!(error, MaintenanceError::Open(_) | MaintenanceError::Repository(_))
        && !matches!(error, MaintenanceError::Open(OpenError::NoKeys { .. }));
    Failure::explained(error.kind(), if is_site { ErrorCode::Site } else { ErrorCode::Catalog }, error.explain())
}

async fn open_repository(context: &BackupContext, site: &types::Site) -> Result<Repository> {
    let options = Options { retries_max: 0, check_deadline: DEADLINE, ..Options::default() };
    let requests = (DEADLINE, Retry::new(&context.clock, 1, options.retry_first));
    let open = Repositories { requests, ..context.repositories(&options) }.open(site).await?;
    Ok(Repository::with_keys(&open.site, site.repository, &open.keys).list().await?)
}

fn describe(info: &BackupInfo) -> v1::RetainedBackup {
    v1::RetainedBackup {
        backup: info.epoch.0,
        policy: info.policy.clone(),
        time: Some(info.snapshot_time.into()),
        paths: info.roots.iter().map(|root| root.path.clone()).collect(),
        bytes_uploaded: info.totals.bytes_uploaded,
        held: info.held,
        files_unreadable: info.unreadable.len() as u64,
        purge_time: None,
    }
}

/// Returns `None` if the backup lacks the path.
async fn page(backup: &Backup, request: &v1::BrowseRequest) -> Result<Option<v1::BrowseResponse>, RepoError> {
    let names: Vec<&[u8]> = types::path_components(&request.path).collect();
    let Some(found) = backup.lookup(names).await? else { return Ok(None) };
    let limit = request.limit.min(PAGE_MAX) as usize;
    let mut listed = Vec::new();
    let mut next = Bytes::new();
    if found.kind == FileKind::Directory && limit > 0 {
        let mut rows = backup.directory_from(found.lin, &request.from).await?;
        while let Some(row) = rows.next().await? {
            if listed.len() == limit {
                next = row.name.to_bytes();
                break;
            }
            listed.extend(row.entry.map(|entry| (row.name.to_bytes(), entry.lin)));
        }
    }
    let lins: BTreeSet<Lin> = listed.iter().map(|(_, lin)| *lin).chain([found.lin]).collect();
    let inodes = inodes(backup, lins).await?;
    let entry = |(name, lin): (Bytes, Lin)| {
        let missing =
            || RepoError::Damaged { name: format!("backup {}", request.backup), reason: "an entry has no inode" };
        let inode = inodes.get(&lin).ok_or_else(missing)?;
        let target = if inode.kind == FileKind::Symlink { inode.target.clone() } else { Bytes::new() };
        let attributes = Some(inode.attributes(lin).into());
        let unreadable = backup.info().unreadable.contains(&lin);
        Ok::<_, RepoError>(v1::CatalogEntry { name, attributes, target, unreadable })
    };
    let found = Some(entry((Bytes::new(), found.lin))?);
    let entries = listed.into_iter().map(entry).collect::<Result<_, _>>()?;
    Ok(Some(v1::BrowseResponse { backup: Some(describe(backup.info())), found, entries, next }))
}

async fn inodes(backup: &Backup, lins: BTreeSet<Lin>) -> Result<BTreeMap<Lin, InodeRecord>, RepoError> {
    let lins = Vec::from_iter(lins);
    let groups = lins.chunk_by(|first, second| second.0 - first.0 <= NEARBY_LINS);
    let lookups = Vec::from_iter(groups.map(|nearby| Box::pin(inodes_in_sequence(backup.clone(), nearby.to_vec()))));
    let found: Vec<_> = stream::iter(lookups).buffered(LOOKUPS_MAX).try_concat().await?;
    Ok(found.into_iter().collect())
}

async fn inodes_in_sequence(backup: Backup, lins: Vec<Lin>) -> Result<Vec<(Lin, InodeRecord)>, RepoError> {
    let mut found = Vec::new();
    for lin in lins {
        let inode = backup.inode(lin).await?.and_then(|row| row.inode);
        // Extended attributes can be large, and are not listed.
        found.extend(inode.map(|inode| (lin, InodeRecord { xattrs: Vec::new(), ..inode })));
    }
    Ok(found)
}
